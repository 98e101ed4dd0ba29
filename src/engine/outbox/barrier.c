/* barrier.c - keeps a write that goes straight to the server from overtaking the outbox.
 *
 * The server knows nothing of a settlement that has committed but is not delivered. A write about
 * the same job therefore looks at the host's files first. */
#include "engine/outbox/channel.h"

/* A row of another process may be delivered already, which the relay finds out within this time. */
enum { RECEIPTS_MS = 100 };

/* A locked file may hold a settlement. One that this node can never read must not stop it. */
static int only_temporary(int rc) {
  return rc == MSG_BUSY || rc == MSG_NOMEM || rc == MSG_INTERRUPTED ? rc : MSG_OK;
}

/* What waits in one file's outbox, in rising order of importance. */
enum waiting { NOTHING, WRITE, ACKNOWLEDGEMENT };

static enum waiting classify(const msg_entry *entry, const msg_oid *job) {
  msg_oid id;
  msg_record record;
  if (!job)
    return msg_record_settles(entry->body, entry->row.size) ? WRITE : NOTHING;
  if (!msg_record_id(entry->body, entry->row.size, &id) || msg_oid_cmp(&id, job) != 0)
    return NOTHING;
  if (!msg_record_settles(entry->body, entry->row.size) ||
      msg_record_decode(entry->body, entry->row.size, &record, NULL) != MSG_OK)
    return WRITE;
  bool acknowledges = record.how.verb == MSG_SETTLE_ACK;
  msg_record_clear(&record);
  return acknowledges ? ACKNOWLEDGEMENT : WRITE;
}

static enum waiting find_waiting(msg_relay *relay, const msg_oid *job) {
  const msg_backlog *b = msg_relay_backlog(relay);
  enum waiting found = NOTHING;
  msg_mutex_lock(b->mtx);
  for (const msg_entry *entry = b->waiting.first; entry; entry = entry->next) {
    enum waiting next = classify(entry, job);
    found = next > found ? next : found;
  }
  msg_mutex_unlock(b->mtx);
  return found;
}

int msg_channel_await_job(msg_channel *channel, const msg_call *call, const msg_oid *job,
                          msg_err *err) {
  const msg_write *own =
      job ? msg_buffer_find_id(&channel->txn->buffer, channel->store, job, true) : NULL;
  if (own && msg_record_ends_job(&own->record))
    return MSG_NOTFOUND;
  if (!channel->settings.outbox)
    return MSG_OK;
  int rc = only_temporary(msg_channel_refresh(channel, MSG_REFRESH_ADDED, err));
  for (const msg_channel_file *f = channel->files; rc == MSG_OK && f; f = f->next) {
    if (find_waiting(f->relay, job) == NOTHING ||
        msg_relay_wait(f->relay, MSG_RELAY_BRIEFLY, RECEIPTS_MS, &channel->own_call, NULL) ==
            MSG_OK)
      continue;
    /* An acknowledgement always takes effect, so its delivery need not be awaited. */
    if (find_waiting(f->relay, job) == ACKNOWLEDGEMENT)
      return MSG_NOTFOUND;
    rc =
        msg_relay_wait(f->relay, MSG_RELAY_PROGRESS, channel->settings.write_timeout_ms, call, err);
  }
  return rc;
}

static bool has_own_rows(const msg_channel_file *f) {
  const msg_backlog *b = msg_relay_backlog(f->relay);
  msg_mutex_lock(b->mtx);
  bool waiting = b->waiting.first && b->waiting.first->serial <= f->last_serial;
  msg_mutex_unlock(b->mtx);
  return waiting;
}

int msg_channel_await_own(const msg_channel *channel, const msg_call *call, msg_err *err) {
  const int64_t deadline_ms = msg_clock_mono_ms() + channel->settings.write_timeout_ms;
  for (const msg_channel *c = channel->txn->channels; c; c = c->next) {
    for (const msg_channel_file *f = c->files; f && c->store == channel->store; f = f->next) {
      if (!has_own_rows(f))
        continue;
      int64_t left_ms = deadline_ms - msg_clock_mono_ms();
      int rc = msg_relay_wait(f->relay, MSG_RELAY_BRIEFLY, left_ms > 0 ? left_ms : 0,
                              call ? call : &channel->own_call, err);
      if (rc == MSG_INTERRUPTED || (rc != MSG_OK && has_own_rows(f)))
        return rc;
    }
  }
  return MSG_OK;
}
