#include "store/mongo/lifecycle/baton.h"

#include "base/clock.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/run.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/lease.h"

#define BATCH_MIN    32 /* messages: with fewer it costs more than it saves */
#define HELD_MS      2000
#define WAIT_MS      1000
#define WAIT_SHARE   4 /* a wait takes at most one part in so many of the call's time */
#define PAUSE_MIN_MS 2
#define PAUSE_MAX_MS 16
#define CONTESTED_MS 30000

static bson_t *new_filter(const msg_mongo_baton *b) {
  return BCON_NEW("_id", "{", "in", BCON_UTF8(b->s->names.messages), "what", BCON_UTF8(b->what),
                  "topics", BCON_UTF8(b->topics), "}");
}

/* While another has it nothing matches, and the upsert meets its _id. */
static int try_to_take(msg_mongo_baton *b, msg_mongo_use *u, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  int64_t now_ms = msg_mongo_now_ms(b->s->store);
  bson_t *filter = new_filter(b);
  BCON_APPEND(filter, "until", "{", "$lte", BCON_DATE_TIME(now_ms), "}");
  bson_t *change = BCON_NEW("$set", "{", "holder", BCON_UTF8(b->holder), "until",
                            BCON_DATE_TIME(now_ms + HELD_MS), "}");
  int rc = msg_mongo_upsert_soon(u, b->s->queue->names.leases, b->what, filter, change, &own);
  bson_destroy(change);
  bson_destroy(filter);
  b->held = rc == MSG_OK;
  if (rc == MSG_OK || rc == MSG_EXISTS)
    return MSG_OK;
  if (err)
    *err = own;
  return rc;
}

int msg_mongo_baton_take(msg_mongo_baton *b, msg_mongo_use *u, bool waits, msg_err *err) {
  int64_t now_ms = msg_clock_mono_ms(), pause_ms = PAUSE_MIN_MS;
  int64_t share_ms = u->bounded ? (u->until_ms - now_ms) / WAIT_SHARE : WAIT_MS;
  int64_t end_ms = now_ms + (share_ms < WAIT_MS ? share_ms : WAIT_MS);
  msg_oid holder = msg_oid_new();
  msg_oid_hex(&holder, b->holder);
  for (;;) {
    int rc = try_to_take(b, u, err);
    if (rc != MSG_OK || b->held || !waits || msg_clock_mono_ms() >= end_ms)
      return rc;
    msg_clock_sleep_ms(pause_ms);
    if (pause_ms < PAUSE_MAX_MS)
      pause_ms *= 2;
  }
}

void msg_mongo_baton_give(msg_mongo_baton *b, msg_mongo_use *u) {
  if (!b->held)
    return;
  bson_t *filter = new_filter(b);
  BSON_APPEND_UTF8(filter, "holder", b->holder);
  msg_mongo_delete_soon(u, b->s->queue->names.leases, b->what, filter, NULL);
  bson_destroy(filter);
  b->held = false;
}

/* On a plain server each message is written by itself. */
bool msg_mongo_baton_fits(const msg_mongo_session *s, size_t n) {
  return n >= BATCH_MIN && !s->store->plain;
}

/* The lease that breaks by the first loss says nothing of the next ones, which have a baton. */
void msg_mongo_note_contested(const msg_mongo_session *s) {
  int64_t now_ms = msg_clock_mono_ms();
  msg_mutex_lock(s->store->mtx);
  msg_mongo_leases_excuse_locked(s->place, now_ms >= s->place->contested_until_ms);
  s->place->contested_until_ms = now_ms + CONTESTED_MS;
  msg_mutex_unlock(s->store->mtx);
}

bool msg_mongo_is_contested(const msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  bool is = msg_clock_mono_ms() < s->place->contested_until_ms;
  msg_mutex_unlock(s->store->mtx);
  return is;
}
