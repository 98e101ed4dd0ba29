#include "store/mongo/membership/watch_interest.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/format/query.h"
#include "store/mongo/membership/status_answers.h"
#include "store/mongo/membership/tend.h"

/* --- the filter ---------------------------------------------------------------------------- */

/* The topics of one kind of messages. */
struct topics {
  msg_texts cover;
  bool all; /* The cover admits every topic, is too long, or is incomplete. */
};

static void add_topic(struct topics *t, const msg_pattern *p) {
  if (t->all)
    return;
  bool failed = msg_pattern_cover(p, &t->cover) != MSG_OK;
  msg_texts_sort_unique(&t->cover);
  t->all = failed || t->cover.n > MSG_MONGO_TOPICS_MAX || msg_texts_have(&t->cover, "*");
}

static void add_claimed_locked(const msg_mongo_tend *t, const msg_mongo_queue *queue,
                               struct topics *topics) {
  for (size_t i = 0; i < t->claimed_count; i++)
    if (t->claimed[i].queue == queue && t->claimed[i].waited)
      add_topic(topics, t->claimed[i].pattern);
}

/* Returns an array of the alternatives that admit these topics among the messages of a kind, and
 * destroys `kind`. Old nodes write the topic only into `name`. */
static bson_t *of_topics(const struct topics *t, bson_t *kind) {
  if (t->all || t->cover.n == 0)
    return MSG_BSON([If(t->all) Take(kind)]);
  bson_t *old = MSG_BSON({...Doc(kind), "fullDocument.topic": null});
  msg_mongo_append_cover(old, "fullDocument.name", &t->cover, false);
  msg_mongo_append_cover(kind, "fullDocument.topic", &t->cover, false);
  return MSG_BSON([Take(kind), Take(old)]);
}

/* Returns an array with a regular expression for the automatic names of this process. */
static bson_t *automatic_names(void) {
  msg_str s = MSG_STR_INIT;
  char prefix[512];
  snprintf(prefix, sizeof prefix, "%s-%s-%d-", msg_process_host(), msg_process_program(),
           msg_process_pid());
  msg_str_append(&s, "^");
  msg_mongo_append_quoted(&s, prefix);
  char *regex = msg_str_take(&s);
  bson_t *array = BCON_NEW("0", BCON_REGEX(regex ? regex : ".", ""));
  msg_free(regex);
  return array;
}

/* Selects what is addressed to a node of this process. */
static bson_t *directs_locked(const msg_mongo_tend *t, const msg_mongo_queue *queue) {
  char **names = bson_malloc((t->own_count + t->heard_count) * sizeof *names);
  size_t n = 0;
  for (size_t i = 0; i < t->own_count; i++)
    if (t->own[i].queue == queue && !t->own[i].row.automatic)
      names[n++] = t->own[i].row.node;
  for (size_t i = 0; i < t->heard_count; i++)
    if (t->heard[i].queue == queue)
      names[n++] = t->heard[i].node;
  bson_t *directs = MSG_BSON({
    "fullDocument.recipients": {"$in": [...Take(automatic_names()), ...Texts(names, n)]}});
  bson_free(names);
  return directs;
}

static bson_t *inserts_locked(const msg_mongo_tend *t, const msg_mongo_queue *queue) {
  if (t->own_count + t->heard_count == 0) /* A node that is not announced may want anything. */
    return MSG_BSON({"operationType": "insert"});
  struct topics heard = {0}, claimed = {0};
  for (size_t i = 0; i < t->heard_count; i++)
    if (t->heard[i].queue == queue)
      add_topic(&heard, t->heard[i].compiled);
  add_claimed_locked(t, queue, &claimed);
  msg_auto_bson *unaddressed = msg_mongo_unaddressed(queue->layout, "fullDocument.recipients");
  bson_t *inserts = MSG_BSON({"operationType": "insert", "$or": [
    Take(directs_locked(t, queue)),
    /* Every process watches all delays, status requests, and answers without a recipient. */
    {"fullDocument.sq.until": {"$exists": true}},
    {"fullDocument.topic": Name(MSG_MONGO_STATUS_TOPIC), ...Doc(unaddressed)},
    {"fullDocument.in_answer_to": {"$type": "objectId"}, ...Doc(unaddressed)},
    ...Take(of_topics(&heard, bson_copy(unaddressed))),
    ...Take(of_topics(&claimed, MSG_BSON({"fullDocument.exclusive": true})))]});
  msg_texts_clear(&heard.cover);
  msg_texts_clear(&claimed.cover);
  return inserts;
}

bson_t *msg_mongo_interest_match(const msg_mongo_session *s, uint64_t *version) {
  msg_mongo_tend *t = s->store->tend;
  *version = atomic_load(&t->interest);
  msg_mutex_lock(t->mtx);
  bson_t *inserts = inserts_locked(t, s->queue);
  msg_mutex_unlock(t->mtx);
  return MSG_BSON({"$or": [
    {"operationType": {"$nin": ["insert", "update", "delete"]}},
    Take(inserts),
    If(s->store->poppydb) {"operationType": "delete"}, /* See take_delete in watch.c. */
    {"operationType": "update", "$or": [
      {"updateDescription.updatedFields.processed_by": {"$in": [[], ["~delayed"]]}},
      {"updateDescription.updatedFields.topic": {"$exists": true}},
      {"updateDescription.updatedFields.value": {"$exists": true}}]}]});
}

/* --- when it widens ------------------------------------------------------------------------ */

uint64_t msg_mongo_interest_version(const msg_mongo_store *store) {
  return atomic_load(&store->tend->interest);
}

void msg_mongo_interest_follow(msg_mongo_store *store, msg_mongo_open_cursor *stream) {
  msg_mongo_tend *t = store->tend;
  msg_mutex_lock(t->mtx);
  stream->next = t->streams;
  t->streams = stream;
  msg_mutex_unlock(t->mtx);
}

void msg_mongo_interest_leave(msg_mongo_store *store, msg_mongo_open_cursor *stream) {
  msg_mongo_tend *t = store->tend;
  msg_mutex_lock(t->mtx);
  msg_mongo_open_cursor **link = &t->streams;
  while (*link && *link != stream)
    link = &(*link)->next;
  if (*link)
    *link = stream->next;
  msg_mutex_unlock(t->mtx);
}

/* What a stream's cursor is called, to end it. */
struct open_cursor {
  int64_t id;
  uint32_t server_id;
  char collection[MSG_MONGO_NAME_MAX];
};

/* All, or that of one stream. */
static size_t copy_cursors(msg_mongo_tend *t, const msg_mongo_open_cursor *one,
                           struct open_cursor *out, size_t max) {
  size_t n = 0;
  msg_mutex_lock(t->mtx);
  for (msg_mongo_open_cursor *s = t->streams; s && n < max; s = s->next) {
    if (one && s != one)
      continue;
    out[n] = (struct open_cursor){.id = s->id, .server_id = s->server_id};
    memcpy(out[n++].collection, s->collection, sizeof s->collection);
  }
  msg_mutex_unlock(t->mtx);
  return n;
}

/* Best effort: the stream's thread looks at the version between two rounds. */
static void end_cursor(msg_mongo_use *u, const struct open_cursor *c) {
  msg_auto_bson *opts = MSG_BSON({"serverId": Int32((int32_t)c->server_id)});
  msg_auto_bson *command = MSG_BSON({"killCursors": Name(c->collection), "cursors": [Long(c->id)]});
  mongoc_client_command_with_opts(u->client, u->store->db, command, NULL, opts, NULL, NULL);
}

#define STREAMS_MAX 16

static void end_cursors(msg_mongo_store *store, const msg_mongo_open_cursor *one) {
  struct open_cursor open[STREAMS_MAX];
  msg_mongo_use u;
  size_t n = copy_cursors(store->tend, one, open, STREAMS_MAX);
  if (n == 0 || msg_mongo_take(store, "watch", &u, NULL) != MSG_OK)
    return;
  msg_mongo_set_timeout(&u, MSG_MONGO_ROUND_MS); /* it only saves the rest of a round */
  for (size_t i = 0; i < n; i++)
    end_cursor(&u, &open[i]);
  msg_mongo_give(&u);
}

void msg_mongo_interest_widen(msg_mongo_store *store) {
  atomic_fetch_add(&store->tend->interest, 1);
  end_cursors(store, NULL);
}

/* A server that has been silent would only make it longer. */
void msg_mongo_interest_end(msg_mongo_store *store, const msg_mongo_open_cursor *stream,
                            int64_t replied_ms) {
  if (msg_clock_mono_ms() - replied_ms < 2 * MSG_MONGO_ROUND_MS)
    end_cursors(store, stream);
}

/* --- claims -------------------------------------------------------------------------------- */

struct msg_mongo_claimed *msg_mongo_claimed_locked(const msg_mongo_tend *t,
                                                   const msg_mongo_queue *queue,
                                                   const char *pattern) {
  for (size_t i = 0; i < t->claimed_count; i++)
    if (t->claimed[i].queue == queue &&
        strcmp(msg_pattern_text(t->claimed[i].pattern), pattern) == 0)
      return &t->claimed[i];
  return NULL;
}

/* Owns: *pattern, which becomes NULL where it is kept. */
static struct msg_mongo_claimed *add_locked(msg_mongo_tend *t, msg_mongo_queue *queue,
                                            msg_pattern **pattern) {
  if (msg_grow(&t->claimed, &t->claimed_cap, t->claimed_count + 1, sizeof *t->claimed) != MSG_OK)
    return NULL;
  t->claimed[t->claimed_count] = (struct msg_mongo_claimed){.queue = queue, .pattern = *pattern};
  *pattern = NULL;
  return &t->claimed[t->claimed_count++];
}

/* Without memory they are not heard of: the claim looks now and then all the same. */
void msg_mongo_interest_claim(msg_mongo_session *s, const msg_pattern *pattern, bool waits) {
  msg_mongo_tend *t = s->store->tend;
  const char *text = msg_pattern_text(pattern);
  msg_pattern *copy = NULL;
  msg_mutex_lock(t->mtx);
  const struct msg_mongo_claimed *at = msg_mongo_claimed_locked(t, s->queue, text);
  bool known = at && (at->waited || !waits);
  msg_mutex_unlock(t->mtx);
  if (known || msg_pattern_new(text, &copy, NULL) != MSG_OK)
    return;
  msg_mutex_lock(t->mtx);
  struct msg_mongo_claimed *c = msg_mongo_claimed_locked(t, s->queue, text);
  c = c ? c : add_locked(t, s->queue, &copy);
  bool wider = c && waits && !c->waited;
  if (wider)
    c->waited = true;
  msg_mutex_unlock(t->mtx);
  msg_pattern_free(copy);
  if (wider)
    msg_mongo_interest_widen(s->store);
}

bool msg_mongo_interest_claimed(const msg_mongo_session *s, bson_t *filter) {
  msg_mongo_tend *t = s->store->tend;
  struct topics claimed = {0};
  msg_mutex_lock(t->mtx);
  add_claimed_locked(t, s->queue, &claimed);
  msg_mutex_unlock(t->mtx);
  bool any = claimed.all || claimed.cover.n > 0;
  if (any && !claimed.all)
    msg_mongo_append_cover(filter, "topic", &claimed.cover, true);
  msg_texts_clear(&claimed.cover);
  return any;
}

bool msg_mongo_interest_claims(const msg_mongo_session *s) {
  const msg_mongo_tend *t = s->store->tend;
  bool claims = false;
  msg_mutex_lock(t->mtx);
  for (size_t i = 0; i < t->claimed_count && !claims; i++)
    claims = t->claimed[i].queue == s->queue && t->claimed[i].waited;
  msg_mutex_unlock(t->mtx);
  return claims;
}
