#include "store/mongo/watch/watch_stream.h"

#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/format/template.h"

#define BATCH 1000 /* events in one reply, which the server also ends at 16 MiB */
/* A reply of fewer than BATCH events that is no larger ends where the stream did. */
#define FULL_BYTES (4u << 20)

#define WHOLE "$cmd.aggregate"

static bool is_whole(const msg_mongo_stream *s) {
  return strcmp(s->cursor.collection, WHOLE) == 0;
}

/* For texts. */
static const char *label(const msg_mongo_stream *s) {
  return is_whole(s) ? s->store->db : s->cursor.collection;
}

/* MSG_UNAVAILABLE would say that the place is gone for good. */
static int fail(msg_mongo_stream *s, const bson_error_t *error, const bson_t *reply, msg_err *err) {
  char what[MSG_MONGO_NAME_MAX + 16];
  s->broken = true;
  snprintf(what, sizeof what, "watch '%s'", label(s));
  int rc = msg_mongo_fail(s->store, what, error, reply, err);
  if (rc != MSG_UNAVAILABLE)
    return rc;
  if (err)
    err->rc = MSG_IO;
  return MSG_IO;
}

/* Runs a command on the stream's server and in its session, without which a getMore is refused. */
static int run(msg_mongo_stream *s, const bson_t *command, bson_t *reply, msg_err *err) {
  bson_error_t error = {0};
  msg_auto_bson *opts = MSG_BSON({"serverId": Int32((int32_t)s->cursor.server_id)});
  bool ok = mongoc_client_session_append(s->session, opts, &error);
  if (ok)
    ok = mongoc_client_command_with_opts(s->use.client, s->store->db, command, NULL, opts, reply,
                                         &error);
  else
    bson_init(reply);
  return ok ? MSG_OK : fail(s, &error, reply, err);
}

/* --- opening ------------------------------------------------------------------------------- */

static int choose_server(msg_mongo_stream *s, msg_err *err) {
  bson_error_t error = {0};
  mongoc_read_prefs_t *primary = mongoc_read_prefs_new(MONGOC_READ_PRIMARY);
  mongoc_server_description_t *server =
      mongoc_client_select_server(s->use.client, false, primary, &error);
  mongoc_read_prefs_destroy(primary);
  if (!server)
    return fail(s, &error, NULL, err);
  s->cursor.server_id = mongoc_server_description_id(server);
  mongoc_server_description_destroy(server);
  return MSG_OK;
}

static int start_session(msg_mongo_stream *s, msg_err *err) {
  bson_error_t error = {0};
  mongoc_session_opt_t *opts = mongoc_session_opts_new();
  mongoc_session_opts_set_causal_consistency(opts, false);
  s->session = mongoc_client_start_session(s->use.client, opts, &error);
  mongoc_session_opts_destroy(opts);
  return s->session ? MSG_OK : fail(s, &error, NULL, err);
}

/* The cursor's array of events, and its id. False: no reply of a cursor. */
static bool read_cursor(msg_mongo_stream *s, const bson_t *reply, const char *batch,
                        bson_iter_t *events) {
  bson_iter_t it, cursor;
  bool found = false;
  if (!bson_iter_init_find(&it, reply, "cursor") || !BSON_ITER_HOLDS_DOCUMENT(&it) ||
      !bson_iter_recurse(&it, &cursor))
    return false;
  while (bson_iter_next(&cursor)) {
    const char *key = bson_iter_key(&cursor);
    if (strcmp(key, "id") == 0)
      s->cursor.id = bson_iter_as_int64(&cursor);
    else if (strcmp(key, "postBatchResumeToken") == 0)
      atomic_store(&s->token_ms, msg_clock_mono_ms());
    else if (strcmp(key, batch) == 0 && BSON_ITER_HOLDS_ARRAY(&cursor))
      found = bson_iter_recurse(&cursor, events);
  }
  atomic_store(&s->replied_ms, msg_clock_mono_ms());
  return found;
}

static int refuse_reply(msg_mongo_stream *s, msg_err *err) {
  s->broken = true;
  return msg_err_set(err, MSG_BACKEND, "watch '%s': a reply without events (MongoDB at %s)",
                     label(s), s->store->hosts);
}

/* Sets the session's operation time to what a majority has now, so that the stream can begin there.
 * By default it would begin behind the last write, even if no majority has that yet. Neither the
 * stream nor a query would then report that write. */
static int find_start(msg_mongo_stream *s, const char *collection, msg_err *err) {
  msg_auto_bson *find =
      MSG_BSON({"find": Name(collection), "projection": {"_id": 1}, "limit": 1,
                "singleBatch": true, "readConcern": {"level": "majority"}});
  bson_t reply;
  int rc = run(s, find, &reply, err);
  bson_destroy(&reply);
  return rc;
}

static bson_t *new_command(const msg_mongo_stream *s, const bson_t *options, const bson_t *match,
                           const bson_t *project) {
  bson_t *command = MSG_BSON({If(is_whole(s)) "aggregate": 1,
                              If(!is_whole(s)) "aggregate": Name(s->cursor.collection)});
  uint32_t seconds, number;
  mongoc_client_session_get_operation_time(s->session, &seconds, &number);
  msg_auto_bson *start = bson_new();
  if (!bson_has_field(options, "resumeAfter"))
    BSON_APPEND_TIMESTAMP(start, "startAtOperationTime", seconds, number + 1);
  return MSG_BSON_APPEND(command, {
    "pipeline": [{"$changeStream": {...Doc(options), ...Doc(start)}},
                 {"$match": Doc(match)},
                 {"$project": Doc(project)}],
    "cursor": {"batchSize": 0},
    "readConcern": {"level": "majority"}});
}

/* PoppyDB tells of a lock that went ("lock_released") those whose streams are opened behind this.
 * Best effort: who waits looks from time to time. */
static void announce(const msg_mongo_stream *s, const char *locks) {
  msg_auto_bson *command = MSG_BSON({"registerMessagingCollection": Name(s->cursor.collection),
                                     "lockCollection": Name(locks)});
  mongoc_client_command_simple(s->use.client, s->store->db, command, NULL, NULL, NULL);
}

/* What a majority had before stays unseen by it: the caller looks once it is open. */
static int aggregate(msg_mongo_stream *s, const char *collection, const char *locks,
                     const bson_t *options, const bson_t *match, const bson_t *project,
                     msg_err *err) {
  if (s->store->poppydb && !is_whole(s))
    announce(s, locks);
  int rc = find_start(s, collection, err);
  if (rc != MSG_OK)
    return rc;
  /* A short process would wait two round trips to open and close a stream that nobody reads. Only
   * the stream of a watch has `locks`. */
  if (locks && s->store->base.is_watch_stopping)
    return msg_err_set(err, MSG_SHUTDOWN, "watch: it was stopped before it had opened");
  msg_auto_bson *command = new_command(s, options, match, project);
  bson_t reply;
  bson_iter_t events;
  rc = run(s, command, &reply, err);
  if (rc == MSG_OK && (!read_cursor(s, &reply, "firstBatch", &events) || s->cursor.id == 0))
    rc = refuse_reply(s, err);
  bson_destroy(&reply);
  return rc;
}

static int open_stream(msg_mongo_store *store, const char *collection, const char *locks,
                       bool whole, const bson_t *options, const bson_t *match,
                       const bson_t *project, msg_mongo_stream *out, msg_err *err) {
  msg_mongo_stream *s = out;
  memset(s, 0, offsetof(msg_mongo_stream, replied_ms));
  atomic_store(&s->replied_ms, 0); /* msg_mongo_watch_info reads them meanwhile */
  atomic_store(&s->token_ms, 0);
  atomic_store(&s->cursor.id, 0);
  s->store = store;
  snprintf(s->cursor.collection, sizeof s->cursor.collection, "%s", whole ? WHOLE : collection);
  int rc = msg_mongo_take_cursor(store, "watch", &s->use, err);
  if (rc == MSG_OK)
    rc = choose_server(s, err);
  if (rc == MSG_OK)
    rc = start_session(s, err);
  if (rc == MSG_OK)
    rc = aggregate(s, collection, locks, options, match, project, err);
  if (rc != MSG_OK)
    msg_mongo_stream_close(s);
  if (rc != MSG_UNAVAILABLE)
    return rc;
  if (err)
    err->rc = MSG_IO;
  return MSG_IO;
}

int msg_mongo_stream_open(msg_mongo_store *store, const char *collection, const char *locks,
                          bool whole, const bson_t *match, const bson_t *project,
                          msg_mongo_stream *out, msg_err *err) {
  msg_auto_bson *options = bson_new();
  const int rc = open_stream(store, collection, locks, whole, options, match, project, out, err);
  if (rc == MSG_OK)
    msg_mongo_interest_follow(store, &out->cursor);
  return rc;
}

int msg_mongo_stream_open_with(msg_mongo_store *store, const char *collection,
                               const bson_t *options, const bson_t *match, const bson_t *project,
                               msg_mongo_stream *out, msg_err *err) {
  return open_stream(store, collection, NULL, true, options, match, project, out, err);
}

/* --- following ----------------------------------------------------------------------------- */

static bool is_full(const bson_t *reply, bson_iter_t events) {
  int n = 0;
  while (bson_iter_next(&events))
    n++;
  return n >= BATCH || reply->len > FULL_BYTES;
}

int msg_mongo_stream_next(msg_mongo_stream *s, int64_t wait_ms, bson_t *reply, bson_iter_t *events,
                          msg_err *err) {
  msg_auto_bson *command = MSG_BSON({
    "getMore": Long(atomic_load(&s->cursor.id)), "collection": Name(s->cursor.collection),
    "batchSize": Int32(BATCH), "maxTimeMS": Long(wait_ms)});
  int64_t asked_ms = msg_clock_mono_ms();
  int rc = run(s, command, reply, err);
  s->told_ms = s->telling_ms;
  if (rc != MSG_OK)
    return rc;
  if (!read_cursor(s, reply, "nextBatch", events))
    return refuse_reply(s, err);
  if (!is_full(reply, *events))
    s->telling_ms = asked_ms;
  bson_iter_t any = *events;
  if (bson_iter_next(&any))
    return MSG_OK;
  if (s->cursor.id != 0)
    return MSG_TIMEOUT;
  s->broken = true;
  return msg_err_set(
      err, MSG_CORRUPT,
      "watch '%s': the stream has ended: was the collection dropped? (MongoDB at %s)", label(s),
      s->store->hosts);
}

void msg_mongo_stream_close(msg_mongo_stream *s) {
  if (s->session)
    msg_mongo_interest_leave(s->store, &s->cursor);
  if (s->session && s->cursor.id != 0 && !s->broken) {
    bson_t reply;
    msg_auto_bson *command = MSG_BSON({"killCursors": Name(s->cursor.collection),
                                       "cursors": [Long(atomic_load(&s->cursor.id))]});
    run(s, command, &reply, NULL);
    bson_destroy(&reply);
  }
  if (s->session)
    mongoc_client_session_destroy(s->session);
  s->session = NULL;
  s->cursor.id = 0;
  msg_mongo_give(&s->use);
}
