#include "engine/outbox/pending.h"

#include <stdio.h>

#include "engine/outbox/files.h"
#include "engine/outbox/holds.h"

#define FACT_MAX    1024
#define RECEIPTS_MS 100
#define STUCK_MS    2000 /* A younger entry without an error may simply be on its way. */

static int refresh(msg_channel *channel, msg_err *err) {
  int rc = msg_channel_refresh(channel, MSG_REFRESH_ALL, err);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int list_locked(const msg_backlog *b, const msg_entry *entry, const msg_pending *common,
                       msg_pending_fn fn, void *arg, msg_err *err) {
  int rc = MSG_OK;
  for (; rc == MSG_OK && entry; entry = entry->next) {
    msg_record record;
    msg_pending pending = *common;
    int decoded = msg_record_decode(entry->body, entry->row.size, &record, NULL);
    const msg_refusal *refusal = msg_backlog_refusal_locked(b, &entry->row);
    pending.row = &entry->row;
    pending.record = decoded == MSG_OK ? &record : NULL;
    if (refusal) {
      pending.refused = true;
      pending.attempts = refusal->attempts;
      pending.error = refusal->error.text;
    }
    /* The rows that end a hold or fail a set are hidden, so that a DELETE of all rows spares
     * them. */
    if (decoded == MSG_NOMEM)
      rc = msg_err_nomem(err);
    else if (refusal || !(msg_record_ends_hold(&record) || msg_record_only_fails_set(&record)))
      rc = fn(arg, &pending);
    msg_record_clear(&record);
  }
  return rc;
}

int msg_channel_pending(msg_channel *channel, msg_pending_fn fn, void *arg, msg_err *err) {
  int rc = refresh(channel, err);
  int64_t number = 0;
  for (const msg_channel_file *f = channel->files; rc == MSG_OK && f; f = f->next) {
    const msg_backlog *b = msg_relay_backlog(f->relay);
    /* Rows of another process may be delivered already, which only their receipts can tell. */
    msg_relay_wait(f->relay, MSG_ALL_ENTRIES, MSG_RELAY_BRIEFLY, RECEIPTS_MS, &channel->own_call,
                   NULL);
    msg_relay_status status = msg_relay_get_status(f->relay);
    msg_pending common = {.file = number++,
                          .attempts = status.attempts,
                          .error = status.attempts ? status.error.text : NULL};
    msg_mutex_lock(b->mtx);
    rc = list_locked(b, b->refused.first, &common, fn, arg, err);
    if (rc == MSG_OK)
      rc = list_locked(b, b->waiting.first, &common, fn, arg, err);
    msg_mutex_unlock(b->mtx);
  }
  return rc;
}

static int flush_until(msg_channel *channel, const msg_call *call, int64_t deadline_ms,
                       int64_t *remaining, msg_err *err) {
  int rc = refresh(channel, err);
  *remaining = 0;
  for (const msg_channel_file *f = channel->files; rc == MSG_OK && f; f = f->next) {
    int64_t left_ms = deadline_ms - msg_clock_mono_ms();
    if (msg_relay_wait(f->relay, MSG_ALL_ENTRIES, MSG_RELAY_FLUSH, left_ms > 0 ? left_ms : 0, call,
                       err) == MSG_INTERRUPTED)
      return MSG_INTERRUPTED;
    const msg_relay_status status = msg_relay_get_status(f->relay);
    *remaining += (int64_t)status.count + status.is_undecided;
  }
  return rc;
}

/* An offline node finds the rows of its former addresses only once it knows the queue's id. */
int msg_channel_flush(msg_channel *channel, const msg_call *call, int64_t timeout_ms,
                      int64_t *remaining, msg_err *err) {
  const int64_t deadline_ms = msg_clock_add(msg_clock_mono_ms(), timeout_ms);
  const int64_t queue_id = channel->store->queue_id;
  int rc = flush_until(channel, call, deadline_ms, remaining, err);
  if (rc == MSG_OK && queue_id != channel->store->queue_id)
    rc = flush_until(channel, call, deadline_ms, remaining, err);
  return rc;
}

static int fail_on_change(void *err, const msg_pending *entry) {
  if (!entry->record || !entry->record->change.kind)
    return MSG_OK;
  const msg_change *c = &entry->record->change;
  return msg_err_set(err, MSG_UNAVAILABLE,
                     "an earlier change of the %s '%s' still waits in the outbox: "
                     "try again, or delete it from msg_pending and commit: %s",
                     c->kind, msg_show(c->name).s,
                     entry->error ? entry->error : "the server has not answered yet");
}

int msg_channel_deliver_changes(msg_channel *channel, const msg_call *call, msg_err *err) {
  if (!channel->settings.outbox)
    return MSG_OK;
  int rc = msg_channel_pending(channel, fail_on_change, err, err);
  if (rc == MSG_UNAVAILABLE) {
    int64_t remaining;
    rc = msg_channel_flush(channel, call, channel->settings.write_timeout_ms, &remaining, err);
    if (rc == MSG_OK)
      rc = msg_channel_pending(channel, fail_on_change, err, err);
  }
  /* A file that this node can never read must not keep it from changing records. */
  bool temporary =
      rc == MSG_UNAVAILABLE || rc == MSG_INTERRUPTED || rc == MSG_NOMEM || rc == MSG_BUSY;
  return temporary ? rc : MSG_OK;
}

/* --- the doctor ---------------------------------------------------------------------------- */

struct report {
  size_t count, refused, bytes;
  int64_t oldest_ms;
  msg_err error;
};

static int count_entry(void *arg, const msg_pending *entry) {
  struct report *r = arg;
  r->count++;
  r->refused += entry->refused;
  r->bytes += entry->row->size;
  if (entry->row->created_ms < r->oldest_ms)
    r->oldest_ms = entry->row->created_ms;
  if (entry->error && r->error.rc == MSG_OK)
    msg_err_set(&r->error, MSG_BACKEND, "; last error: %s", entry->error);
  return MSG_OK;
}

int msg_channel_describe(msg_channel *channel, msg_describe_fn fn, void *arg) {
  if (!channel->settings.outbox)
    return fn(arg, "outbox", "off",
              "a crash during COMMIT can lose a job, or send or change one without its rows: "
              "leave the setting outbox on");
  int64_t now_ms = msg_clock_now_ms();
  struct report r = {.oldest_ms = now_ms};
  msg_err unreadable = MSG_ERR_INIT;
  int rc = msg_channel_pending(channel, count_entry, &r, &unreadable);
  if (channel->fallback.rc != MSG_OK)
    rc = fn(arg, "outbox", "not usable: no transaction can change both rows and the queue",
            channel->fallback.text);
  else if (rc != MSG_OK)
    rc = fn(arg, "outbox", "not readable", unreadable.text);
  else if (!channel->files)
    rc = fn(arg, "outbox", "no database file: sending directly", NULL);
  else
    rc = fn(arg, "outbox", channel->settings.offline ? "on, offline" : "on", NULL);

  if (rc == MSG_OK && r.count > 0) {
    char value[FACT_MAX], advice[FACT_MAX];
    snprintf(value, sizeof value, "%zu entries (%zu refused), %zu bytes, the oldest %lld ms old",
             r.count, r.refused, r.bytes, (long long)(now_ms - r.oldest_ms));
    snprintf(advice, sizeof advice, "see table msg_pending, and call msg_flush() to try now%s",
             r.error.text);
    bool is_stuck = r.refused > 0 || r.error.rc != MSG_OK || now_ms - r.oldest_ms >= STUCK_MS;
    rc = fn(arg, "outbox backlog", value, is_stuck ? advice : NULL);
  }
  return rc;
}
