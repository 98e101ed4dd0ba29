#include "store/mongo/producer/put_keep.h"

#include <string.h>

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/locks.h"

size_t msg_mongo_key_topics_of(const msg_mongo_session *s, msg_put *const *items, size_t n,
                               msg_mongo_key_topics *out) {
  size_t most = s->queue->layout->topics ? 1 : sizeof out->at / sizeof *out->at;
  out->n = 0;
  for (size_t i = 0; i < n; i++) {
    if (out->n > 0 && strcmp(items[i]->message->topic, out->at[out->n - 1]) == 0)
      continue;
    if (out->n == most)
      return i;
    out->at[out->n++] = items[i]->message->topic;
  }
  return n;
}

/* The query for the items of some topics. */
struct search {
  const msg_mongo_key_topics *topics;
  msg_put *const *items;
  size_t n;
  int64_t now_ms;
  msg_mongo_locks locks;
  msg_mongo_ids unfinished;
  bool marks; /* The jobs in `unfinished` that are found again make their items duplicates. */
};

/* Morphium marks a job before its handler runs, so a marked job with a lock is unfinished too. */
static int note_job(void *arg, const bson_t *doc, msg_err *err) {
  struct search *w = arg;
  msg_message job;
  int rc = msg_mongo_message(doc, w->now_ms, true, &job, err);
  if (rc != MSG_OK || (rc = msg_mongo_locks_apply(&w->locks, &job, err)) != MSG_OK)
    return rc;
  const char *state = msg_mongo_get_text(doc, "sq.state");
  bool unfinished = job.key && job.topic && msg_message_is_unfinished_job(&job);
  if (unfinished && msg_mongo_ids_add(&w->unfinished, &job.id) != MSG_OK)
    rc = msg_err_nomem(err);
  for (size_t i = 0; unfinished && w->marks && i < w->n; i++) {
    msg_put *item = w->items[i];
    if (item->message->keeps && strcmp(item->message->key, job.key) == 0 &&
        strcmp(item->message->topic, job.topic) == 0) {
      item->existed = true;
      item->id = job.id;
      item->claimed = state && strcmp(state, "claimed") == 0;
    }
  }
  msg_message_clear(&job);
  return rc;
}

static int find_at(msg_mongo_session *s, msg_mongo_use *u, struct search *w,
                   const msg_mongo_place *place, const msg_texts *keys, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"exclusive": true, "sq.state": {"$ne": "dead"},
                                    "topic": {"$in": Texts(w->topics->at, w->topics->n)},
                                    "sq.key": {"$in": Texts(keys->at, keys->n)}});
  msg_auto_bson *opts = MSG_BSON({"projection": {"value": 0}});
  msg_mongo_append_there(filter);
  /* A snapshot may lack an ack that went through another mongos, so a second query confirms it. */
  w->marks = !s->store->sharded;
  int rc = msg_mongo_each(u, place->at.messages, "send", filter, opts, note_job, w, err);
  if (rc == MSG_OK && !w->marks && w->unfinished.n > 0) {
    w->marks = true;
    msg_mongo_append_ids(filter, "_id", "$in", w->unfinished.at, w->unfinished.n);
    const msg_mongo_attempt work = msg_mongo_suspend(u);
    rc = msg_mongo_each(u, place->at.messages, "send", filter, opts, note_job, w, err);
    u->attempt = work;
  }
  msg_mongo_ids_clear(&w->unfinished);
  return rc;
}

static int find_in_topics(msg_mongo_session *s, msg_mongo_use *u,
                          const msg_mongo_key_topics *topics, msg_put *const *items, size_t n,
                          msg_err *err) {
  struct search w = {
      .topics = topics, .items = items, .n = n, .now_ms = msg_mongo_now_ms(s->store)};
  msg_mongo_places places = {0};
  msg_texts keys = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    const msg_message *m = items[i]->message;
    if (m->keeps && msg_texts_add(&keys, m->key) != MSG_OK)
      rc = msg_err_nomem(err);
    if (rc == MSG_OK && m->keeps)
      rc = msg_mongo_places_ever(s, m, &places, err);
  }
  if (rc == MSG_OK && keys.n > 0)
    rc = msg_mongo_locks_read(u, &places, NULL, w.now_ms, &w.locks, err);
  for (size_t i = 0; rc == MSG_OK && i < places.n; i++)
    rc = find_at(s, u, &w, places.at[i], &keys, err);
  msg_mongo_locks_clear(&w.locks);
  msg_texts_clear(&keys);
  msg_mongo_places_clear(&places);
  return rc;
}

int msg_mongo_keep_find(msg_mongo_session *s, msg_mongo_use *u, msg_put *const *items, size_t n,
                        msg_err *err) {
  int rc = MSG_OK;
  for (size_t start = 0, end = 0; rc == MSG_OK && start < n; start = end) {
    msg_mongo_key_topics topics;
    end += msg_mongo_key_topics_of(s, items + start, n - start, &topics);
    rc = find_in_topics(s, u, &topics, items + start, end - start, err);
  }
  return rc;
}
