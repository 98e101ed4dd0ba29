#include "store/mongo/producer/put_replace.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/producer/put_keep.h"

static bson_t *waiting_filter(void) {
  return MSG_BSON({"$or": [{"sq.state": {"$in": ["delayed", "blocked"]}},
                           {"exclusive": true, "processed_by.0": {"$exists": false}}]});
}

static int add_job(msg_mongo_replaced *out, const msg_oid *id, int64_t keep_ms, msg_err *err) {
  if (msg_grow(&out->keep_ms, &out->keep_cap, out->ids.n + 1, sizeof(int64_t)) != MSG_OK ||
      msg_mongo_ids_add(&out->ids, id) != MSG_OK)
    return msg_err_nomem(err);
  out->keep_ms[out->ids.n - 1] = keep_ms;
  return MSG_OK;
}

int msg_mongo_replaced_add(msg_mongo_session *s, const msg_message *m, int64_t keep_ms,
                           msg_mongo_replaced *out, msg_err *err) {
  int rc = msg_mongo_places_ever(s, m, &out->places, err);
  return rc == MSG_OK ? add_job(out, &m->id, keep_ms, err) : rc;
}

struct search {
  msg_put *const *items; /* They are sorted by topic and key. */
  size_t n;
  msg_mongo_replaced *out;
};

static int compare_key(const void *doc, const void *item) {
  const msg_message *m = (*(msg_put *const *)item)->message;
  const char *topic = msg_mongo_get_text(doc, "topic"), *key = msg_mongo_get_text(doc, "sq.key");
  int order = topic && key ? strcmp(topic, m->topic) : -1;
  return order ? order : strcmp(key, m->key);
}

static int note_job(void *arg, const bson_t *doc, msg_err *err) {
  const struct search *w = arg;
  msg_put *const *item = bsearch(doc, w->items, w->n, sizeof *w->items, compare_key);
  msg_oid id;
  return item && msg_mongo_get_oid(doc, "_id", &id) ? add_job(w->out, &id, (*item)->keep_ms, err)
                                                    : MSG_OK;
}

static int find_in_topics(msg_mongo_session *s, msg_mongo_use *u,
                          const msg_mongo_key_topics *topics, msg_put *const *items, size_t n,
                          msg_mongo_replaced *out, msg_err *err) {
  msg_mongo_places places = {0};
  msg_texts keys = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    const msg_message *m = items[i]->message;
    rc = msg_mongo_places_ever(s, m, &places, err);
    if (msg_texts_add(&keys, m->key) != MSG_OK)
      rc = msg_err_nomem(err);
  }
  msg_auto_bson *filter =
      MSG_BSON({...Take(waiting_filter()),
                                    "topic": {"$in": Texts(topics->at, topics->n)},
                                    "sq.key": {"$in": Texts(keys.at, keys.n)}});
  msg_auto_bson *opts = MSG_BSON({"projection": {"topic": 1, "sq.key": 1}});
  for (size_t i = 0; rc == MSG_OK && i < places.n; i++) {
    size_t before = out->ids.n;
    rc = msg_mongo_each(u, places.at[i]->at.messages, "send", filter, opts, note_job,
                        &(struct search){items, n, out}, err);
    if (rc == MSG_OK && out->ids.n > before)
      rc = msg_mongo_places_add(&out->places, places.at[i], err);
  }
  msg_texts_clear(&keys);
  msg_mongo_places_clear(&places);
  return rc;
}

int msg_mongo_replaced_find(msg_mongo_session *s, msg_mongo_use *u, msg_put *const *items, size_t n,
                            msg_mongo_replaced *out, msg_err *err) {
  int rc = MSG_OK;
  for (size_t start = 0, end = 0; rc == MSG_OK && start < n; start = end) {
    msg_mongo_key_topics topics;
    end += msg_mongo_key_topics_of(s, items + start, n - start, &topics);
    rc = find_in_topics(s, u, &topics, items + start, end - start, out, err);
  }
  return rc;
}

static int delete_here(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const msg_mongo_replaced *replaced = arg;
  int rc = MSG_OK;
  for (size_t start = 0, end = 0; rc == MSG_OK && start < replaced->ids.n; start = end) {
    while (end < replaced->ids.n && replaced->keep_ms[end] == replaced->keep_ms[start])
      end++;
    msg_auto_bson *filter = waiting_filter();
    msg_mongo_append_ids(filter, "_id", "$in", replaced->ids.at + start, end - start);
    msg_mongo_ending ending = {"send", filter, .error = MSG_RUN_REPLACED,
                               .keep_ms = replaced->keep_ms[start]};
    rc = msg_mongo_end(s, u, &ending, 1, NULL, err);
  }
  return rc;
}

int msg_mongo_replaced_delete(msg_mongo_session *s, msg_mongo_use *u,
                              const msg_mongo_replaced *replaced, msg_err *err) {
  return msg_mongo_places_each(s, u, &replaced->places, delete_here, (void *)replaced, err);
}

void msg_mongo_replaced_clear(msg_mongo_replaced *replaced) {
  msg_mongo_places_clear(&replaced->places);
  msg_mongo_ids_clear(&replaced->ids);
  msg_free(replaced->keep_ms);
}
