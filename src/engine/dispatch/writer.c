/* writer.c - moves buffered messages into the store, each exactly once and in order. */
#include <stdio.h>
#include <stdlib.h>

#include "base/mem.h"
#include "base/process.h"
#include "engine/dispatch/dispatcher.h"
#include "engine/outbox/record.h"
#include "store/health.h"

/* The record's body is the last serial that a host's transaction has stored for the dispatcher. */
#define RECORD_KIND "dispatch"

enum { PROBE_MS = 90, TALLY_MS = 1000 };

atomic_uint msg_dispatch_changes;

typedef struct batch {
  msg_dispatcher *d;
  int64_t upto; /* The batch takes no entry after this serial. */
  int64_t last; /* The serial of its last entry, or 0 if it has none. */
  msg_put *puts;
  size_t n, cap;
} batch;

void msg_writer_remove_locked(msg_dispatcher *d, msg_deferred *entry) {
  *(entry->prev ? &entry->prev->next : &d->first) = entry->next;
  *(entry->next ? &entry->next->prev : &d->last) = entry->prev;
  d->n--;
  d->bytes -= entry->bytes;
  d->claimed -= entry->message.state == MSG_STATE_CLAIMED;
  if (entry->producer)
    entry->producer->waiting--;
  msg_message_clear(&entry->message);
  msg_free(entry);
}

static bool holds_locked(const msg_dispatcher *d, int64_t serial) {
  return d->first && d->first->serial <= serial;
}

/* Seals the next batch. It covers the entries up to `stored` too, but does not put them again. */
static int seal_locked(batch *b, int64_t stored, size_t most, msg_err *err) {
  msg_dispatcher *d = b->d;
  size_t bytes = 0;
  b->n = 0;
  b->last = 0;
  if (msg_grow(&b->puts, &b->cap, MSG_DISPATCH_WINDOW, sizeof *b->puts) != MSG_OK)
    return msg_err_nomem(err);
  for (const msg_deferred *e = d->first;
       e && e->serial <= b->upto && b->n < most && bytes < MSG_BATCH_BYTES; e = e->next) {
    b->last = e->serial;
    if (e->serial <= stored)
      continue;
    b->puts[b->n++] = (msg_put){.message = &e->message, .id = e->message.id};
    bytes += e->bytes;
  }
  if (b->last > d->sealed)
    d->sealed = b->last;
  return MSG_OK;
}

static msg_actor actor_of(const batch *b) {
  return (msg_actor){b->puts[0].message->sender, msg_process_self(), &b->d->settings, NULL};
}

/* --- a store in the host's file ------------------------------------------------------------ */

static int read_record(msg_session *s, const msg_dispatcher *d, int64_t *stored, msg_err *err) {
  char *body = NULL;
  int64_t version;
  int rc = s->ops->records.get(s, RECORD_KIND, d->name, &body, &version, err);
  *stored = body ? strtoll(body, NULL, 10) : 0;
  msg_free(body);
  return rc;
}

/* Broadcasts get the time of their write, because those that are stored out of order cost every
 * listener more to read. */
static int put_batch(msg_session *s, const batch *b, msg_err *err) {
  if (b->n == 0)
    return MSG_OK;
  msg_actor actor = actor_of(b);
  msg_message *copies = msg_alloc(b->n * sizeof *copies);
  if (!copies)
    return msg_err_nomem(err);
  for (size_t i = 0; i < b->n; i++) {
    const msg_message *m = b->puts[i].message;
    copies[i] = m->exclusive ? *m : msg_dispatch_restamped(m);
    b->puts[i].message = &copies[i];
  }
  int rc = s->ops->put(s, &actor, b->puts, b->n, err);
  msg_free(copies);
  return rc;
}

/* The writer seals its batch only once it has the file's write lock. A host that holds that lock
 * therefore never waits for a batch that is waiting for the host. */
static int write_local(msg_session *s, void *arg, msg_err *err) {
  batch *b = arg;
  msg_dispatcher *d = b->d;
  int64_t stored = 0;
  msg_mutex_lock(d->mtx);
  bool joined = holds_locked(d, d->joined);
  msg_mutex_unlock(d->mtx);
  int rc = joined ? read_record(s, d, &stored, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  msg_mutex_lock(d->mtx);
  d->writing = true;
  rc = seal_locked(b, stored, MSG_DISPATCH_WINDOW, err);
  msg_mutex_unlock(d->mtx);
  if (rc == MSG_OK)
    rc = put_batch(s, b, err);
  if (rc == MSG_OK && stored > 0 && b->last >= stored)
    rc = s->ops->records.remove(s, RECORD_KIND, d->name, MSG_RECORD_ANY, err);
  return rc;
}

/* Runs on a host's thread, in its transaction. The entries stay in the buffer, and the record,
 * which commits or rolls back with them, later tells the writer whether they are stored. */
static int join_transaction(msg_session *s, void *arg, msg_err *err) {
  batch *b = arg;
  msg_dispatcher *d = b->d;
  int64_t stored = 0;
  int rc = read_record(s, d, &stored, err);
  while (rc == MSG_OK && stored < b->upto) {
    msg_mutex_lock(d->mtx);
    while (d->writing) /* The writer has given up the file's lock, and is noting the outcome. */
      msg_cond_wait_until(d->progress, d->mtx, MSG_NEVER);
    rc = seal_locked(b, stored, MSG_DISPATCH_WINDOW, err);
    if (b->last > d->joined)
      d->joined = b->last;
    msg_mutex_unlock(d->mtx);
    if (rc != MSG_OK || b->n == 0)
      break;
    char body[24];
    stored = b->last;
    (void)snprintf(body, sizeof body, "%lld", (long long)stored);
    msg_named_record record = {RECORD_KIND, d->name, body, MSG_RECORD_ANY};
    rc = put_batch(s, b, err);
    if (rc == MSG_OK)
      rc = s->ops->records.put(s, &record, err);
  }
  return rc;
}

/* --- a remote store ------------------------------------------------------------------------ */

/* Asks how many of the first messages a failed write has stored all the same. */
static int count_arrived(msg_dispatcher *d, size_t *n, msg_err *err) {
  msg_session *s;
  int rc = msg_backoff_open_probe(&d->retry, d->store, &d->settings, &s, err);
  if (rc != MSG_OK)
    return rc;
  msg_receipt_state state = {0};
  d->receipt.last = d->receipt.first + MSG_DISPATCH_WINDOW - 1;
  rc = s->ops->transaction.receipt(s, &d->receipt, &state, err);
  s->ops->session_close(s);
  msg_backoff_note_probe(&d->retry, rc);
  *n = state.delivered < d->receipt.first ? 0 : (size_t)(state.delivered - d->receipt.first + 1);
  return rc;
}

static int apply(const batch *b, msg_unit *unit, msg_err *err) {
  msg_dispatcher *d = b->d;
  msg_session *s;
  int rc = msg_backoff_open(&d->retry, d->store, &d->settings, &s, err);
  if (rc != MSG_OK)
    return rc;
  msg_actor actor = actor_of(b);
  rc = msg_backoff_apply(&d->retry, s, &actor, unit, b->n, err);
  s->ops->session_close(s);
  if (rc == MSG_LOCKED)
    return msg_err_set(err, MSG_UNAVAILABLE, "a majority has not confirmed the last write yet");
  return rc;
}

/* The receipt counts messages, not batches. A batch that has timed out is repeated in halves, and
 * may still arrive as a whole. */
static int write_remote(batch *b, int64_t failures, msg_err *err) {
  msg_dispatcher *d = b->d;
  size_t arrived = 0;
  int rc = failures > 0 ? count_arrived(d, &arrived, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  size_t most = msg_backoff_most_parts(&d->retry);
  most = most < MSG_DISPATCH_WINDOW ? most : MSG_DISPATCH_WINDOW;
  if (arrived > 0) {
    b->upto = INT64_MAX;
    most = arrived;
  }
  msg_mutex_lock(d->mtx);
  rc = seal_locked(b, 0, most, err);
  msg_mutex_unlock(d->mtx);
  if (rc != MSG_OK || b->n == 0)
    return rc;
  d->receipt.last = d->receipt.first + (int64_t)b->n - 1;
  msg_unit unit = {.puts = b->puts, .put_count = b->n, .receipt = &d->receipt};
  if (arrived == 0 && (rc = apply(b, &unit, err)) != MSG_OK)
    return rc;
  d->receipt.first = d->receipt.last + 1;
  msg_deliver_put(d->store, &unit);
  return MSG_OK;
}

/* --- the thread ---------------------------------------------------------------------------- */

static void blame_locked(const msg_deferred *entry, const msg_err *why) {
  msg_producer *producer = entry->producer;
  char id[MSG_OID_HEX + 1];
  if (!producer)
    return;
  msg_node_count(producer->node, MSG_STAT_WRITES_FAILED, 1);
  msg_oid_hex(&entry->message.id, id);
  if (producer->refused++ == 0)
    msg_err_native(&producer->refusal, why->rc, why->domain, why->native, "%s on topic '%s': %s",
                   id, msg_show(entry->message.topic).s, why->text);
}

/* Releases the mutex during the write. A refused batch is halved until the culprit is alone. */
static void write_next_locked(msg_dispatcher *d, batch *b) {
  int64_t failures = d->retry.failures;
  msg_session *s = d->session;
  msg_err outcome = MSG_ERR_INIT;
  b->last = 0;
  msg_mutex_unlock(d->mtx);
  outcome.rc = msg_session_is_local(s) ? s->ops->transaction.atomically(s, write_local, b, &outcome)
                                       : write_remote(b, failures, &outcome);
  msg_mutex_lock(d->mtx);

  enum msg_verdict verdict = MSG_VERDICT_REPEAT;
  if (outcome.rc != MSG_OK && b->last > 0 && b->n > 0)
    verdict =
        msg_backoff_judge(&d->retry, &outcome, d->first->serial != b->last, MSG_REFUSED_DROPPED);
  if (verdict == MSG_VERDICT_REFUSE) {
    blame_locked(d->first, &outcome);
    outcome.rc = MSG_OK;
  }
  msg_backoff_note(&d->retry, &outcome);
  if (outcome.rc == MSG_OK) {
    msg_dispatch_changes++;
    while (holds_locked(d, b->last))
      msg_writer_remove_locked(d, d->first);
    b->upto = INT64_MAX;
  } else if (verdict == MSG_VERDICT_SPLIT) {
    b->upto = (d->first->serial + b->last) / 2;
    d->retry.due_ms = d->retry.pause_ms = 0;
  } else if (b->last > 0) {
    b->upto = b->last;
  }
  d->writing = false;
  msg_cond_broadcast(d->progress);
}

/* Releases the mutex during the write. After a failure the next attempt includes these events. */
static void write_tally_locked(msg_dispatcher *d) {
  msg_tally tally = d->tally;
  d->tally = (msg_tally){0};
  msg_mutex_unlock(d->mtx);
  int rc = d->session->ops->counters.add(d->session, &tally, NULL);
  msg_mutex_lock(d->mtx);
  if (rc == MSG_BUSY)
    msg_tally_merge(&d->tally, &tally);
  msg_tally_clear(&tally);
}

static int64_t next_write_locked(const msg_dispatcher *d) {
  /* What a host has sealed waits until it is due, because that host may still be using the file. */
  bool unfinished = d->sealed > d->joined && holds_locked(d, d->sealed);
  if (d->n >= MSG_DISPATCH_WINDOW || holds_locked(d, d->urgent) || unfinished)
    return d->retry.due_ms;
  int64_t due_ms = MSG_NEVER;
  for (const msg_deferred *e = d->first; e; e = e->next)
    due_ms = e->due_ms < due_ms ? e->due_ms : due_ms;
  return due_ms > d->retry.due_ms ? due_ms : d->retry.due_ms;
}

void msg_writer_run(void *dispatcher) {
  msg_dispatcher *d = dispatcher;
  batch b = {.d = d, .upto = INT64_MAX};
  int64_t next_tally_ms = 0;
  msg_mutex_lock(d->mtx);
  while (!d->stop) {
    int64_t now_ms = msg_clock_mono_ms();
    int64_t write_ms = next_write_locked(d);
    int64_t tally_ms = d->tally.n > 0 ? next_tally_ms : MSG_NEVER;
    if (tally_ms <= now_ms) {
      write_tally_locked(d);
      next_tally_ms = msg_clock_mono_ms() + TALLY_MS;
    } else if (write_ms <= now_ms) {
      write_next_locked(d, &b);
    } else {
      d->wake_ms = write_ms < tally_ms ? write_ms : tally_ms;
      msg_cond_wait_until(d->work, d->mtx, d->wake_ms);
      d->wake_ms = 0;
    }
  }
  if (d->tally.n > 0)
    write_tally_locked(d);
  msg_mutex_unlock(d->mtx);
  msg_free(b.puts);
}

/* --- waiting for it ------------------------------------------------------------------------ */

static int timed_out_locked(const msg_dispatcher *d, msg_err *err) {
  const msg_err *why = &d->retry.error;
  if (why->rc == MSG_OK)
    return msg_err_set(err, MSG_TIMEOUT,
                       "%zu concurrent sends are not stored yet, because the store does not "
                       "answer: try again, or raise write_timeout_ms",
                       d->n);
  msg_err_native(err, why->rc, why->domain, why->native,
                 "%zu concurrent sends are not stored yet: %s", d->n, why->text);
  if (err)
    err->retry = why->retry;
  return why->rc;
}

int msg_writer_wait(msg_dispatcher *d, const msg_call *call, int64_t serial, int64_t timeout_ms,
                    bool renew, msg_err *err) {
  int rc = MSG_OK;
  int64_t oldest = 0, deadline_ms = 0;
  const msg_session *caller = call ? call->session : NULL;
  const int64_t turn_ms = msg_health_forbids_wait(caller) ? 1 : PROBE_MS;
  const bool follows = renew && !msg_session_holds_write_lock(caller);
  msg_mutex_lock(d->mtx);
  if (serial > d->serial)
    serial = d->serial;
  bool hurry = true;
  while (rc == MSG_OK && holds_locked(d, serial)) {
    int64_t now_ms = msg_clock_mono_ms();
    if (oldest == 0 || (renew && d->first->serial != oldest))
      deadline_ms = msg_clock_add(now_ms, timeout_ms);
    oldest = d->first->serial;
    if (hurry) { /* While somebody waits, the writer pauses for PROBE_MS at most. */
      d->urgent = serial > d->urgent ? serial : d->urgent;
      d->retry.due_ms = 0;
      msg_cond_broadcast(d->work);
    }
    int64_t until_ms =
        follows ? msg_backoff_wait_until_ms(&d->retry, deadline_ms, timeout_ms) : deadline_ms;
    if (now_ms >= until_ms || d->stop) {
      rc = timed_out_locked(d, err);
      break;
    }
    hurry = !msg_cond_wait_until(d->progress, d->mtx,
                                 until_ms - now_ms < turn_ms ? until_ms : now_ms + turn_ms);
    msg_mutex_unlock(d->mtx);
    rc = msg_health_check(caller, err);
    if (msg_call_interrupted(call))
      rc =
          msg_err_set(err, MSG_INTERRUPTED, "interrupted while concurrent sends were being stored");
    msg_mutex_lock(d->mtx);
  }
  msg_mutex_unlock(d->mtx);
  return rc;
}

int msg_writer_sync(msg_dispatcher *d, const msg_call *call, int64_t serial, msg_err *err) {
  msg_mutex_lock(d->mtx);
  bool pending = holds_locked(d, serial);
  msg_mutex_unlock(d->mtx);
  if (!pending)
    return MSG_OK;
  if (call && call->holds_file) {
    batch b = {.d = d, .upto = serial};
    int rc = call->session->ops->transaction.atomically(call->session, join_transaction, &b, err);
    msg_free(b.puts);
    return rc;
  }
  int rc = msg_writer_wait(d, call, serial, d->settings.write_timeout_ms, true, err);
  if (rc != MSG_TIMEOUT)
    return rc;
  rc = msg_store_has(d->store, MSG_CAP_HOST_TXN) ? MSG_BUSY : MSG_UNAVAILABLE;
  if (err) {
    err->rc = rc;
    err->retry = true;
  }
  return rc;
}
