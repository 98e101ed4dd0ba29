#include "engine/outbox/relay.h"

#include <string.h>

#include "base/mem.h"
#include "base/process.h"
#include "engine/node/node_int.h"
#include "engine/outbox/holds.h"
#include "engine/outbox/record.h"
#include "engine/outbox/retry.h"

#define POLL_MS          1000 /* between checks for rows that a dead process has left */
#define INTERRUPT_MS     50   /* between probes for an interrupt */
#define REFRESH_MS       100  /* After a longer delay, a round reads the file again. */
#define OTHERS_MS        250  /* another process gets this long to deliver its own batch */
#define CLOSE_MS         1000 /* a close waits this long for the backlog to drain */
#define STOP_MS          100  /* and this long for a delivery under way */
#define LASTING_FAILURES 5
#define FIRST_BATCHES    64 /* A new relay begins with this many, as it may find a backlog. */
#define WRITERS_MAX      32 /* One transaction delivers the batches of at most this many writers. */

struct msg_relay {
  /* immutable after the start */
  msg_store *store; /* a reference */
  msg_settings settings;
  int generation; /* msg_fork_generation() */
  msg_thread *thread;
  msg_backlog backlog;
  /* guarded by the global lock */
  msg_relay *next;
  int refs; /* 0: the thread was asked to stop and has not been joined yet */
  /* guarded by backlog.mtx */
  bool stop, stopped;
  bool delivering;    /* the thread may be waiting for the network */
  bool hurry;         /* somebody waits, so the current pause is cut short */
  bool retry_refused; /* msg_flush was called */
  bool is_stalled;    /* A wait for the deferred commits has failed since the last delivery. */
  uint64_t rounds, deliveries;
  uint64_t deferred_serial; /* The last deferred commit ends with this entry. */
  msg_retry retry;          /* only the thread changes its counters */
  /* the thread's own */
  int64_t queue_id;        /* The store had this id when the file was last read. */
  bool in_doubt;           /* the next batch may have a receipt already */
  uint64_t single_until;   /* entries up to this serial are delivered one batch at a time */
  uint64_t held_serial;    /* The members up to this serial are stored or have their holds. */
  uint64_t separate_until; /* The entries up to this serial are delivered one writer at a time. */
  uint64_t left_serial;    /* This entry was the last one to be left to its writer. */
  int64_t left_since_ms;   /* This is the monotonic time at which that began. */
  bool waited;             /* The relay has waited for another process since it last delivered. */
};

static msg_relay *relays; /* guarded by the global lock */

/* --- delivering ---------------------------------------------------------------------------- */

/* Consecutive batches, which go to the store in one transaction. */
typedef struct delivery {
  msg_outbox_row first;              /* its body is not valid */
  msg_receipt receipts[WRITERS_MAX]; /* They form a list, in the order of their first batches. */
  msg_receipt_state outcomes[WRITERS_MAX];
  size_t writers, batches;
  uint64_t last_serial;
  msg_record *records;
  size_t n, cap;
  msg_holds holds;
  msg_err error; /* why the batches could not be decoded or applied */
} delivery;

static bool is_own(const msg_relay *r, const msg_oid *writer) {
  return msg_oid_cmp(writer, &r->backlog.writer) == 0;
}

/* Tells whether all waiting batches may share a transaction with other writers. Only settlements
 * and sends without a set may. Other writes rely on what their process knows about the queue. */
static bool can_combine_locked(const msg_relay *r) {
  return msg_store_has(r->store, MSG_CAP_WHOLE) &&
         r->backlog.waiting.first->serial > r->backlog.complex_serial;
}

/* The writer of the first waiting batch delivers next, so that the relays of a file do not abort
 * each other's transactions. Another relay takes over if that writer makes no progress. */
static bool is_left_to_writer_locked(msg_relay *r) {
  const msg_entry *entry = r->backlog.waiting.first;
  if (!entry || is_own(r, &entry->row.writer))
    return false;
  int64_t now_ms = msg_clock_mono_ms(), age_ms = msg_clock_now_ms() - entry->row.created_ms;
  if (r->left_serial != entry->serial)
    r->left_since_ms = now_ms;
  r->left_serial = entry->serial;
  return age_ms >= 0 && age_ms < MSG_ABANDONED_MS && now_ms - r->left_since_ms < OTHERS_MS;
}

/* Finds or adds the receipt of the row's writer. Returns NULL if there is no room. */
static msg_receipt *receipt_for(delivery *d, const msg_outbox_row *row) {
  for (size_t i = 0; i < d->writers; i++)
    if (msg_oid_cmp(&d->receipts[i].writer, &row->writer) == 0)
      return &d->receipts[i];
  if (d->writers == WRITERS_MAX)
    return NULL;
  msg_receipt *receipt = &d->receipts[d->writers++];
  *receipt = (msg_receipt){.writer = row->writer, .first = row->batch};
  if (d->writers > 1)
    receipt[-1].next = receipt;
  return receipt;
}

/* The store would drop a signal whose job it has refused, so the signal is refused with the job. */
static int check_signal_locked(const msg_relay *r, const msg_record *record, msg_err *err) {
  if (record->kind != MSG_RECORD_SIGNAL || record->step.sent_ms != 0)
    return MSG_OK;
  for (const msg_entry *entry = r->backlog.refused.first; entry; entry = entry->next) {
    if (!msg_summary_is_step(&entry->summary) &&
        msg_oid_cmp(&entry->summary.job, &record->step.id) == 0)
      return msg_err_set(err, MSG_INVALID,
                         "the job of the signal '%s' was refused: remove the cause of that, and "
                         "call msg_flush()",
                         msg_show(record->step.name).s);
  }
  return MSG_OK;
}

/* Only the delivery of a send learns which job has its key, so it takes the next signals along. */
static bool joins_sends(const delivery *d, const msg_entry *last, const msg_entry *next) {
  return d->n > 0 && d->records[d->n - 1].kind == MSG_RECORD_SEND &&
         next->row.created_ms == last->row.created_ms && msg_summary_is_step(&next->summary);
}

/* The rows of one transaction are adjacent, and have the same writer and time. A set's hold covers
 * them all, so the settlement of a member must not go with another writer's batches either. */
static bool is_plain_transaction(const msg_entry *first) {
  for (const msg_entry *e = first; e && e->row.created_ms == first->row.created_ms &&
                                   msg_oid_cmp(&e->row.writer, &first->row.writer) == 0;
       e = e->next)
    if (!msg_summary_is_plain(&e->summary))
      return false;
  return true;
}

static void gather_locked(const msg_relay *r, const msg_entry *entry, delivery *d) {
  d->first = entry->row;
  d->batches = 1;
  msg_receipt *receipt = receipt_for(d, &entry->row);
  receipt->last = entry->row.batch;
  receipt->retry = msg_backlog_refusal_locked(&r->backlog, &entry->row) != NULL;
  bool single = receipt->retry || entry->serial <= r->single_until;
  bool may_mix = msg_store_has(r->store, MSG_CAP_WHOLE) && entry->serial > r->separate_until;
  /* A unit keeps only the first send of a key, so it must not reach past a key's window. */
  int64_t keys_until_ms = MSG_NEVER;
  int64_t now_ms = msg_clock_now_ms(), newest_ms = r->backlog.last_created_ms;
  int64_t set_back_ms = r->backlog.set_back_ms + (newest_ms > now_ms ? newest_ms - now_ms : 0);
  size_t bytes = 0;
  msg_batch_topics topics = {0};
  for (const msg_entry *last = entry; entry; last = entry, entry = entry->next) {
    const msg_outbox_row *row = &entry->row;
    int64_t ahead_ms = set_back_ms - entry->set_back_ms; /* The clock went back by this since. */
    if (row->batch != receipt->last || msg_oid_cmp(&row->writer, &receipt->writer) != 0) {
      bool full = d->n >= MSG_BATCH_RECORDS || bytes >= MSG_BATCH_BYTES ||
                  topics.n == MSG_BATCH_TOPICS || row->created_ms - ahead_ms >= keys_until_ms ||
                  d->batches >= msg_retry_most_parts(&r->retry);
      bool mixes = d->writers > 1 || msg_oid_cmp(&row->writer, &receipt->writer) != 0;
      /* A set fails after all sends of its unit, which must not include later transactions. */
      const bool may_fail_set = d->n > 0 && d->records[d->n - 1].kind == MSG_RECORD_CANCELLED;
      /* The store makes a unit's edits first, and each of its messages can have only one. The holds
       * that precede the edits must all belong to their transaction, or some might never end. */
      if (single || may_fail_set || entry->summary.kind == MSG_RECORD_EDIT ||
          (d->n > 0 && d->records->kind == MSG_RECORD_EDIT &&
           row->created_ms != d->first.created_ms) ||
          (full && !joins_sends(d, last, entry)) ||
          (mixes && !(may_mix && is_plain_transaction(entry))) || !(receipt = receipt_for(d, row)))
        return;
      receipt->last = row->batch;
      d->batches++;
    }
    d->last_serial = entry->serial;
    may_mix = may_mix && msg_summary_is_plain(&entry->summary);
    if (msg_grow(&d->records, &d->cap, d->n + 1, sizeof *d->records) != MSG_OK) {
      msg_err_nomem(&d->error);
      return;
    }
    msg_record *record = &d->records[d->n++];
    if (msg_record_decode(row->body, row->size, record, &d->error) != MSG_OK ||
        check_signal_locked(r, record, &d->error) != MSG_OK)
      return;
    bytes += row->size;
    msg_batch_topics_add(&topics, &r->settings, record);
    record->committed_ms = ahead_ms == 0 ? row->created_ms : 0;
    if (record->kind != MSG_RECORD_SEND)
      continue;
    record->key_until_ms -= msg_message_correct_times(&record->message, ahead_ms, now_ms);
    if (record->message.key && record->key_until_ms < keys_until_ms)
      keys_until_ms = record->key_until_ms;
  }
}

/* Applies the holds and the first `n` records together with a list of receipts. */
static int apply(msg_relay *r, msg_session *session, const delivery *d, const msg_receipt *receipts,
                 size_t n, msg_err *err) {
  msg_unit_builder builder = {.unit.receipt = receipts};
  msg_actor actor = {.node = "", .process = msg_process_self(), .settings = &r->settings};
  int rc = msg_holds_add_changes(&d->holds, &builder, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_unit_builder_add(&builder, &d->records[i], err);
  if (rc == MSG_OK)
    rc = msg_retry_apply(&r->retry, session, &actor, &builder.unit, n > 0 ? d->batches : 1, err);
  if (rc == MSG_TOOBIG && builder.unit.is_divisible)
    rc = MSG_LOCKED; /* This counts as no failure, and the next round takes fewer batches. */
  if (rc == MSG_OK && d->holds.last_serial > r->held_serial)
    r->held_serial = d->holds.last_serial;
  msg_unit_builder_clear(&builder);
  return rc;
}

/* On MSG_OK, d->outcomes tell what the store has recorded about each writer's batches. */
static int deliver(msg_relay *r, msg_session *session, delivery *d, bool left, msg_err *err) {
  msg_receipt *receipt = d->receipts;
  msg_receipt_state *outcome = d->outcomes;
  /* In a transaction, writing the receipt detects a replay. Asking first is only cheaper there. */
  if (r->in_doubt || !msg_store_has(r->store, MSG_CAP_WHOLE) || receipt->retry ||
      !is_own(r, &receipt->writer)) {
    int rc = session->ops->transaction.receipt(session, d->receipts, d->outcomes, err);
    if (rc != MSG_OK || outcome->delivered >= receipt->first ||
        (outcome->refused && !receipt->retry))
      return rc;
    receipt->retry = outcome->refused;
    /* In a restored or copied file, a later writer's batch can be in the store already. */
    for (size_t i = 1; i < d->writers; i++)
      if (d->outcomes[i].refused || d->outcomes[i].delivered >= d->receipts[i].first)
        r->separate_until = d->last_serial;
  }
  if (left)
    return msg_err_set(err, MSG_LOCKED, "relay: the batch is left to the process that wrote it");
  if (r->backlog.file.read_only)
    return msg_err_set(err, MSG_READONLY,
                       "relay: this node is read-only: open the file with one that may write");
  /* After a power cut, the store must not have the writes of a commit that the file has lost. */
  const int synced = msg_backlog_sync(&r->backlog, d->last_serial, err);
  if (synced != MSG_OK)
    return synced;
  /* An edit could finish a set, and the store makes it before the other writes of its unit. The
   * holds therefore go first. Their receipt covers no batch, and only stops a late relay. */
  const msg_receipt empty = {receipt->writer, receipt->first, .last = receipt->first - 1};
  if (d->error.rc == MSG_OK && d->records->kind == MSG_RECORD_EDIT && d->holds.n > 0)
    d->error.rc = apply(r, session, d, &empty, 0, &d->error);
  if (d->error.rc == MSG_OK)
    d->error.rc = apply(r, session, d, receipt, d->n, &d->error);
  if (d->error.rc == MSG_OK) {
    for (size_t i = 0; i < d->writers; i++)
      d->outcomes[i] = (msg_receipt_state){.delivered = d->receipts[i].last};
    r->waited = false;
    return MSG_OK;
  }

  *err = d->error;
  /* The cause may be another writer's batch, for which this process lacks a right, for example. */
  if (d->writers > 1) {
    if (err->rc != MSG_LOCKED && err->rc != MSG_UNAVAILABLE)
      r->separate_until = d->last_serial;
    return err->rc;
  }
  enum msg_verdict verdict =
      msg_retry_judge(&r->retry, err, receipt->last != receipt->first,
                      receipt->retry ? MSG_REFUSED_BEFORE : MSG_REFUSED_KEPT);
  if (verdict == MSG_VERDICT_SPLIT)
    r->single_until = d->last_serial;
  if (verdict != MSG_VERDICT_REFUSE)
    return err->rc;
  /* The store records the refusal, or another process would take the batch for delivered. */
  *outcome = (msg_receipt_state){.refused = true, .error = d->error};
  receipt->refusal = d->error.text;
  return receipt->retry ? MSG_OK : apply(r, session, d, receipt, 0, err);
}

/* This process's nodes must see the broadcasts and edits at once, whichever relay has delivered
 * them. */
static void notify_local_nodes(const msg_relay *r, const delivery *d) {
  if (d->n > 0 && d->records->kind == MSG_RECORD_EDIT)
    msg_deliver_doubt(r->store);
  for (size_t i = 0; i < d->n; i++) {
    msg_put put = {.message = &d->records[i].message};
    if (d->records[i].kind == MSG_RECORD_SEND && put.message->topic && !put.message->exclusive)
      msg_deliver_put(r->store, &(msg_unit){.puts = &put, .put_count = 1});
  }
}

static int note_outcomes_locked(msg_relay *r, const delivery *d) {
  msg_backlog *b = &r->backlog;
  r->deliveries++;
  r->is_stalled = false;
  if (d->outcomes->refused)
    return msg_backlog_refused_locked(b, &d->first, r->retry.failures + 1, &d->outcomes->error);
  for (size_t i = 0; i < d->writers && d->outcomes[i].delivered >= d->receipts[i].first; i++)
    msg_backlog_delivered_locked(b, &d->receipts[i], d->outcomes[i].delivered);
  return MSG_OK;
}

static int deliver_next(msg_relay *r, msg_session *session, msg_err *err) {
  msg_backlog *b = &r->backlog;
  delivery d = {0};
  msg_mutex_lock(b->mtx);
  /* Other processes have probably committed while this one waited for its turn. */
  if (r->waited && b->waiting.first && can_combine_locked(r) && !is_left_to_writer_locked(r)) {
    msg_mutex_unlock(b->mtx);
    msg_backlog_refresh(b, NULL, MSG_REFRESH_ADDED, 0, NULL);
    msg_mutex_lock(b->mtx);
  }
  bool any = b->waiting.first && !r->stop, left = is_left_to_writer_locked(r);
  if (any)
    gather_locked(r, b->waiting.first, &d);
  int rc = MSG_OK;
  if (any && b->waiting.first->serial <= b->member_serial)
    rc = msg_holds_gather_locked(&d.holds, b->waiting.first, d.receipts, r->held_serial);
  msg_mutex_unlock(b->mtx);
  if (!any)
    return MSG_OK;

  rc = rc == MSG_OK ? deliver(r, session, &d, left, err) : msg_err_nomem(err);
  if (rc == MSG_OK)
    notify_local_nodes(r, &d);
  msg_holds_clear(&d.holds);
  for (size_t i = 0; i < d.n; i++)
    msg_record_clear(&d.records[i]);
  msg_free(d.records);
  r->in_doubt = rc != MSG_OK;
  if (rc != MSG_OK)
    return rc;
  msg_mutex_lock(b->mtx);
  rc = note_outcomes_locked(r, &d);
  msg_mutex_unlock(b->mtx);
  return rc == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

static int probe(msg_relay *r, msg_err *err) {
  msg_session *session;
  int rc = msg_retry_open_probe(&r->retry, r->store, &r->settings, &session, err);
  if (rc != MSG_OK)
    return rc;
  rc = session->ops->transaction.check(session, &(msg_unit){0}, err);
  session->ops->session_close(session);
  msg_health_report(r->store, rc == MSG_UNAVAILABLE ? MSG_HEALTH_DOWN : MSG_HEALTH_UP, err);
  msg_retry_note_probe(&r->retry, rc);
  return rc;
}

/* One attempt. After a failure it starts with a probe, which tells an outage from other trouble. */
static int run_round(msg_relay *r, int64_t failures, msg_err *err) {
  msg_store *store = r->store;
  msg_session *session = NULL;
  int64_t start_ms = msg_clock_mono_ms();
  bool probes = failures > 0 || msg_health_get(store) == MSG_HEALTH_DOWN;
  int rc = msg_health_connect(store, NULL, err);
  if (rc == MSG_OK && probes)
    rc = probe(r, err);
  if (rc == MSG_OK)
    rc = msg_retry_open(&r->retry, store, &r->settings, &session, err);
  if (rc == MSG_OK)
    rc = msg_health_connect(store, session, err);

  msg_mutex_lock(r->backlog.mtx);
  r->backlog.is_undecided = r->backlog.is_undecided && rc != MSG_OK;
  bool stop = r->stop;
  msg_mutex_unlock(r->backlog.mtx);

  /* Another process may have discarded entries while the store was away. With the queue's id, the
   * rows of a former address may turn out to come first. */
  const int64_t queue_id = store->queue_id;
  if (rc == MSG_OK && !stop &&
      (probes || queue_id != r->queue_id || msg_clock_mono_ms() - start_ms > REFRESH_MS)) {
    r->queue_id = queue_id;
    msg_backlog_refresh(&r->backlog, NULL, MSG_REFRESH_ALL, REFRESH_MS, NULL);
  }
  if (rc == MSG_OK)
    rc = deliver_next(r, session, err);
  if (session)
    session->ops->session_close(session);
  return rc;
}

static void run(void *arg) {
  msg_relay *r = arg;
  msg_backlog *b = &r->backlog;
  int64_t poll_ms = msg_clock_mono_ms() + POLL_MS;
  msg_mutex_lock(b->mtx);
  while (!r->stop) {
    if (r->retry_refused) {
      msg_backlog_retry_locked(b);
      r->retry_refused = false;
      msg_cond_broadcast(b->changed);
    }
    if (!b->waiting.first && !b->is_undecided) {
      if (msg_cond_wait_until(b->changed, b->mtx, poll_ms) || r->stop)
        continue;
      msg_mutex_unlock(b->mtx);
      msg_backlog_refresh(b, NULL, MSG_REFRESH_ABANDONED, 0, NULL);
      poll_ms = msg_clock_mono_ms() + POLL_MS;
      msg_mutex_lock(b->mtx);
      continue;
    }
    if (!r->hurry && msg_cond_wait_until(b->changed, b->mtx, r->retry.due_ms))
      continue;

    msg_err err = MSG_ERR_INIT;
    int64_t failures = r->retry.failures;
    r->hurry = false;
    r->delivering = true;
    msg_mutex_unlock(b->mtx);
    err.rc = run_round(r, failures, &err);
    msg_mutex_lock(b->mtx);
    r->delivering = false;
    r->rounds++;
    msg_retry_note(&r->retry, &err);
    /* If it is another process's turn now, its receipt cannot have advanced yet. */
    if (err.rc == MSG_OK && b->waiting.first && can_combine_locked(r) &&
        is_left_to_writer_locked(r)) {
      err.rc = MSG_LOCKED;
      msg_retry_note(&r->retry, &err);
    }
    r->waited = r->waited || err.rc == MSG_LOCKED;
    msg_cond_broadcast(b->changed);
  }
  r->stopped = true;
  msg_cond_broadcast(b->changed);
  msg_mutex_unlock(b->mtx);
}

/* --- for connections ----------------------------------------------------------------------- */

msg_backlog *msg_relay_backlog(msg_relay *relay) {
  return &relay->backlog;
}

msg_relay_status msg_relay_get_status(msg_relay *relay) {
  const msg_backlog *b = &relay->backlog;
  msg_mutex_lock(b->mtx);
  msg_relay_status status = {b->count, b->bytes, b->is_undecided, relay->retry.failures,
                             relay->retry.error};
  msg_mutex_unlock(b->mtx);
  return status;
}

int msg_relay_wait(msg_relay *relay, enum msg_relay_wait how, int64_t timeout_ms,
                   const msg_call *call, msg_err *err) {
  const msg_backlog *b = &relay->backlog;
  int64_t deadline_ms = msg_clock_add(msg_clock_mono_ms(), timeout_ms);
  int rc = MSG_OK;
  const msg_session *caller = call ? call->session : NULL;
  const int64_t turn_ms = msg_health_forbids_wait(caller) ? 1 : INTERRUPT_MS;
  const bool follows = how == MSG_RELAY_PROGRESS && !msg_session_holds_write_lock(caller);
  msg_mutex_lock(b->mtx);
  uint64_t serial = b->last_serial, rounds = relay->rounds, deliveries = relay->deliveries;
  if (how == MSG_RELAY_FLUSH && b->refused.first)
    relay->retry_refused = true;
  if (relay->retry_refused || relay->retry.failures > 0) {
    relay->hurry = true;
    msg_cond_broadcast(b->changed);
  }
  while (rc == MSG_OK && (relay->retry_refused || (how == MSG_RELAY_FLUSH && b->is_undecided) ||
                          (b->waiting.first && b->waiting.first->serial <= serial))) {
    int64_t now_ms = msg_clock_mono_ms();
    if (how == MSG_RELAY_PROGRESS && relay->deliveries != deliveries)
      deadline_ms = msg_clock_add(now_ms, timeout_ms);
    deliveries = relay->deliveries;
    bool outage = msg_health_get(relay->store) == MSG_HEALTH_DOWN;
    bool failing = relay->rounds != rounds && (outage || relay->retry.failures >= LASTING_FAILURES);
    int64_t until_ms =
        follows ? msg_retry_wait_until_ms(&relay->retry, deadline_ms, timeout_ms) : deadline_ms;
    if (now_ms >= until_ms || relay->stop || (failing && how != MSG_RELAY_FLUSH)) {
      rc = msg_err_set(
          err, MSG_UNAVAILABLE, "committed writes still wait in the outbox (see msg_pending): %s",
          relay->retry.failures ? relay->retry.error.text : "the server has not answered yet");
      break;
    }
    msg_cond_wait_until(b->changed, b->mtx,
                        until_ms - now_ms < turn_ms ? until_ms : now_ms + turn_ms);
    msg_mutex_unlock(b->mtx);
    rc = msg_health_check(caller, err);
    if (msg_call_interrupted(call))
      rc = msg_err_set(err, MSG_INTERRUPTED, "outbox: the wait was interrupted; delivery goes on");
    msg_mutex_lock(b->mtx);
  }
  msg_mutex_unlock(b->mtx);
  return rc;
}

void msg_relay_await_others(msg_relay *relay) {
  const msg_backlog *b = &relay->backlog;
  msg_mutex_lock(b->mtx);
  bool others = b->waiting.first && !is_own(relay, &b->waiting.last->row.writer) &&
                !can_combine_locked(relay);
  msg_mutex_unlock(b->mtx);
  if (others)
    msg_relay_wait(relay, MSG_RELAY_BRIEFLY, OTHERS_MS, NULL, NULL);
}

/* --- deferred commits ---------------------------------------------------------------------- */

void msg_relay_defer(msg_relay *relay, uint64_t serial) {
  msg_mutex_lock(relay->backlog.mtx);
  if (serial > relay->deferred_serial)
    relay->deferred_serial = serial;
  msg_mutex_unlock(relay->backlog.mtx);
}

bool msg_relay_extend_deferral(msg_relay *relay) {
  msg_mutex_lock(relay->backlog.mtx);
  const bool extends = relay->deferred_serial > 0;
  if (extends)
    relay->deferred_serial = relay->backlog.last_serial;
  msg_mutex_unlock(relay->backlog.mtx);
  return extends;
}

static bool needs_wait(msg_relay *r) {
  const msg_backlog *b = &r->backlog;
  msg_mutex_lock(b->mtx);
  const bool needs = b->waiting.first && b->waiting.first->serial <= r->deferred_serial &&
                     !r->is_stalled && msg_health_get(r->store) != MSG_HEALTH_DOWN;
  msg_mutex_unlock(b->mtx);
  return needs;
}

static int await_deferred(msg_relay *r, const msg_call *call, msg_err *err) {
  const int rc = msg_relay_wait(r, MSG_RELAY_PROGRESS, r->settings.write_timeout_ms, call, err);
  msg_mutex_lock(r->backlog.mtx);
  r->is_stalled = r->is_stalled || (rc == MSG_UNAVAILABLE && r->backlog.waiting.first);
  msg_mutex_unlock(r->backlog.mtx);
  return rc;
}

/* Takes a reference to the next relay to wait for. That reference keeps it in the list. */
static msg_relay *take_next(const msg_relay *after, const msg_store *store,
                            const msg_relay *except) {
  const int generation = msg_fork_generation();
  msg_global_lock();
  msg_relay *r = after ? after->next : relays;
  while (r && (r->refs == 0 || r->generation != generation || r->store != store || r == except ||
               !needs_wait(r)))
    r = r->next;
  if (r)
    r->refs++;
  msg_global_unlock();
  return r;
}

int msg_relay_await_deferred(const msg_store *store, const msg_relay *except, const msg_call *call,
                             msg_err *err) {
  int rc = MSG_OK;
  for (msg_relay *r = take_next(NULL, store, except), *next; r; r = next) {
    rc = await_deferred(r, call, err);
    next = rc == MSG_OK ? take_next(r, store, except) : NULL;
    msg_relay_release(r);
  }
  return rc;
}

/* --- starting and stopping ----------------------------------------------------------------- */

/* Returns false if the thread still waits for the network after `timeout_ms`. */
static bool stop_thread(msg_relay *r, int64_t timeout_ms) {
  const msg_backlog *b = &r->backlog;
  int64_t deadline_ms = msg_clock_mono_ms() + timeout_ms;
  msg_mutex_lock(b->mtx);
  r->stop = true;
  msg_cond_broadcast(b->changed);
  while (!r->stopped &&
         msg_cond_wait_until(b->changed, b->mtx, r->delivering ? deadline_ms : MSG_NEVER))
    continue;
  bool stopped = r->stopped;
  msg_mutex_unlock(b->mtx);
  return stopped;
}

static void free_relay(msg_relay *r) {
  msg_thread_join(r->thread);
  msg_backlog_clear(&r->backlog);
  msg_settings_clear(&r->settings);
  msg_registry_unref(r->store);
  msg_free(r);
}

/* Frees the relays that nobody uses. Those whose thread has not ended wait for the next call. */
static void reap(int64_t timeout_ms) {
  int generation = msg_fork_generation();
  msg_relay *unused = NULL;
  msg_global_lock();
  for (msg_relay **link = &relays; *link;) {
    msg_relay *r = *link;
    if (r->refs > 0 || r->generation != generation) {
      link = &r->next;
      continue;
    }
    *link = r->next;
    r->next = unused;
    unused = r;
  }
  msg_global_unlock();
  while (unused) {
    msg_relay *r = unused;
    unused = r->next;
    if (stop_thread(r, timeout_ms)) {
      free_relay(r);
      continue;
    }
    msg_global_lock();
    r->next = relays;
    relays = r;
    msg_global_unlock();
  }
}

/* Stops the threads before the driver's exit handlers run. What they leave stays in the files. */
static void stop_at_exit(void) {
  int generation = msg_fork_generation();
  int64_t deadline_ms = msg_clock_mono_ms() + CLOSE_MS;
  msg_global_lock();
  for (msg_relay *r = relays; r; r = r->next) {
    if (r->generation != generation || r->refs == 0)
      continue;
    r->refs++; /* This keeps the relay in the list. */
    msg_global_unlock();
    if (needs_wait(r))
      await_deferred(r, NULL, NULL);
    int64_t left_ms = deadline_ms - msg_clock_mono_ms();
    msg_relay_wait(r, MSG_RELAY_BRIEFLY, left_ms > 0 ? left_ms : 0, NULL, NULL);
    stop_thread(r, STOP_MS);
    msg_thread_detach(r->thread); /* The reference stays, so nobody will join it. */
    msg_global_lock();
  }
  msg_global_unlock();
  reap(STOP_MS);
}

/* Takes a reference to the matching relay. If there is none, `made` (or NULL) becomes it. */
static msg_relay *share(const msg_store *store, const msg_outbox_file *file, msg_relay *made) {
  int generation = msg_fork_generation();
  msg_global_lock();
  msg_relay *r = relays;
  while (r && (r->refs == 0 || r->generation != generation || r->store != store ||
               r->backlog.file.identity != file->identity ||
               r->backlog.file.read_only != file->read_only ||
               strcmp(r->backlog.file.path, file->path) != 0))
    r = r->next;
  if (made) {
    made->next = relays;
    relays = made;
  }
  r = r ? r : made;
  if (r)
    r->refs++;
  msg_global_unlock();
  return r;
}

int msg_relay_acquire(msg_store *store, const msg_settings *settings, const msg_outbox_ops *ops,
                      const msg_outbox_file *file, const msg_address *address, msg_relay **out,
                      msg_err *err) {
  static bool exit_once;
  msg_outbox_file identified = *file;
  ops->identify(&identified);
  *out = share(store, &identified, NULL);
  if (*out)
    return MSG_OK;

  msg_atexit_once(&exit_once, stop_at_exit);
  msg_relay *r = msg_zalloc(sizeof *r);
  if (!r)
    return msg_err_nomem(err);
  msg_registry_ref(store);
  r->store = store;
  r->queue_id = store->queue_id;
  r->generation = msg_fork_generation();
  r->retry.window_parts = FIRST_BATCHES;
  int rc = msg_settings_copy(&r->settings, settings) == MSG_OK
               ? msg_backlog_init(&r->backlog, ops, &identified, address, err)
               : msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_thread_start(&r->thread, "msg-relay", run, r, err);
  if (rc != MSG_OK) {
    free_relay(r);
    return rc;
  }
  *out = share(store, &identified, r);
  reap(0);
  return MSG_OK;
}

void msg_relay_finish(msg_relay *relay) {
  msg_backlog *b = &relay->backlog;
  msg_outbox_table *table;
  msg_global_lock();
  bool last = relay->refs == 1;
  msg_global_unlock();
  if (!last)
    return;
  if (needs_wait(relay))
    await_deferred(relay, NULL, NULL);
  else if (msg_health_require(relay->store, NULL) == MSG_OK)
    msg_relay_wait(relay, MSG_RELAY_BRIEFLY, CLOSE_MS, NULL, NULL);
  msg_mutex_lock(b->mtx);
  bool delivered = relay->deliveries > 0;
  msg_mutex_unlock(b->mtx);
  if (delivered && !b->file.read_only &&
      b->ops->open(NULL, &b->file, &b->address, MSG_OUTBOX_WRITE, 0, &table, NULL) == MSG_OK) {
    msg_backlog_clean(b, table, SIZE_MAX, NULL);
    b->ops->record(table, NULL); /* An offline node may have committed before it knew the id. */
    b->ops->close(table);
  }
}

void msg_relay_release(msg_relay *relay) {
  msg_global_lock();
  /* If two connections close at once, msg_relay_finish takes neither for the last. */
  while (relay->refs == 1 && needs_wait(relay)) {
    msg_global_unlock();
    await_deferred(relay, NULL, NULL);
    msg_global_lock();
  }
  bool last = --relay->refs == 0;
  msg_global_unlock();
  if (last)
    reap(STOP_MS);
}
