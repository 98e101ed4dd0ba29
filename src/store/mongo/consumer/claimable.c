/* claimable.c - could a claim have something now? Reads only. */
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/consumer/consumer.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/timers.h"

/* One command asks all places, because a node without a change stream does this at each poll. */
static int any_of(msg_mongo_claiming *c, const msg_mongo_places *places, char *const *topics,
                  size_t n, bool *out, msg_err *err) {
  msg_auto_bson *ready = bson_new();
  msg_mongo_append_ready(ready, c, topics, n);
  /* A sweep would make these ready. */
  msg_auto_bson *due = MSG_BSON({
    "topic": {"$in": Texts(topics, n)}, "exclusive": true, "sq.until": {"$lte": Date(c->now_ms)},
    "$or": [{"sq.state": {"$ne": "done"}}, {"sq.group": {"$exists": true}}]});
  /* These heads of groups have expired, or a Java node has taken them. */
  msg_auto_bson *passed =
      MSG_BSON({"topic": {"$in": Texts(topics, n)}, "sq.head": true,
                "$or": [{"delete_at": {"$lte": Date(c->now_ms)}},
                        {"sq.state": null, "processed_by.0": {"$exists": true}}]});
  /* A claim notes these when it finds nothing else. */
  msg_auto_bson *unnamed = msg_mongo_unnamed_filter();
  const bson_t *filters[4] = {ready, due};
  size_t count = 2;
  bool has_groups = false;
  for (size_t i = 0; i < c->spot_count; i++)
    has_groups = has_groups || msg_mongo_is_grouped(&c->spots[i].s);
  if (has_groups)
    filters[count++] = passed;
  if (!msg_mongo_is_unnamed(c->s))
    filters[count++] = unnamed;
  msg_mongo_places found = {0};
  const int rc =
      msg_mongo_places_matching_any(c->u, "look for messages", places, filters, count, &found, err);
  *out = found.n > 0;
  msg_mongo_places_clear(&found);
  return rc;
}

static int any_of_all(msg_mongo_session *s, msg_mongo_claiming *c, void *found, msg_err *err) {
  bool *any = found;
  msg_mongo_places places = {0};
  msg_texts topics = {0};
  c->now_ms = msg_mongo_now_ms(s->store);
  int rc = msg_mongo_claiming_find(s, c, false, err);
  for (size_t i = 0; rc == MSG_OK && i < c->spot_count; i++) {
    const msg_mongo_claim_spot *spot = &c->spots[i];
    rc = msg_mongo_places_add(&places, spot->s.place, err);
    for (size_t k = 0; rc == MSG_OK && k < spot->topics.n; k++)
      rc = msg_texts_add(&topics, spot->topics.at[k]) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  }
  msg_texts_sort_unique(&topics);
  for (size_t i = 0; rc == MSG_OK && !*any && i < topics.n; i += MSG_MONGO_TOPICS_MAX) {
    msg_mongo_claiming_go(c, 0);
    rc = any_of(c, &places, topics.at + i, BSON_MIN(topics.n - i, MSG_MONGO_TOPICS_MAX), any, err);
  }
  msg_texts_clear(&topics);
  msg_mongo_places_clear(&places);
  return rc;
}

int msg_mongo_claimable(msg_session *base, const msg_actor *actor, const msg_claim *claim,
                        bool *out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_claiming c = {.actor = actor, .claim = claim};
  bool found = false;
  int rc = msg_mongo_claiming_run(base, &c, "look for messages", any_of_all, &found, err);
  if (rc == MSG_OK)
    *out = found;
  if (rc == MSG_OK && !found)
    msg_mongo_ask_due(s->store, s->queue);
  return rc;
}
