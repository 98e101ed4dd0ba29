/* A participant's document holds the start of each subscription in sq.starts. Whoever removes a
 * broadcast that the subscription missed adds to sq_missed, which heartbeats leave alone. */
#include "store/mongo/admin/lag.h"

#include <string.h>

#include "base/mem.h"
#include "store/matches.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/skipped.h"
#include "store/mongo/membership/presence.h"
#include "store/mongo/membership/presence_people.h"
#include "store/mongo/membership/status_answers.h"

#define WHAT "listeners"

typedef struct subscription {
  msg_lag lag;
  msg_pattern *pattern;
  int64_t start_ms; /* It gets the broadcasts that were sent after this time. */
} subscription;

typedef struct subscriptions {
  msg_mongo_session *s;
  subscription *at;
  size_t n, cap;
  msg_texts nodes;
} subscriptions;

static void subscriptions_clear(subscriptions *all) {
  for (size_t i = 0; i < all->n; i++)
    msg_pattern_free(all->at[i].pattern);
  msg_free(all->at);
  msg_texts_clear(&all->nodes);
}

static const char *next_text(bson_iter_t *items) {
  while (bson_iter_next(items))
    if (BSON_ITER_HOLDS_UTF8(items))
      return bson_iter_utf8(items, NULL);
  return NULL;
}

static int add_participant(void *arg, const bson_t *doc, msg_err *err) {
  subscriptions *all = arg;
  const char *node = msg_mongo_get_text(doc, "_id"), *pattern;
  bson_iter_t patterns;
  if (!node || !msg_mongo_is_alive(all->s, doc) ||
      !msg_mongo_get_array(doc, "sq.listens", &patterns))
    return MSG_OK;
  while ((pattern = next_text(&patterns))) {
    subscription one = {
        .lag.node = msg_texts_keep(&all->nodes, node),
        .lag.missed = msg_mongo_get_int(doc, msg_mongo_pattern_field("sq_missed.", pattern).s, 0),
        .start_ms = msg_mongo_get_int(doc, msg_mongo_pattern_field("sq.starts.", pattern).s, -1)};
    if (!one.lag.node || msg_grow(&all->at, &all->cap, all->n + 1, sizeof one) != MSG_OK)
      return msg_err_nomem(err);
    if (one.start_ms < 0 || msg_pattern_new(pattern, &one.pattern, NULL) != MSG_OK)
      continue;
    one.lag.pattern = msg_pattern_text(one.pattern);
    all->at[all->n++] = one;
  }
  return MSG_OK;
}

static int subscriptions_load(subscriptions *all, msg_mongo_use *u, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"sq.listens.0": {"$exists": true}});
  return msg_mongo_each(u, all->s->names.participants, WHAT, filter, NULL, add_participant, all,
                        err);
}

/* ---- counting at expiry ---- */

/* Returns NULL for a lane's keeper and for the registry's own traffic. */
static const char *topic_of(const bson_t *doc) {
  const char *topic = msg_mongo_get_text(doc, "topic");
  if (!topic)
    topic = msg_mongo_get_text(doc, "name");
  return topic && strcmp(topic, MSG_MONGO_STATUS_TOPIC) != 0 ? topic : NULL;
}

/* A NULL node stands for any node. */
static bool was_taken(const bson_t *doc, const char *node) {
  const char *state = msg_mongo_get_text(doc, "sq.state"), *taker;
  bson_iter_t takers;
  if ((state && strcmp(state, "done") != 0) || !msg_mongo_get_array(doc, "processed_by", &takers))
    return false;
  while ((taker = next_text(&takers)))
    if (!node || strcmp(taker, node) == 0)
      return true;
  return false;
}

static bool has_missed(const msg_mongo_session *s, const subscription *one, const bson_t *doc) {
  const char *topic = topic_of(doc), *sender = msg_mongo_get_text(doc, "sender");
  bson_iter_t recipients;
  const bool is_addressed = msg_mongo_get_array(doc, "recipients", &recipients) &&
                            (!s->queue->layout->topics || bson_iter_next(&recipients));
  return topic && msg_pattern_match(one->pattern, topic) && !was_taken(doc, one->lag.node) &&
         !msg_mongo_get_int(doc, "exclusive", 0) && !is_addressed &&
         !msg_mongo_get_int(doc, "delete_after_processing", 0) &&
         !msg_mongo_was_skipped(doc, one->lag.node, one->lag.pattern) &&
         !(sender && strcmp(sender, one->lag.node) == 0) &&
         msg_mongo_get_int(doc, "sq.sent", msg_mongo_get_int(doc, "timestamp", 0)) > one->start_ms;
}

/* A failed write is not repeated, because it may have been applied. */
static void count_missed(msg_mongo_session *s, msg_mongo_use *u, const subscription *one,
                         msg_mongo_events *events) {
  int64_t missed = 0;
  for (size_t i = 0; i < events->expired.n; i++) {
    if (has_missed(s, one, events->expired.at[i])) {
      msg_tally_add(&events->tally, topic_of(events->expired.at[i]), MSG_FIGURE_MISSED, 1);
      missed++;
    }
  }
  if (missed == 0)
    return;
  atomic_store(&s->queue->events->found_missed, true);
  msg_mongo_field field = msg_mongo_pattern_field("sq_missed.", one->lag.pattern);
  msg_auto_bson *filter = MSG_BSON({"_id": Text(one->lag.node)});
  msg_auto_bson *change = MSG_BSON({"$inc": {Name(field.s): Long(missed)}});
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.participants, "count");
  bulk.once = true;
  msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_WRITE_MANY);
  (void)msg_mongo_bulk_finish(&bulk, NULL);
}

int msg_mongo_count_expired(msg_mongo_session *s, msg_mongo_events *events, msg_err *err) {
  subscriptions all = {.s = s};
  msg_mongo_use u = {0};
  int rc = msg_mongo_take_bounded(s, WHAT, &u, err);
  if (rc == MSG_OK)
    rc = subscriptions_load(&all, &u, err);
  if (rc == MSG_OK) {
    for (size_t i = 0; i < all.n; i++)
      count_missed(s, &u, &all.at[i], events);
    for (size_t i = 0; i < events->expired.n; i++) {
      const char *topic = topic_of(events->expired.at[i]);
      if (topic && !was_taken(events->expired.at[i], NULL))
        msg_tally_add(&events->tally, topic, MSG_FIGURE_EXPIRED, 1);
    }
    msg_mongo_documents_clear(&events->expired);
  }
  msg_mongo_give(&u);
  subscriptions_clear(&all);
  return rc;
}

/* ---- listing ---- */

static int add_group(void *arg, const bson_t *doc, msg_err *err) {
  subscription *one = arg;
  const char *topic = msg_mongo_get_text(doc, "_id.topic");
  (void)err;
  if (!topic || !msg_pattern_match(one->pattern, topic) ||
      strcmp(topic, MSG_MONGO_STATUS_TOPIC) == 0)
    return MSG_OK;
  if (msg_mongo_get_int(doc, "_id.alive", 0))
    one->lag.backlog += msg_mongo_get_int(doc, "n", 0);
  else if (!msg_mongo_get_int(doc, "_id.once", 0))
    one->lag.missed += msg_mongo_get_int(doc, "n", 0);
  return MSG_OK;
}

/* A subscription with a match is counted message by message. */
typedef struct filtered {
  subscription *one;
  const msg_matches *matches;
  const msg_match *match;
  int64_t now_ms;
} filtered;

static int add_matching(void *arg, const bson_t *doc, msg_err *err) {
  const filtered *f = arg;
  msg_message m = MSG_MESSAGE_INIT;
  int rc = msg_mongo_message(doc, f->now_ms, true, &m, err);
  if (rc == MSG_OK && topic_of(doc) && msg_pattern_match(f->one->pattern, m.topic) &&
      msg_match_accepts(f->matches, f->match, &m)) {
    if (m.delete_at_ms > f->now_ms)
      f->one->lag.backlog++;
    else if (!m.delete_after_processing)
      f->one->lag.missed++;
  }
  msg_message_clear(&m);
  return rc == MSG_CORRUPT ? MSG_OK : rc;
}

/* Expired broadcasts that no sweep has removed yet are missed too. */
static int add_untaken(msg_mongo_session *s, msg_mongo_use *u, subscription *one,
                       const msg_matches *matches, bool backlog, msg_err *err) {
  msg_mongo_places places = {0};
  int64_t now_ms = msg_mongo_now_ms(s->store);
  const char *node = one->lag.node;
  msg_auto_bson *match = MSG_BSON({
    "exclusive": {"$ne": true}, ...Take(msg_mongo_unaddressed(s->queue->layout, "recipients")),
    "sender": {"$ne": Text(node)}, "processed_by": {"$ne": Text(node)},
    "$expr": {"$gt": [{"$ifNull": ["$sq.sent", "$timestamp"]}, Long(one->start_ms)]}});
  if (msg_pattern_kind_of(one->pattern) == MSG_PATTERN_EXACT)
    BSON_APPEND_UTF8(match, "topic", one->lag.pattern);
  else
    msg_mongo_append_any_topic(match);
  if (!backlog)
    MSG_BSON_APPEND(match, {"delete_at": {"$lte": Date(now_ms)}});
  msg_auto_bson *grouped = MSG_BSON([{"$group": {
    "_id": {"topic": "$topic", "once": "$delete_after_processing",
            "alive": {"$gt": [{"$ifNull": ["$delete_at", Date(now_ms + 1)]}, Date(now_ms)]}},
    "n": {"$sum": 1}}}]);
  int rc = msg_mongo_places_of(s, u, one->pattern, NULL, &places, err);
  if (rc == MSG_OK && places.n > 0) {
    filtered f = {one, matches, msg_matches_find(matches, node, one->lag.pattern), now_ms};
    const msg_mongo_pipe pipe = {&places, .match = match, .stages = f.match ? NULL : grouped};
    rc = f.match ? msg_mongo_pipe_each(&pipe, u, WHAT, add_matching, &f, err)
                 : msg_mongo_pipe_each(&pipe, u, WHAT, add_group, one, err);
  }
  msg_mongo_places_clear(&places);
  return rc == MSG_INVALID ? MSG_OK : rc; /* This layout has no collection for such a topic. */
}

int msg_mongo_lag(msg_mongo_session *s, bool backlog, msg_lag_fn fn, void *arg, msg_err *err) {
  subscriptions all = {.s = s};
  msg_mongo_use u = {0};
  msg_matches *matches = NULL;
  int rc = msg_matches_read(&s->base, NULL, &matches, err);
  if (rc == MSG_OK)
    rc = msg_mongo_take_for_call(s, WHAT, &u, err);
  if (rc == MSG_OK)
    rc = subscriptions_load(&all, &u, err);
  for (size_t i = 0; rc == MSG_OK && i < all.n; i++)
    if ((rc = add_untaken(s, &u, &all.at[i], matches, backlog, err)) == MSG_OK)
      rc = fn(arg, &all.at[i].lag);
  msg_matches_unref(matches);
  msg_mongo_give(&u);
  subscriptions_clear(&all);
  return rc;
}
