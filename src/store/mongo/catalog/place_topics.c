#include "store/mongo/catalog/place_topics.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/read.h"

/* ---- old nodes ---- */

static void note_unnamed(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  s->place->unnamed = true;
  msg_mutex_unlock(s->store->mtx);
}

bool msg_mongo_is_unnamed(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  bool is = s->place->unnamed;
  msg_mutex_unlock(s->store->mtx);
  return is;
}

int msg_mongo_look_unnamed(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  bool any = false;
  msg_auto_bson *filter = msg_mongo_unnamed_filter();
  int rc = msg_mongo_any(u, s->names.messages, "look for topics", filter, NULL, &any, err);
  if (any)
    note_unnamed(s);
  return rc;
}

/* ---- in a collection ---- */

static bool is_wanted(const char *topic, const msg_pattern *pattern, const msg_pattern *skipped) {
  if (skipped && msg_pattern_match(skipped, topic))
    return false;
  return !pattern || msg_pattern_match(pattern, topic);
}

/* The result of a search for topics. */
struct found {
  msg_texts *topics;
  bool unnamed; /* A document has no topic. */
};

static int note_values(void *arg, const bson_t *reply, msg_err *err) {
  struct found *found = arg;
  bson_iter_t values, it;
  if (!bson_iter_init_find(&values, reply, "values") || !bson_iter_recurse(&values, &it))
    return MSG_OK;
  while (bson_iter_next(&it)) {
    found->unnamed = found->unnamed || BSON_ITER_HOLDS_NULL(&it);
    if (BSON_ITER_HOLDS_UTF8(&it) &&
        msg_texts_add(found->topics, bson_iter_utf8(&it, NULL)) != MSG_OK)
      return msg_err_nomem(err);
  }
  return MSG_OK;
}

/* Reads the distinct values of a field from its index. A NULL query selects every document. */
static int gather_from(const msg_mongo_session *s, msg_mongo_use *u, const char *field,
                       const bson_t *query, struct found *found, msg_err *err) {
  msg_auto_bson *command = MSG_BSON({
    "distinct": Name(s->names.messages), "key": Name(field), "query": {...Doc(query)},
    /* A range needs byte order, whatever the collection has. */
    If(query && bson_has_field(query, "$and")) "collation": {"locale": "simple"}});
  bson_error_t error;
  bson_t reply;
  int rc = mongoc_client_read_command_with_opts(u->client, s->store->db, command, NULL, NULL,
                                                &reply, &error)
               ? note_values(found, &reply, err)
               : msg_mongo_fail(s->store, "look for topics", &error, &reply, err);
  bson_destroy(&reply);
  return rc;
}

/* Returns the range of a cover that is one prefix, or else NULL. The negations also admit a missing
 * topic. */
static bson_t *range_of(const msg_texts *cover) {
  const char *text = cover->at[0];
  const size_t n = strlen(text);
  if (cover->n > 1 || n < 2 || text[n - 1] != '*' || (unsigned char)text[n - 2] >= 0x7F)
    return NULL;
  char *from = bson_strndup(text, n - 1), *to = bson_strdup(from);
  to[n - 2]++;
  bson_t *range = MSG_BSON({"$and": [{"topic": {"$not": {"$lt": Text(from)}}},
                                     {"topic": {"$not": {"$gte": Text(to)}}}]});
  bson_free(from);
  bson_free(to);
  return range;
}

/* Reads one index key for each topic within the cover. Documents without a topic have their own
 * branch, because null among the prefixes would make the server read every message in them. */
static int gather_within(const msg_mongo_session *s, msg_mongo_use *u, const msg_texts *cover,
                         struct found *found, msg_err *err) {
  msg_auto_bson *match = bson_new();
  msg_mongo_append_cover(match, "topic", cover, false);
  msg_auto_bson *pipeline = MSG_BSON([
    {"$match": Doc(match)},
    {"$group": {"_id": "$topic"}},
    {"$unionWith": {
      "coll": Name(s->names.messages),
      "pipeline": [{"$match": {"topic": null}}, {"$limit": 1}, {"$group": {"_id": null}}]}},
    {"$project": {"_id": 0, "values": ["$_id"]}}]);
  return msg_mongo_each(u, s->names.messages, "look for topics", pipeline, NULL, note_values, found,
                        err);
}

/* ---- topics of a place ---- */

/* Another queue's may begin with the same letters. */
bool msg_mongo_place_is_of(const msg_mongo_place *p, const char *topic) {
  msg_mongo_at at;
  return msg_mongo_at_topic(p->queue->name, topic, MSG_MONGO_NAME_MAX, &at, NULL) == MSG_OK &&
         strcmp(at.messages, p->at.messages) == 0;
}

static int sample(const msg_mongo_session *at, msg_mongo_use *u, msg_err *err) {
  msg_texts topics = {0};
  int rc = gather_from(at, u, "topic", NULL, &(struct found){.topics = &topics}, err);
  for (size_t i = 0; rc == MSG_OK && i < topics.n; i++)
    if (msg_mongo_place_is_of(at->place, topics.at[i]))
      msg_mongo_place_note(at->store, at->place, topics.at[i]);
  msg_texts_clear(&topics);
  return rc;
}

/* Copies of the topics that were met in it. */
static int met(const msg_mongo_session *s, const msg_mongo_place *p, msg_texts *out, msg_err *err) {
  int rc = MSG_OK;
  msg_mutex_lock(s->store->mtx);
  for (size_t i = 0; rc == MSG_OK && i < p->topics.n; i++)
    rc = msg_texts_add(out, p->topics.at[i]);
  msg_mutex_unlock(s->store->mtx);
  return rc == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

int msg_mongo_place_topics(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_place *p,
                           msg_texts *out, msg_err *err) {
  const size_t before = out->n;
  int rc = met(s, p, out, err);
  if (rc != MSG_OK || out->n > before)
    return rc;
  msg_mongo_session at = msg_mongo_session_at(s, p);
  rc = sample(&at, u, err);
  return rc == MSG_OK ? met(s, p, out, err) : rc;
}

/* ---- who shares a topic's ---- */

void msg_mongo_place_note(msg_mongo_store *store, msg_mongo_place *p, const char *topic) {
  msg_mutex_lock(store->mtx);
  msg_texts_note(&p->topics, topic); /* one that cannot be kept is met again */
  msg_mutex_unlock(store->mtx);
}

static int refuse(const msg_mongo_place *p, const char *topic, const char *other, msg_err *err) {
  return msg_err_set(err, MSG_INVALID,
                     "send: topics '%s' and '%s' would share the collection '%s' of layout "
                     "'multi': choose another name",
                     msg_show(topic).s, msg_show(other).s, msg_show(p->at.messages).s);
}

/* Those that are there already are its topics, if there are any. */
int msg_mongo_place_admit(const msg_mongo_session *at, msg_mongo_use *u, const char *topic,
                          msg_err *err) {
  msg_mongo_place *p = at->place;
  if (p->kind != MSG_MONGO_TOPIC)
    return MSG_OK;
  msg_mutex_lock(at->store->mtx);
  bool known = p->admitted;
  msg_mutex_unlock(at->store->mtx);
  int rc = known ? MSG_OK : sample(at, u, err);
  if (rc != MSG_OK)
    return rc;
  msg_mutex_lock(at->store->mtx);
  if (p->topics.n == 0)
    msg_texts_note(&p->topics, topic);
  p->admitted = true;
  msg_mutex_unlock(at->store->mtx);
  return msg_mongo_place_check_topic(at->store, p, topic, err);
}

int msg_mongo_place_check_topic(msg_mongo_store *store, const msg_mongo_place *p, const char *topic,
                                msg_err *err) {
  msg_mutex_lock(store->mtx);
  bool has = !p->admitted || p->topics.n == 0 || msg_texts_have(&p->topics, topic);
  const char *other = has ? NULL : p->topics.at[0]; /* never freed before the store */
  msg_mutex_unlock(store->mtx);
  return has ? MSG_OK : refuse(p, topic, other, err);
}

/* ---- of a pattern ---- */

int msg_mongo_topics_within(msg_mongo_session *s, msg_mongo_use *u, const msg_texts *cover,
                            msg_texts *out, msg_err *err) {
  if (s->place->kind == MSG_MONGO_TOPIC) /* A topic that was never met there may be on its way. */
    return msg_mongo_place_topics(s, u, s->place, out, err);
  struct found found = {.topics = out};
  /* A shard may read every document to $group. */
  bool reads_all = s->store->sharded || msg_texts_have(cover, "*");
  /* A distinct costs the server much less than a pipeline, but it can skip to only one range. */
  msg_auto_bson *range = reads_all ? NULL : range_of(cover);
  int rc = reads_all || range ? gather_from(s, u, "topic", range, &found, err)
                              : gather_within(s, u, cover, &found, err);
  if (rc != MSG_OK || !found.unnamed)
    return rc;
  note_unnamed(s); /* Old nodes write the topic into `name`. */
  msg_auto_bson *unnamed = MSG_BSON({"topic": null});
  return gather_from(s, u, "name", unnamed, &found, err);
}

static bool is_list_of_names(const msg_texts *cover) {
  for (size_t i = 0; i < cover->n; i++)
    if (strchr(cover->at[i], '*'))
      return false;
  return cover->n <= MSG_MONGO_TOPICS_MAX;
}

static int find_topics(msg_mongo_session *s, msg_mongo_use *u, const msg_pattern *pattern,
                       const msg_pattern *skipped, bool takes_names, msg_texts *out, msg_err *err) {
  if (pattern && msg_pattern_kind_of(pattern) == MSG_PATTERN_EXACT) {
    const char *topic = msg_pattern_text(pattern);
    if (s->place->kind == MSG_MONGO_TOPIC && !msg_mongo_place_is_of(s->place, topic))
      return MSG_OK;
    return !is_wanted(topic, pattern, skipped) || msg_texts_add(out, topic) == MSG_OK
               ? MSG_OK
               : msg_err_nomem(err);
  }
  msg_texts cover = {0}, stored = {0};
  int rc = pattern ? msg_pattern_cover(pattern, &cover) : msg_texts_add(&cover, "*");
  msg_texts *topics = takes_names && s->place->kind != MSG_MONGO_TOPIC && is_list_of_names(&cover)
                          ? &cover
                          : &stored;
  if (rc != MSG_OK)
    rc = msg_err_nomem(err);
  else if (topics == &stored)
    rc = msg_mongo_topics_within(s, u, &cover, &stored, err);
  msg_texts_sort_unique(topics);
  for (size_t i = 0; rc == MSG_OK && i < topics->n; i++)
    if (is_wanted(topics->at[i], pattern, skipped) && msg_texts_add(out, topics->at[i]) != MSG_OK)
      rc = msg_err_nomem(err);
  msg_texts_clear(&stored);
  msg_texts_clear(&cover);
  return rc;
}

int msg_mongo_topics_of(msg_mongo_session *s, msg_mongo_use *u, const msg_pattern *pattern,
                        const msg_pattern *skipped, msg_texts *out, msg_err *err) {
  return find_topics(s, u, pattern, skipped, false, out, err);
}

int msg_mongo_possible_topics(msg_mongo_session *s, msg_mongo_use *u, const msg_pattern *pattern,
                              const msg_pattern *skipped, msg_texts *out, msg_err *err) {
  return find_topics(s, u, pattern, skipped, true, out, err);
}

void msg_mongo_append_topics(bson_t *doc, char *const *topics, size_t n) {
  MSG_BSON_APPEND(doc, {"topic": {"$in": [...Texts(topics, n), null]},
                        "$or": [{"topic": {"$ne": null}}, {"name": {"$in": Texts(topics, n)}}]});
}
