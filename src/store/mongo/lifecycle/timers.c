#include "store/mongo/lifecycle/timers.h"

#include "base/clock.h"
#include "store/mongo/client/clock.h"

void msg_mongo_note_due(msg_mongo_store *store, msg_mongo_queue *queue, int64_t at_ms) {
  msg_mutex_lock(store->mtx);
  if (!queue->timer.set || at_ms < queue->timer.at_ms)
    queue->timer.at_ms = at_ms;
  queue->timer.set = true;
  msg_mutex_unlock(store->mtx);
}

int64_t msg_mongo_take_due(msg_mongo_store *store, msg_mongo_queue *queue) {
  msg_mutex_lock(store->mtx);
  int64_t at_ms = queue->timer.set ? queue->timer.at_ms : MSG_NEVER;
  queue->timer.set = false;
  msg_mutex_unlock(store->mtx);
  return at_ms;
}

void msg_mongo_ask_due(msg_mongo_store *store, msg_mongo_queue *queue) {
  msg_mutex_lock(store->mtx);
  queue->timer.asked = true;
  msg_mutex_unlock(store->mtx);
}

bool msg_mongo_take_asked(msg_mongo_store *store, msg_mongo_queue *queue) {
  msg_mutex_lock(store->mtx);
  bool asked = queue->timer.asked;
  queue->timer.asked = false;
  msg_mutex_unlock(store->mtx);
  return asked;
}

static void note_after(msg_mongo_session *s, int64_t duration_ms) {
  msg_mongo_note_due(s->store, s->queue, msg_clock_add(msg_mongo_now_ms(s->store), duration_ms));
}

static void note_local_time(msg_mongo_session *s, int64_t at_ms) {
  msg_mongo_note_due(s->store, s->queue, at_ms + msg_mongo_clock_offset_ms(s->store));
}

void msg_mongo_note_puts_due(msg_mongo_session *s, const msg_put *items, size_t n) {
  for (size_t i = 0; i < n; i++) {
    const msg_message *m = items[i].message;
    if (m->deliver_at_ms > m->timestamp_ms)
      note_local_time(s, m->deliver_at_ms);
    if (m->state == MSG_STATE_CLAIMED)
      note_local_time(s, m->until_ms);
    /* When the head of a FIFO group expires, the next message becomes ready. */
    if (m->group && m->exclusive && m->delete_at_ms != MSG_NEVER)
      note_local_time(s, m->delete_at_ms);
  }
}

void msg_mongo_note_settle_due(msg_mongo_session *s, const msg_settle *how) {
  if (how->verb == MSG_SETTLE_RELEASE && how->delay_ms > 0)
    note_after(s, how->delay_ms);
  if (how->verb == MSG_SETTLE_EXTEND)
    note_after(s, how->lease_ms);
}

void msg_mongo_note_update_due(msg_mongo_session *s, const msg_update *update) {
  if (update->has_deliver_at)
    note_local_time(s, update->deliver_at_ms);
  if (update->has_ttl && update->ttl_ms > 0)
    note_after(s, update->ttl_ms);
}
