/* feed.c - reports the events of one change stream, which covers a queue's messages and locks. */
#include "store/mongo/watch/feed.h"

#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/watch/watch_reach.h"
#include "store/mongo/watch/watch_stream.h"

typedef struct mongo_feed {
  msg_feed base;
  bson_t *match;
  bson_t *token;           /* Unless this is NULL, the stream can be resumed here. */
  msg_mongo_stream stream; /* It is open if it has a session. */
} mongo_feed;

/* One event of the stream. */
typedef struct event {
  msg_feed_sink *sink;
  msg_feed_change change; /* This has the members that all changes of the event share. */
  bson_t doc;             /* This is the fullDocument, or empty. */
} event;

static void report(const event *e, enum msg_feed_kind kind, const char *actor) {
  msg_feed_change change = e->change;
  change.kind = kind;
  change.actor = actor;
  e->sink->report(e->sink, &change);
}

static bool find(const bson_t *doc, const char *path, bson_iter_t *out) {
  bson_iter_t it;
  return bson_iter_init(&it, doc) && bson_iter_find_descendant(&it, path, out);
}

/* *out borrows from `doc`, and is empty if there is no document at the path. */
static void get_document(const bson_t *doc, const char *path, bson_t *out) {
  bson_iter_t it;
  const uint8_t *data = NULL;
  uint32_t size = 0;
  if (find(doc, path, &it) && BSON_ITER_HOLDS_DOCUMENT(&it))
    bson_iter_document(&it, &size, &data);
  if (!data || !bson_init_static(out, data, size))
    bson_init(out);
}

static bool is(const char *text, const char *wanted) {
  return text && strcmp(text, wanted) == 0;
}

/* --- the fields of a job ------------------------------------------------------------------- */

/* An update names a changed field either by its whole path, or within its parent. */
static bool find_changed(const bson_t *fields, const char *path, bson_iter_t *out) {
  return bson_iter_init_find(out, fields, path) || find(fields, path, out);
}

static const char *text_at(const bson_iter_t *it) {
  return BSON_ITER_HOLDS_UTF8(it) ? bson_iter_utf8(it, NULL) : NULL;
}

/* Returns the last name that the fields put into processed_by. It is "" if they empty that list,
 * and NULL if they leave it alone. */
static const char *last_mark(const bson_t *fields) {
  const char *mark = NULL;
  bson_iter_t it, names;
  for (bool ok = bson_iter_init(&it, fields); ok && bson_iter_next(&it);) {
    if (strncmp(bson_iter_key(&it), "processed_by.", strlen("processed_by.")) == 0) {
      mark = text_at(&it);
    } else if (is(bson_iter_key(&it), "processed_by")) {
      mark = "";
      if (BSON_ITER_HOLDS_ARRAY(&it) && bson_iter_recurse(&it, &names))
        while (bson_iter_next(&names))
          mark = text_at(&names);
    }
  }
  return mark;
}

/* `drops_state` says that the job has no sq.state unless the fields have one. An insert ends no
 * claim, although the engine may know of a later one from its list of the existing jobs. */
static void report_state(event *e, const bson_t *fields, bool drops_state, const char *mark) {
  bson_iter_t it;
  const char *state = find_changed(fields, "sq.state", &it) ? text_at(&it) : NULL;
  if (is(state, "done") || is(state, "dead")) {
    report(e, is(state, "done") ? MSG_FEED_DONE : MSG_FEED_DEAD, NULL);
    return;
  }
  if ((state ? is(state, "claimed") : !drops_state) && find_changed(fields, "sq.since", &it) &&
      BSON_ITER_HOLDS_DATE_TIME(&it)) {
    e->change.at_ms = e->change.since_ms = bson_iter_date_time(&it);
    if (find_changed(fields, "sq.attempts", &it))
      e->change.attempts = (int32_t)bson_iter_as_int64(&it);
    report(e, MSG_FEED_CLAIMED, find_changed(fields, "sq.owner", &it) ? text_at(&it) : mark);
    return;
  }
  if (e->change.message == NULL && (state || drops_state))
    report(e, MSG_FEED_WAITING, NULL);
  if (mark && mark[0] && mark[0] != '~')
    report(e, MSG_FEED_MARKED, mark);
  else if (mark && e->change.message == NULL)
    report(e, MSG_FEED_UNMARKED, NULL);
}

static bool removes_state(const bson_t *raw) {
  bson_iter_t names;
  if (!msg_mongo_get_array(raw, "updateDescription.removedFields", &names))
    return false;
  while (bson_iter_next(&names))
    if (is(text_at(&names), "sq") || is(text_at(&names), "sq.state"))
      return true;
  return false;
}

/* The server reports an update by a pipeline as a replacement if that is shorter. */
static void report_update(event *e, const bson_t *raw, bool is_replacement) {
  bson_t fields;
  get_document(raw, is_replacement ? "fullDocument" : "updateDescription.updatedFields", &fields);
  const char *topic = msg_mongo_get_text(&fields, "topic");
  if (topic)
    e->sink->report(e->sink, &(msg_feed_change){MSG_FEED_TOPIC, e->change.id, .topic = topic});
  report_state(e, &fields, is_replacement || bson_has_field(&fields, "sq") || removes_state(raw),
               last_mark(&fields));
}

static int report_insert(event *e, msg_err *err) {
  msg_message m;
  const int rc = msg_mongo_message(&e->doc, 0, true, &m, err);
  if (rc != MSG_OK)
    return rc == MSG_CORRUPT ? MSG_OK : rc;
  e->change.message = &m;
  report(e, MSG_FEED_STORED, NULL);
  msg_message_clear(&m);
  report_state(e, &e->doc, true, last_mark(&e->doc));
  return MSG_OK;
}

/* --- events -------------------------------------------------------------------------------- */

/* A server before 6.0 gives the time only in seconds, so a recent event gets the present time. */
static int64_t time_of(const msg_mongo_session *s, const bson_t *raw) {
  bson_iter_t it;
  uint32_t seconds = UINT32_MAX, number;
  if (find(raw, "clusterTime", &it) && BSON_ITER_HOLDS_TIMESTAMP(&it))
    bson_iter_timestamp(&it, &seconds, &number);
  return msg_mongo_get_int(raw, "wallTime",
                           BSON_MIN(seconds * INT64_C(1000) + 999, msg_mongo_now_ms(s->store)));
}

static int report_event(const msg_mongo_session *s, const bson_t *raw, msg_feed_sink *sink,
                        msg_err *err) {
  const char *type = msg_mongo_get_text(raw, "operationType");
  const char *collection = msg_mongo_get_text(raw, "ns.coll");
  if (!collection)
    return MSG_OK;
  event e = {.sink = sink, .change.at_ms = time_of(s, raw)};
  e.change.place = (int64_t)(msg_hash_text(MSG_HASH_INIT, collection) >> 1 | 1);
  bson_t key;
  get_document(raw, "documentKey", &key);
  get_document(raw, "fullDocument", &e.doc);
  msg_mongo_get_oid(&key, "_id", &e.change.id);
  const bool has_id = !msg_oid_is_zero(&e.change.id); /* The keeper of a lane is no message. */
  if (msg_mongo_is_of_locks(s->queue->name, &s->queue->names, collection)) {
    if (has_id && (is(type, "insert") || is(type, "delete")))
      report(&e, is(type, "insert") ? MSG_FEED_LOCKED : MSG_FEED_UNLOCKED,
             msg_mongo_get_text(&e.doc, "lock_id"));
    return MSG_OK;
  }
  /* The name of another queue's collection can look like that of a topic. */
  const msg_mongo_place *place = msg_mongo_place_named(s, collection);
  const char *topic = msg_mongo_get_text(&e.doc, "topic");
  topic = topic ? topic : msg_mongo_get_text(&e.doc, "name");
  if (!place || (place->kind == MSG_MONGO_TOPIC && topic && !msg_mongo_place_is_of(place, topic)))
    return MSG_OK;
  if (msg_mongo_get_int(&e.doc, "exclusive", 0) &&
      !msg_mongo_get_oid(&e.doc, "in_answer_to", &(msg_oid){0}))
    e.change.topic = topic;
  /* Lanes are dropped all the time, but only when they are empty. */
  if ((is(type, "drop") || is(type, "rename")) && place->kind != MSG_MONGO_LANES) {
    e.change.text = "a collection was dropped or renamed with its messages";
    report(&e, MSG_FEED_GAP, NULL);
  } else if (has_id && is(type, "insert")) {
    return report_insert(&e, err);
  } else if (has_id && is(type, "delete")) {
    report(&e, MSG_FEED_DELETED, NULL);
  } else if (has_id) {
    report_update(&e, raw, is(type, "replace"));
  }
  return MSG_OK;
}

/* --- the stream ---------------------------------------------------------------------------- */

/* The lookup gives the topic of a job that the engine does not remember. */
static int open_stream(const msg_mongo_session *s, mongo_feed *f, msg_err *err) {
  msg_auto_bson *options =
      MSG_BSON({"fullDocument": "updateLookup", If(f->token) "resumeAfter": Doc(f->token)});
  msg_auto_bson *project = MSG_BSON({
    "operationType": 1, "ns": 1, "documentKey": 1, "clusterTime": 1, "wallTime": 1,
    "updateDescription": 1,
    "fullDocument": {"$cond": [
      {"$eq": ["$operationType", "update"]},
      {"topic": "$fullDocument.topic", "name": "$fullDocument.name",
       "exclusive": "$fullDocument.exclusive", "in_answer_to": "$fullDocument.in_answer_to"},
      "$fullDocument"]}});
  /* The stream starts at the time that a query of this collection returns. On a sharded cluster,
   * that query must reach every shard with messages, or the stream would show earlier writes. */
  const char *probed = s->queue->main ? s->queue->names.messages : s->queue->names.participants;
  return msg_mongo_stream_open_with(s->store, probed, options, f->match, project, &f->stream, err);
}

/* PoppyDB sends no postBatchResumeToken, so its stream is never resumed. */
static int read_reply(const msg_mongo_session *s, mongo_feed *f, int64_t wait_ms,
                      msg_feed_sink *sink, msg_err *err) {
  int rc = f->stream.session ? MSG_OK : open_stream(s, f, err);
  if (rc != MSG_OK)
    return rc;
  bson_t reply, raw, token;
  bson_iter_t events;
  const int64_t asked_ms = msg_clock_mono_ms();
  rc = msg_mongo_stream_next(&f->stream, BSON_MAX(wait_ms, 1), &reply, &events, err);
  sink->is_behind = rc == MSG_OK && f->stream.telling_ms < asked_ms;
  while (rc == MSG_OK && bson_iter_next(&events)) {
    const uint8_t *data = NULL;
    uint32_t size = 0;
    bson_iter_document(&events, &size, &data);
    if (data && bson_init_static(&raw, data, size))
      rc = report_event(s, &raw, sink, err);
  }
  if (rc == MSG_TIMEOUT)
    rc = MSG_OK;
  get_document(&reply, "cursor.postBatchResumeToken", &token);
  if (rc == MSG_OK && !bson_empty(&token)) {
    bson_destroy(f->token);
    f->token = bson_copy(&token);
  }
  bson_destroy(&reply);
  if (rc != MSG_OK)
    msg_mongo_stream_close(&f->stream);
  return rc;
}

/* A stream reports an outage as MSG_IO. */
static int as_outage(int rc, msg_err *err) {
  if (rc == MSG_IO && err)
    err->rc = MSG_UNAVAILABLE;
  return rc == MSG_IO ? MSG_UNAVAILABLE : rc;
}

int msg_mongo_feed_read(msg_session *session, msg_feed *feed, int64_t wait_ms, msg_feed_sink *sink,
                        msg_err *err) {
  const msg_mongo_session *s = (const msg_mongo_session *)session;
  mongo_feed *f = (mongo_feed *)feed;
  int rc = f->stream.session ? read_reply(s, f, wait_ms, sink, err) : MSG_IO;
  if (rc != MSG_OK && rc != MSG_NOMEM && f->token) {
    rc = read_reply(s, f, wait_ms, sink, err);
    if (rc == MSG_IO || rc == MSG_AUTH)
      return as_outage(rc, err);
  }
  if (rc != MSG_OK)
    sink->report(
        sink, &(msg_feed_change){MSG_FEED_LOST, .text = "the change stream could not be resumed"});
  return MSG_OK;
}

/* --- life ---------------------------------------------------------------------------------- */

static void feed_close(msg_feed *feed) {
  mongo_feed *f = (mongo_feed *)feed;
  msg_mongo_stream_close(&f->stream);
  bson_destroy(f->match);
  bson_destroy(f->token);
  msg_free(f);
}

/* The server leaves out the inserts of other topics, and the receipts of broadcasts. */
static bson_t *new_match(const msg_mongo_session *s, const msg_texts *cover) {
  msg_auto_bson *topics = bson_new();
  msg_mongo_append_cover(topics, "fullDocument.topic", cover, true);
  const unsigned lanes = s->queue->layout->lanes ? MSG_MONGO_REACH_LANES : 0;
  return MSG_BSON({"$and": [
    Take(msg_mongo_reach(s, MSG_MONGO_REACH_MAIN | MSG_MONGO_REACH_LOCKS | lanes)),
    {"$or": [{"operationType": {"$ne": "insert"}}, Doc(topics)]},
    {"$or": [{"operationType": {"$ne": "update"}}, {"fullDocument.exclusive": {"$ne": false}}]}]});
}

int msg_mongo_feed_open(msg_session *session, const msg_settings *settings,
                        const msg_pattern *pattern, msg_feed **out, msg_err *err) {
  const msg_mongo_session *s = (const msg_mongo_session *)session;
  (void)settings;
  if (!s->store->replicated && !s->store->poppydb)
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "msg_watch needs change streams, which a standalone server lacks: run it as "
                       "a replica set (MongoDB at %s)",
                       s->store->hosts);
  mongo_feed *f = msg_zalloc(sizeof *f);
  if (!f)
    return msg_err_nomem(err);
  f->base.close = feed_close;
  msg_texts cover = {0};
  int rc = msg_pattern_cover(pattern, &cover) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  if (rc == MSG_OK) {
    f->match = new_match(s, &cover);
    rc = open_stream(s, f, err);
  }
  msg_texts_clear(&cover);
  if (rc == MSG_OK)
    *out = &f->base;
  else
    feed_close(&f->base);
  return as_outage(rc, err);
}
