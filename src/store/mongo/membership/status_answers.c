#include "store/mongo/membership/status_answers.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/format/query.h"

#define TOPICS "map_value.message_listeners_by_name"

/* Answers are addressed to who asked. */
static int places_of(msg_mongo_session *s, msg_mongo_use *u, const char *asker,
                     msg_mongo_places *out, msg_err *err) {
  if (!asker || !s->queue->layout->lanes) {
    size_t n = 0;
    int rc = msg_mongo_places_all(s, u, out, err);
    for (size_t i = 0; i < out->n; i++)
      if (out->at[i]->kind == MSG_MONGO_LANES || out->at[i]->kind == MSG_MONGO_MAIN)
        out->at[n++] = out->at[i];
    out->n = n;
    return rc;
  }
  int rc = msg_mongo_places_add(out, msg_mongo_place_lane(s, asker), err);
  return rc == MSG_OK && s->queue->main ? msg_mongo_places_add(out, s->queue->main, err) : rc;
}

/* As status.c answers. */
static bool is_of_our_kind(bson_iter_t topics) {
  bson_iter_t classes;
  return bson_iter_find(&topics, MSG_MONGO_STATUS_TOPIC) && BSON_ITER_HOLDS_ARRAY(&topics) &&
         bson_iter_recurse(&topics, &classes) && bson_iter_next(&classes) &&
         BSON_ITER_HOLDS_UTF8(&classes) &&
         strcmp(bson_iter_utf8(&classes, NULL), MSG_MONGO_STATUS_CLASS) == 0;
}

struct telling {
  msg_mongo_answer_fn fn;
  msg_mongo_row_fn
      participant; /* Unless this is NULL, the participants that listen are read too. */
  void *arg;
  char *last; /* whose newest was read; owned */
};

/* Those of one node follow each other, the newest first. */
static int tell_answer(void *arg, const bson_t *doc, msg_err *err) {
  struct telling *t = arg;
  msg_mongo_answer a = {
      msg_mongo_get_text(doc, "sender"), msg_mongo_get_int(doc, "timestamp", 0), {0}};
  bson_iter_t it, names;
  if (!a.node && t->participant)
    return t->participant(t->arg, doc, err);
  if (!a.node || (t->last && strcmp(t->last, a.node) == 0) || !bson_iter_init(&it, doc) ||
      !bson_iter_find_descendant(&it, TOPICS, &names) || !BSON_ITER_HOLDS_DOCUMENT(&names) ||
      !bson_iter_recurse(&names, &a.topics))
    return MSG_OK;
  msg_free(t->last);
  t->last = msg_strdup(a.node);
  if (!t->last)
    return msg_err_nomem(err);
  return is_of_our_kind(a.topics) ? MSG_OK : t->fn(t->arg, &a, err);
}

/* A Java node may listen, although its document does not say so. */
static bson_t *listening(void) {
  return MSG_BSON([{"$match": {"$or": [{"sq.listens.0": {"$exists": true}}, {"sq": null}]}}]);
}

static int query(const msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *places,
                 const msg_oid *to, struct telling *t, msg_err *err) {
  msg_auto_bson *match = MSG_BSON({"topic": Name(MSG_MONGO_STATUS_TOPIC),
                                   If(to) "in_answer_to": ObjectId(to),
                                   If(!to) "in_answer_to": {"$ne": null}});
  msg_mongo_append_alive(match, msg_mongo_now_ms(s->store));
  msg_auto_bson *project = MSG_BSON({"sender": 1, "timestamp": 1, Name(TOPICS): 1});
  msg_auto_bson *stages =
      MSG_BSON([
    {"$sort": {"sender": 1, "timestamp": -1}},
    If(t->participant)
      {"$unionWith": {"coll": Name(s->names.participants), "pipeline": [...Take(listening())]}}]);
  const msg_mongo_pipe pipe = {places, .match = match, .project = project, .stages = stages};
  return msg_mongo_pipe_each(&pipe, u, "listeners", tell_answer, t, err);
}

static int tell(msg_mongo_session *s, msg_mongo_use *u, const char *asker, const msg_oid *to,
                struct telling t, msg_err *err) {
  msg_mongo_places places = {0};
  int rc = places_of(s, u, asker, &places, err);
  if (rc == MSG_OK && places.n) {
    rc = query(s, u, &places, to, &t, err);
  } else if (rc == MSG_OK && t.participant) {
    msg_auto_bson *only = listening();
    rc = msg_mongo_each(u, s->names.participants, "listeners", only, NULL, tell_answer, &t, err);
  }
  msg_free(t.last);
  msg_mongo_places_clear(&places);
  return rc;
}

int msg_mongo_answers(msg_mongo_session *s, msg_mongo_use *u, const char *asker, const msg_oid *to,
                      msg_mongo_answer_fn fn, void *arg, msg_err *err) {
  return tell(s, u, asker, to, (struct telling){.fn = fn, .arg = arg}, err);
}

int msg_mongo_answers_and_listeners(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_answer_fn fn,
                                    msg_mongo_row_fn participant, void *arg, msg_err *err) {
  return tell(s, u, NULL, NULL, (struct telling){.fn = fn, .participant = participant, .arg = arg},
              err);
}

void msg_mongo_append_no_registry(bson_t *filter) {
  MSG_BSON_APPEND(filter, {"$nor": [{"topic": Name(MSG_MONGO_STATUS_TOPIC),
                                     "msg": Name(MSG_MONGO_REGISTRY_ASKS)}]});
}
