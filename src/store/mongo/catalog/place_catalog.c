#include "store/mongo/catalog/place_catalog.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/template.h"

static int is_wanted(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_place *p,
                     const msg_pattern *pattern, bool *out, msg_err *err) {
  msg_texts topics = {0};
  *out = p->kind != MSG_MONGO_TOPIC;
  int rc = *out ? MSG_OK : msg_mongo_place_topics(s, u, p, &topics, err);
  for (size_t i = 0; rc == MSG_OK && i < topics.n; i++)
    *out = *out || !pattern || msg_pattern_match(pattern, topics.at[i]);
  msg_texts_clear(&topics);
  return rc;
}

/* ---- by name ---- */

msg_mongo_place *msg_mongo_place_named(const msg_mongo_session *s, const char *collection) {
  const msg_mongo_names *names = &s->queue->names;
  msg_mongo_at at, apart;
  const char *owner;
  if (strlen(collection) >= sizeof at.messages)
    return NULL;
  msg_mongo_at_main(names, &at);
  msg_mongo_at_apart(names, &apart);
  if (!s->queue->layout->topics && strcmp(collection, at.messages) == 0)
    return s->queue->main;
  bool lane = msg_mongo_is_lane(s->queue->layout, names, collection, &owner);
  bool waits = s->queue->layout->apart && strcmp(collection, apart.messages) == 0;
  memcpy(at.messages, collection, strlen(collection) + 1);
  if (lane || waits)
    return msg_mongo_place_of(s->store, s->queue, lane ? MSG_MONGO_LANES : MSG_MONGO_APART, &at);
  if (!s->queue->layout->topics || !msg_mongo_may_be_topic(s->queue->name, names, collection))
    return NULL;
  msg_mongo_at_topic_locks(s->queue->name, collection, &at);
  return msg_mongo_place_of(s->store, s->queue, MSG_MONGO_TOPIC, &at);
}

int msg_mongo_collection_names(msg_mongo_use *u, const char *what, msg_texts *out, msg_err *err) {
  msg_auto_bson *opts = MSG_BSON({"nameOnly": true});
  mongoc_database_t *db = mongoc_client_get_database(u->client, u->store->db);
  mongoc_cursor_t *cursor = mongoc_database_find_collections_with_opts(db, opts);
  int rc;
  for (const bson_t *doc; (rc = msg_mongo_next(u, cursor, what, &doc, err)) == MSG_OK;) {
    const char *name = msg_mongo_get_text(doc, "name");
    if (name && msg_texts_add(out, name) != MSG_OK) {
      rc = msg_err_nomem(err);
      break;
    }
  }
  mongoc_cursor_destroy(cursor);
  mongoc_database_destroy(db);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- the lists ---- */

/* Adds the places whose names may be the queue's, without asking which topics they hold. */
static int add_named(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_places *out,
                     msg_err *err) {
  msg_texts names = {0};
  int rc = s->queue->main ? msg_mongo_places_add(out, s->queue->main, err) : MSG_OK;
  if (rc == MSG_OK && s->queue->layout->lanes)
    rc = msg_mongo_collection_names(u, "look for collections", &names, err);
  for (size_t i = 0; rc == MSG_OK && i < names.n; i++) {
    msg_mongo_place *p = msg_mongo_place_named(s, names.at[i]);
    rc = p ? msg_mongo_places_add(out, p, err) : MSG_OK;
  }
  msg_texts_clear(&names);
  return rc;
}

/* Adds the topics' places in which the pattern (NULL for any) meets a topic. With `all`, it also
 * adds the places of the other kinds. */
static int gather(const msg_mongo_session *s, msg_mongo_use *u, const msg_pattern *pattern,
                  bool all, msg_mongo_places *out, msg_err *err) {
  msg_mongo_places named = {0};
  int rc = add_named(s, u, &named, err);
  for (size_t i = 0; rc == MSG_OK && i < named.n; i++) {
    bool wanted;
    rc = is_wanted(s, u, named.at[i], pattern, &wanted, err);
    if (rc == MSG_OK && wanted && (all || named.at[i]->kind == MSG_MONGO_TOPIC))
      rc = msg_mongo_places_add(out, named.at[i], err);
  }
  msg_mongo_places_clear(&named);
  return rc;
}

int msg_mongo_places_all(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_places *out,
                         msg_err *err) {
  return gather(s, u, NULL, true, out, err);
}

static int add_topics(const msg_mongo_session *s, msg_mongo_use *u, const msg_pattern *pattern,
                      msg_mongo_places *out, msg_err *err) {
  if (!pattern || msg_pattern_kind_of(pattern) != MSG_PATTERN_EXACT)
    return gather(s, u, pattern, false, out, err);
  int rc = msg_mongo_places_topic(s, msg_pattern_text(pattern), out, NULL);
  return rc == MSG_INVALID ? MSG_OK : rc; /* no such topic can be */
}

int msg_mongo_places_of(const msg_mongo_session *s, msg_mongo_use *u, const msg_pattern *pattern,
                        const char *node, msg_mongo_places *out, msg_err *err) {
  int rc = s->queue->layout->topics ? add_topics(s, u, pattern, out, err)
                                    : msg_mongo_places_add(out, s->queue->main, err);
  if (rc == MSG_OK && node && s->queue->layout->lanes)
    rc = msg_mongo_places_add(out, msg_mongo_place_lane(s, node), err);
  return rc;
}

/* ---- at each ---- */

int msg_mongo_places_each(const msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *l,
                          msg_mongo_at_fn fn, void *arg, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < l->n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, l->at[i]);
    rc = fn(&at, u, arg, err);
  }
  return rc;
}

int msg_mongo_everywhere(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_at_fn fn,
                         void *arg, msg_err *err) {
  msg_mongo_places all = {0};
  int rc = msg_mongo_places_all(s, u, &all, err);
  if (rc == MSG_OK)
    rc = msg_mongo_places_each(s, u, &all, fn, arg, err);
  msg_mongo_places_clear(&all);
  return rc;
}

/* ---- where something matches ---- */

struct asking {
  const msg_mongo_places *places;
  msg_mongo_places *out;
};

static int note_place(void *arg, const bson_t *doc, msg_err *err) {
  const struct asking *a = arg;
  msg_mongo_place *p = msg_mongo_pipe_place(a->places, doc);
  return p ? msg_mongo_places_add(a->out, p, err) : MSG_OK;
}

int msg_mongo_places_matching_any(msg_mongo_use *u, const char *what, const msg_mongo_places *l,
                                  const bson_t *const *matches, size_t n, msg_mongo_places *out,
                                  msg_err *err) {
  msg_auto_bson *only_id = MSG_BSON({"_id": 1}), *others = bson_new();
  msg_mongo_pipe pipe = {l, .one = true, .project = only_id};
  for (size_t i = 1; i < n; i++) {
    pipe.match = matches[i];
    MSG_BSON_APPEND(others, [{"$unionWith": {"coll": Name(l->at[0]->at.messages),
                                             "pipeline": [...Take(msg_mongo_pipe_build(&pipe))]}}]);
  }
  pipe.match = matches[0];
  pipe.stages = others;
  return msg_mongo_pipe_each(&pipe, u, what, note_place, &(struct asking){l, out}, err);
}

int msg_mongo_places_matching(msg_mongo_use *u, const char *what, const msg_mongo_places *l,
                              const bson_t *match, msg_mongo_places *out, msg_err *err) {
  return msg_mongo_places_matching_any(u, what, l, &match, 1, out, err);
}

/* Only a place with a match is asked whether it is the queue's, so empty ones cost no command. */
int msg_mongo_wherever_any(const msg_mongo_session *s, msg_mongo_use *u,
                           const bson_t *const *matches, size_t n, msg_mongo_at_fn fn, void *arg,
                           msg_err *err) {
  msg_mongo_places all = {0}, some = {0};
  int rc = add_named(s, u, &all, err);
  if (rc == MSG_OK && all.n == 1 && n == 1)
    rc = msg_mongo_places_add(&some, all.at[0], err);
  else if (rc == MSG_OK && all.n > 0)
    rc = msg_mongo_places_matching_any(u, "look for a deadline", &all, matches, n, &some, err);
  for (size_t i = 0; rc == MSG_OK && i < some.n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, some.at[i]);
    bool is_ours;
    rc = is_wanted(s, u, at.place, NULL, &is_ours, err);
    if (rc == MSG_OK && is_ours)
      rc = fn(&at, u, arg, err);
  }
  msg_mongo_places_clear(&some);
  msg_mongo_places_clear(&all);
  return rc;
}

int msg_mongo_wherever(const msg_mongo_session *s, msg_mongo_use *u, const bson_t *match,
                       msg_mongo_at_fn fn, void *arg, msg_err *err) {
  return msg_mongo_wherever_any(s, u, &match, 1, fn, arg, err);
}
