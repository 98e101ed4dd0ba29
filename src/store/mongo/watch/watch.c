/* watch.c - the cursor thread of one queue: the messages that its change stream tells, or a
 * doorbell from a counter of the server's where there is none. Between two rounds of it, upkeep.
 * Lanes may be split off to a second watch, which has a stream of its own and does no upkeep. */
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/thread.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/membership/tend.h"
#include "store/mongo/membership/watch_interest.h"
#include "store/mongo/watch/status.h"
#include "store/mongo/watch/watch.h"
#include "store/mongo/watch/watch_arrival.h"
#include "store/mongo/watch/watch_reach.h"
#include "store/mongo/watch/watch_stream.h"
#include "store/mongo/watch/watch_upkeep.h"

/* The server counts a transaction's writes when they are made, and not again at the commit that
 * shows them. So waiters keep polling for this long after the count has changed. */
#define COMMIT_WINDOW_MS 1000
#define STATUS_POLL_MS   1000

typedef struct mongo_watch {
  msg_watch base;
  /* immutable after open */
  msg_mongo_store *store;
  msg_mongo_session *session;
  msg_settings settings;
  bool streams; /* false: polls */
  msg_mutex *mtx;
  msg_cond *bell; /* of wake, for one that polls */
  /* immutable after the split */
  unsigned reach;            /* watch_reach.h */
  struct mongo_watch *first; /* that does the upkeep: itself, or the one it was split from */
  struct mongo_watch *lanes; /* split from it, and owned; NULL none */
  /* cursor thread only */
  msg_mongo_stream stream;
  uint64_t interest; /* what the stream was opened for */
  msg_mongo_upkeep upkeep;
  bool begun;      /* the first event was given */
  msg_event *told; /* by the last round: those from told_next on are still to be given */
  size_t told_count, told_next, told_cap;
  int64_t writes;                /* polling: the server's count at the last look; -1 not known */
  bool has_no_count;             /* The server has refused that count. */
  int64_t commits_until_ms;      /* The end of the current COMMIT_WINDOW_MS, monotonic. */
  int64_t status_poll_ms;        /* When to poll for status requests next, monotonic. */
  msg_mongo_ids status_requests; /* The requests that the last such poll found. */
  /* shared */
  atomic_bool woken;
  _Atomic int64_t given_ms;   /* monotonic: what was durable before it was told and given, */
  _Atomic uint64_t given_for; /* as far as it was of this interest */
} mongo_watch;

/* The queue has more than one collection. */
static bool is_of_many(const mongo_watch *w) {
  return w->session->queue->layout->lanes;
}

/* --- events -------------------------------------------------------------------------------- */

static void clear_told(mongo_watch *w) {
  for (; w->told_next < w->told_count; w->told_next++)
    msg_message_clear(&w->told[w->told_next].message);
  w->told_next = w->told_count = 0;
}

static msg_event *add_told(mongo_watch *w) {
  if (w->told_next == w->told_count)
    w->told_next = w->told_count = 0;
  if (msg_grow(&w->told, &w->told_cap, w->told_count + 1, sizeof *w->told) != MSG_OK)
    return NULL;
  msg_event *e = &w->told[w->told_count++];
  *e = (msg_event){.kind = MSG_EVENT_CHANGED, .told_ms = w->stream.told_ms};
  msg_message_init(&e->message);
  return e;
}

/* Everybody shall look. */
static int tell_change(mongo_watch *w) {
  return add_told(w) ? MSG_OK : MSG_NOMEM;
}

/* Takes *m over. */
static int tell_message(mongo_watch *w, msg_message *m, size_t bytes) {
  msg_event *e = add_told(w);
  if (!e) {
    msg_message_clear(m);
    return MSG_NOMEM;
  }
  e->kind = MSG_EVENT_MESSAGE;
  e->message = *m;
  e->bytes = bytes;
  if (m->exclusive)
    e->turn_ms = MSG_MONGO_TURN_MS *
                 (int64_t)msg_mongo_rivals_before(&w->upkeep.rivals, msg_process_self(), &m->id);
  return MSG_OK;
}

/* The next one, which is there. */
static void give_told(mongo_watch *w, msg_event *out) {
  *out = w->told[w->told_next++];
  out->more = w->told_next < w->told_count;
}

/* --- following a stream -------------------------------------------------------------------- */

/* A message, if somebody here may want it. One that is taken already by somebody, or hidden, is
 * none that came. */
static int tell_insert(mongo_watch *w, const bson_t *doc) {
  msg_message m;
  int rc = msg_mongo_message(doc, msg_mongo_now_ms(w->store), false, &m, NULL);
  if (rc != MSG_OK)
    return rc == MSG_CORRUPT ? MSG_OK : tell_change(w);
  bool plain = strcmp(m.processed_by, "[]") == 0, blocked = m.state == MSG_STATE_BLOCKED;
  msg_free(m.processed_by);
  m.processed_by = NULL;
  if (plain && m.state == MSG_STATE_READY && w->store->replicated)
    return tell_message(w, &m, msg_mongo_document_bytes(doc));
  msg_message_clear(&m);
  return blocked ? MSG_OK : tell_change(w);
}

/* Where it is, noted for who gets it. False: it is none of the queue's. */
static bool note_place(mongo_watch *w, const char *collection, const msg_mongo_arrival *a) {
  if (!is_of_many(w))
    return true;
  msg_mongo_place *p = collection ? msg_mongo_place_named(w->session, collection) : NULL;
  if (!p || (p->kind == MSG_MONGO_TOPIC && !(a->topic && msg_mongo_place_is_of(p, a->topic))))
    return false;
  if (p->kind == MSG_MONGO_TOPIC)
    msg_mongo_place_note(w->store, p, a->topic);
  msg_mongo_session at = msg_mongo_session_at(w->session, p);
  if (a->has_id)
    msg_mongo_met(&at, &a->id);
  return true;
}

static int take_insert(mongo_watch *w, const char *collection, const bson_t *doc) {
  msg_mongo_arrival a;
  bson_iter_t it;
  if (!bson_iter_init(&it, doc))
    return MSG_OK;
  msg_mongo_arrival_read(&it, &a);
  if (!note_place(w, collection, &a))
    return MSG_OK;
  if (a.until_ms != 0)
    msg_mongo_note_due(w->store, w->session->queue, a.until_ms);
  if (a.has_id && !a.answer && a.topic && strcmp(a.topic, MSG_MONGO_STATUS_TOPIC) == 0)
    msg_mongo_status_answer(w->session, &w->settings, &a.id, NULL);
  bool wanted = a.until_ms == 0 && msg_mongo_arrival_concerns(w->session, &a);
  return wanted ? tell_insert(w, doc) : MSG_OK;
}

/* Somebody gave something back, at once or after a delay. */
static int take_update(mongo_watch *w) {
  msg_mongo_ask_due(w->store, w->session->queue);
  return tell_change(w);
}

/* PoppyDB sends no "lock_released" to the stream of a database, but there the removal is seen. */
static int take_delete(mongo_watch *w, const char *collection) {
  const msg_mongo_queue *q = w->session->queue;
  bool unlocked = collection && msg_mongo_is_of_locks(q->name, &q->names, collection);
  return unlocked ? tell_change(w) : MSG_OK;
}

/* Somebody dropped or renamed it. */
static void forget(mongo_watch *w, const char *collection) {
  msg_mongo_place *p = msg_mongo_place_named(w->session, collection);
  if (!p)
    return;
  msg_mongo_session at = msg_mongo_session_at(w->session, p);
  msg_mongo_forget_indexes(&at);
  if (p->kind == MSG_MONGO_LANES)
    msg_mongo_upkeep_lanes(&w->first->upkeep);
}

/* Errors: MSG_CORRUPT what ends a stream. */
static int take_event(mongo_watch *w, bson_iter_t *event, msg_err *err) {
  const char *type = "", *collection = NULL;
  bson_iter_t ns;
  bson_t doc;
  bool has_doc = false;
  while (bson_iter_next(event)) {
    const char *key = bson_iter_key(event);
    if (strcmp(key, "operationType") == 0 && BSON_ITER_HOLDS_UTF8(event)) {
      type = bson_iter_utf8(event, NULL);
    } else if (strcmp(key, "ns") == 0 && BSON_ITER_HOLDS_DOCUMENT(event) &&
               bson_iter_recurse(event, &ns) && bson_iter_find(&ns, "coll") &&
               BSON_ITER_HOLDS_UTF8(&ns)) {
      collection = bson_iter_utf8(&ns, NULL);
    } else if (strcmp(key, "fullDocument") == 0 && BSON_ITER_HOLDS_DOCUMENT(event)) {
      uint32_t len;
      const uint8_t *data;
      bson_iter_document(event, &len, &data);
      has_doc = bson_init_static(&doc, data, len);
    }
  }
  int rc = MSG_OK;
  if (strcmp(type, "insert") == 0)
    rc = has_doc ? take_insert(w, collection, &doc) : MSG_OK;
  else if (strcmp(type, "update") == 0 || strcmp(type, "replace") == 0)
    rc = take_update(w);
  else if (strcmp(type, "lock_released") == 0) /* PoppyDB: a Java node is done */
    rc = tell_change(w);
  else if (strcmp(type, "delete") == 0)
    rc = take_delete(w, collection);
  else if (is_of_many(w) && collection) { /* one of many: the stream goes on */
    forget(w, collection);
    rc = tell_change(w);
  } else {
    forget(w, w->session->names.messages);
    return msg_err_set(err, MSG_CORRUPT, "watch '%s': its stream ends with '%s' (MongoDB at %s)",
                       w->session->queue->name, type, w->store->hosts);
  }
  return rc == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

static int open_stream(mongo_watch *w, msg_err *err) {
  const msg_mongo_queue *q = w->session->queue;
  bool whole = !q->main || w->reach & MSG_MONGO_REACH_LANES; /* a stream of the database */
  const unsigned reach = w->reach | (w->store->poppydb ? MSG_MONGO_REACH_LOCKS : 0u);
  msg_auto_bson *match = msg_mongo_join("$and", msg_mongo_interest_match(w->session, &w->interest),
                                        whole ? msg_mongo_reach(w->session, reach) : NULL);
  msg_auto_bson *project = msg_mongo_wanted_fields();
  return msg_mongo_stream_open(w->store, whole ? q->names.participants : q->main->at.messages,
                               q->names.locks, whole, match, project, &w->stream, err);
}

static bool is_too_narrow(const mongo_watch *w) {
  return w->interest != msg_mongo_interest_version(w->store);
}

/* Somebody here wants more than the stream tells: another one. What came meanwhile is not heard. */
static int follow_anew(mongo_watch *w, msg_err *err) {
  msg_mongo_stream_close(&w->stream);
  int rc = open_stream(w, err);
  if (w->reach & MSG_MONGO_REACH_LANES)
    msg_mongo_upkeep_lanes(&w->first->upkeep);
  return rc == MSG_OK ? tell_change(w) : rc;
}

static int follow(mongo_watch *w, int64_t wait_ms, msg_err *err) {
  bson_t reply;
  bson_iter_t events, event;
  if (is_too_narrow(w))
    return follow_anew(w, err);
  atomic_store(&w->given_ms, w->stream.telling_ms);
  atomic_store(&w->given_for, w->interest);
  int rc = msg_mongo_stream_next(&w->stream, wait_ms, &reply, &events, err);
  atomic_store(&w->given_ms, 0); /* nobody listens until the next */
  clear_told(w);
  while (rc == MSG_OK && bson_iter_next(&events))
    if (BSON_ITER_HOLDS_DOCUMENT(&events) && bson_iter_recurse(&events, &event))
      rc = take_event(w, &event, err);
  bson_destroy(&reply);
  if (rc != MSG_OK && is_too_narrow(w)) /* for that its cursor was ended */
    return follow_anew(w, err);
  return rc == MSG_TIMEOUT ? MSG_OK : rc;
}

/* --- polling ------------------------------------------------------------------------------- */

/* How often the collection was written to since its server started; 0: there is none yet. */
static int count_writes(mongo_watch *w, int64_t *out, msg_err *err) {
  msg_mongo_use u;
  const bson_t *doc;
  int rc = msg_mongo_take(w->store, "watch", &u, err);
  if (rc != MSG_OK)
    return rc;
  if (is_of_many(w) || w->store->poppydb || w->has_no_count) {
    msg_mongo_give(&u);
    return msg_err_set(err, MSG_UNSUPPORTED, "watch: there is no count");
  }
  msg_auto_bson *pipeline = MSG_BSON([{"$collStats": {"latencyStats": {}}}]);
  mongoc_cursor_t *cursor = msg_mongo_cursor(&u, w->session->names.messages, pipeline, NULL);
  *out = 0;
  while ((rc = msg_mongo_next(&u, cursor, "watch", &doc, err)) == MSG_OK)
    *out += msg_mongo_get_int(doc, "latencyStats.writes.ops", 0); /* Each shard gives one row. */
  mongoc_cursor_destroy(cursor);
  msg_mongo_give(&u);
  if (rc == MSG_BACKEND && err && err->native == 26) /* NamespaceNotFound */
    return MSG_OK;
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static void nap(mongo_watch *w, int64_t ms) {
  int64_t until_ms = msg_clock_mono_ms() + ms;
  msg_mutex_lock(w->mtx);
  while (!atomic_load(&w->woken) && msg_cond_wait_until(w->bell, w->mtx, until_ms))
    ;
  msg_mutex_unlock(w->mtx);
}

/* Who may not ask for the count has everybody look after each pause. */
static int look_at_count(mongo_watch *w, int64_t wait_ms, msg_err *err) {
  int64_t writes = -1;
  msg_err own = MSG_ERR_INIT;
  nap(w, wait_ms < w->settings.poll_pause_ms ? wait_ms : w->settings.poll_pause_ms);
  int rc = count_writes(w, &writes, &own);
  if (rc != MSG_UNAVAILABLE && !atomic_load(&w->woken) &&
      msg_clock_mono_ms() >= w->status_poll_ms) {
    msg_mongo_status_poll(w->session, &w->settings, &w->status_requests);
    w->status_poll_ms = msg_clock_mono_ms() + STATUS_POLL_MS;
  }
  clear_told(w);
  w->has_no_count = rc == MSG_AUTH || rc == MSG_UNSUPPORTED;
  if (w->has_no_count)
    return tell_change(w);
  bool changed = writes != w->writes;
  w->writes = writes;
  if (changed && w->store->replicated)
    w->commits_until_ms = msg_clock_mono_ms() + COMMIT_WINDOW_MS;
  if (rc == MSG_OK)
    return changed || msg_clock_mono_ms() < w->commits_until_ms ? tell_change(w) : MSG_OK;
  return msg_err_copy(err, rc == MSG_UNAVAILABLE ? MSG_IO : rc, &own);
}

static int say_polling(mongo_watch *w) {
  atomic_store(&w->store->streams, false);
  char text[MSG_MONGO_WARNING_MAX];
  snprintf(text, sizeof text, "queue '%s' is polled every %lld ms: %s", w->session->queue->name,
           (long long)w->settings.poll_pause_ms,
           w->store->sharded ? "an idle shard would delay a change stream by seconds"
           : w->store->replicated || w->store->poppydb
               ? "use_change_stream is off"
               : "a standalone server has no change streams");
  msg_mongo_warn(w->store, MSG_MONGO_WARN_POLLING, text);
  return MSG_OK;
}

static const struct msg_watch_ops WATCH_OPS = {
    .watch_split = msg_mongo_watch_split,
    .watch_next = msg_mongo_watch_next,
    .watch_wake = msg_mongo_watch_wake,
    .watch_info = msg_mongo_watch_info,
    .watch_close = msg_mongo_watch_close,
};

/* --- the verbs ----------------------------------------------------------------------------- */

/* One that follows nothing yet. *out is to be closed also on failure, unless it is NULL. */
static int watch_new(msg_store *store, const msg_settings *settings, mongo_watch **out,
                     msg_err *err) {
  msg_session *session = NULL;
  mongo_watch *w = *out = msg_zalloc(sizeof *w);
  if (!w)
    return msg_err_nomem(err);
  w->base.ops = &WATCH_OPS;
  w->store = (msg_mongo_store *)store;
  w->first = w;
  w->writes = -1;
  w->streams = (w->store->replicated || w->store->poppydb) && !w->store->sharded &&
               settings->use_change_stream;
  msg_settings_init(&w->settings);
  w->mtx = msg_mutex_new();
  w->bell = msg_cond_new();
  if (!w->mtx || !w->bell || msg_settings_copy(&w->settings, settings) != MSG_OK)
    return msg_err_nomem(err);
  int rc =
      store->ops->session_open(store, NULL, msg_settings_queue(settings), settings, &session, err);
  w->session = (msg_mongo_session *)session;
  return rc;
}

static int begin(mongo_watch *w, msg_err *err) {
  w->reach = MSG_MONGO_REACH_MAIN | (is_of_many(w) ? MSG_MONGO_REACH_LANES : 0u);
  msg_mongo_upkeep_begin(&w->upkeep, w->session, &w->settings, &w->woken);
  if (!w->streams)
    return say_polling(w);
  atomic_store(&w->store->streams, true);
  int rc = open_stream(w, err);
  w->streams = rc == MSG_OK;
  return rc == MSG_UNSUPPORTED ? say_polling(w) : rc;
}

int msg_mongo_watch_open(msg_store *store, const msg_settings *settings, msg_watch **out,
                         msg_err *err) {
  mongo_watch *w;
  int rc = watch_new(store, settings, &w, err);
  if (rc == MSG_OK)
    rc = begin(w, err);
  if (rc == MSG_OK)
    *out = &w->base;
  else if (w)
    msg_mongo_watch_close(&w->base);
  return rc;
}

/* On PoppyDB a stream only wakes the waiters, so a flood of events cannot delay an answer. */
int msg_mongo_watch_split(msg_watch *base, msg_watch **lanes, msg_err *err) {
  mongo_watch *w = (mongo_watch *)base;
  *lanes = NULL;
  if (!is_of_many(w) || !w->streams || w->store->poppydb)
    return MSG_OK;
  int rc = watch_new(&w->store->base, &w->settings, &w->lanes, err);
  if (rc != MSG_OK)
    return rc;
  w->reach = MSG_MONGO_REACH_MAIN;
  w->lanes->reach = MSG_MONGO_REACH_LANES;
  w->lanes->first = w;
  *lanes = &w->lanes->base;
  msg_mongo_stream_close(&w->stream);
  rc = open_stream(w, err);
  return rc == MSG_OK ? open_stream(w->lanes, err) : rc;
}

static int stopped(const mongo_watch *w, msg_err *err) {
  return msg_err_set(err, MSG_SHUTDOWN, "watch '%s': stopped", w->session->queue->name);
}

/* Until there is something to tell. */
static int wait_for_events(mongo_watch *w, int64_t deadline_mono_ms, msg_err *err) {
  bool tends = w->first == w;
  int rc = MSG_OK;
  while (rc == MSG_OK && w->told_next == w->told_count) {
    if (atomic_load(&w->woken))
      return stopped(w, err);
    if (tends && msg_mongo_upkeep_tend(&w->upkeep, w->streams))
      return tell_change(w) == MSG_OK ? MSG_OK : msg_err_nomem(err);
    const int64_t left_ms = deadline_mono_ms - msg_clock_mono_ms();
    if (left_ms <= 0)
      return msg_err_set(err, MSG_TIMEOUT, "watch '%s': nothing came", w->session->queue->name);
    int64_t wait_ms = tends ? msg_mongo_upkeep_pause_ms(&w->upkeep, deadline_mono_ms)
                            : BSON_MIN(left_ms, MSG_MONGO_ROUND_MS);
    rc = w->streams ? follow(w, wait_ms, err) : look_at_count(w, wait_ms, err);
    if (rc != MSG_OK && atomic_load(&w->woken)) /* which ended it */
      return stopped(w, err);
  }
  return rc;
}

/* Once the stream is open, whoever waits looks: what came before is not heard. */
int msg_mongo_watch_next(msg_watch *base, int64_t deadline_mono_ms, msg_event *out, msg_err *err) {
  mongo_watch *w = (mongo_watch *)base;
  if (atomic_load(&w->woken))
    return stopped(w, err);
  if (!w->begun && tell_change(w) != MSG_OK)
    return msg_err_nomem(err);
  w->begun = true;
  int rc = wait_for_events(w, deadline_mono_ms, err);
  if (rc == MSG_OK)
    give_told(w, out);
  return rc;
}

void msg_mongo_watch_wake(msg_watch *base) {
  mongo_watch *w = (mongo_watch *)base;
  atomic_store(&w->woken, true);
  msg_mutex_lock(w->mtx);
  msg_cond_broadcast(w->bell);
  msg_mutex_unlock(w->mtx);
  if (w->lanes)
    msg_mongo_watch_wake(&w->lanes->base);
  if (w->streams)
    msg_mongo_interest_end(w->store, &w->stream.cursor, atomic_load(&w->stream.replied_ms));
}

/* Of two streams the one that is behind counts. */
static void add_info(const mongo_watch *lanes, msg_watch_info *out) {
  msg_watch_info its;
  msg_mongo_watch_info(&lanes->base, &its);
  if (its.told_ms < out->told_ms)
    out->told_ms = its.told_ms;
  if (its.token_age_ms > out->token_age_ms)
    out->token_age_ms = its.token_age_ms;
}

void msg_mongo_watch_info(const msg_watch *base, msg_watch_info *out) {
  const mongo_watch *w = (const mongo_watch *)base;
  /* This must be read before given_ms. */
  bool all = atomic_load(&w->given_for) == msg_mongo_interest_version(w->store);
  int64_t token_ms = w->streams ? atomic_load(&w->stream.token_ms) : 0;
  *out = (msg_watch_info){.what = w->session->queue->layout->lanes ? w->store->db
                                                                   : w->session->names.messages,
                          .how = w->streams ? "change stream" : "poll",
                          .token_age_ms = token_ms ? msg_clock_mono_ms() - token_ms : -1,
                          .told_ms = all ? atomic_load(&w->given_ms) : 0};
  if (w->lanes)
    add_info(w->lanes, out);
}

void msg_mongo_watch_close(msg_watch *base) {
  mongo_watch *w = (mongo_watch *)base;
  if (w->lanes)
    msg_mongo_watch_close(&w->lanes->base);
  msg_mongo_stream_close(&w->stream);
  clear_told(w);
  msg_free(w->told);
  msg_mongo_ids_clear(&w->status_requests);
  msg_mongo_upkeep_finish(&w->upkeep);
  msg_mongo_upkeep_clear(&w->upkeep);
  if (w->session)
    w->session->base.ops->session_close(&w->session->base);
  msg_settings_clear(&w->settings);
  msg_cond_free(w->bell);
  msg_mutex_free(w->mtx);
  msg_free(w);
}
