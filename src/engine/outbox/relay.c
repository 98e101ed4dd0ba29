/* relay.c - the relay's thread, which delivers one group of batches in each round. */
#include "base/mem.h"
#include "base/process.h"
#include "engine/node/node_int.h"
#include "engine/outbox/batches.h"
#include "engine/outbox/relay_state.h"

#define POLL_MS    1000 /* between checks for rows that a dead process has left */
#define REFRESH_MS 100  /* After a longer delay, a round reads the file again. */

/* The writer of the first waiting batch delivers next, so that the relays of a file do not abort
 * each other's transactions. Another relay takes over if that writer makes no progress. */
static bool is_left_to_writer_locked(msg_relay *r) {
  const msg_entry *entry = r->backlog.waiting.first;
  if (!entry || msg_relay_is_writer(r, &entry->row.writer))
    return false;
  int64_t now_ms = msg_clock_mono_ms(), age_ms = msg_clock_now_ms() - entry->row.created_ms;
  if (r->left_serial != entry->serial)
    r->left_since_ms = now_ms;
  r->left_serial = entry->serial;
  return age_ms >= 0 && age_ms < MSG_ABANDONED_MS && now_ms - r->left_since_ms < MSG_RELAY_TURN_MS;
}

/* Applies the holds and the first `n` records together with a list of receipts. */
static int apply(msg_relay *r, msg_session *session, const msg_batches *d,
                 const msg_receipt *receipts, size_t n, msg_err *err) {
  msg_unit_builder builder = {.unit.receipt = receipts};
  msg_actor actor = {.node = "", .process = msg_process_self(), .settings = &r->settings};
  int rc = msg_holds_add_changes(&d->holds, &builder, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_unit_builder_add(&builder, &d->records[i], err);
  if (rc == MSG_OK)
    rc = msg_backoff_apply(&r->retry, session, &actor, &builder.unit, n > 0 ? d->batches : 1, err);
  if (rc == MSG_TOOBIG && builder.unit.is_divisible)
    rc = MSG_LOCKED; /* This counts as no failure, and the next round takes fewer batches. */
  if (rc == MSG_OK && d->holds.last_serial > r->held_serial)
    r->held_serial = d->holds.last_serial;
  msg_unit_builder_clear(&builder);
  return rc;
}

/* On MSG_OK, d->outcomes tell what the store has recorded about each writer's batches. */
static int deliver(msg_relay *r, msg_session *session, msg_batches *d, bool left, msg_err *err) {
  msg_receipt *receipt = d->receipts;
  msg_receipt_state *outcome = d->outcomes;
  /* In a transaction, writing the receipt detects a replay. Asking first is only cheaper there. */
  if (r->in_doubt || !msg_store_has(r->store, MSG_CAP_WHOLE) || receipt->retry ||
      !msg_relay_is_writer(r, &receipt->writer)) {
    receipt->awaited = r->backlog.file.read_only ? NULL : &d->awaited;
    for (size_t i = 0; i < d->n; i++)
      if (d->records[i].message.wait_for) /* Without memory, the sweep decides about the set. */
        (void)msg_texts_note(&d->awaited, d->records[i].message.wait_for);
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
      msg_backoff_judge(&r->retry, err, receipt->last != receipt->first,
                        receipt->retry ? MSG_REFUSED_BEFORE : MSG_REFUSED_KEPT);
  /* A rejected batch stays alone, because a later one would restart the count of its rejections. */
  if (verdict == MSG_VERDICT_SPLIT || r->retry.rejections > 0)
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
static void notify_local_nodes(const msg_relay *r, const msg_batches *d) {
  if (d->n > 0 && d->records->kind == MSG_RECORD_EDIT)
    msg_deliver_doubt(r->store);
  for (size_t i = 0; i < d->n; i++) {
    msg_put put = {.message = &d->records[i].message};
    if (d->records[i].kind == MSG_RECORD_SEND && put.message->topic && !put.message->exclusive)
      msg_deliver_put(r->store, &(msg_unit){.puts = &put, .put_count = 1});
  }
}

static int note_outcomes_locked(msg_relay *r, const msg_batches *d) {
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
  msg_batches d = {0};
  msg_mutex_lock(b->mtx);
  /* Other processes have probably committed while this one waited for its turn. */
  if (r->waited && b->waiting.first && msg_relay_can_combine_locked(r) &&
      !is_left_to_writer_locked(r)) {
    msg_mutex_unlock(b->mtx);
    msg_backlog_refresh(b, NULL, MSG_REFRESH_ADDED, 0, NULL);
    msg_mutex_lock(b->mtx);
  }
  bool any = b->waiting.first && !r->stop, left = is_left_to_writer_locked(r);
  if (any)
    msg_batches_gather_locked(r, b->waiting.first, &d);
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
  msg_texts_clear(&d.awaited);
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
  int rc = msg_backoff_open_probe(&r->retry, r->store, &r->settings, &session, err);
  if (rc != MSG_OK)
    return rc;
  rc = session->ops->transaction.check(session, &(msg_unit){0}, err);
  session->ops->session_close(session);
  msg_health_report(r->store, rc == MSG_UNAVAILABLE ? MSG_HEALTH_DOWN : MSG_HEALTH_UP, err);
  msg_backoff_note_probe(&r->retry, rc);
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
    rc = msg_backoff_open(&r->retry, store, &r->settings, &session, err);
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

void msg_relay_run(msg_relay *r) {
  msg_backlog *b = &r->backlog;
  int64_t poll_ms = msg_clock_mono_ms() + POLL_MS;
  msg_mutex_lock(b->mtx);
  while (!r->stop && !msg_relay_is_done_locked(r)) {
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
    /* The first calls after an outage wait for its backlog. */
    r->is_stalled = r->is_stalled && msg_health_get(r->store) != MSG_HEALTH_DOWN;
    msg_backoff_note(&r->retry, &err);
    /* If it is another process's turn now, its receipt cannot have advanced yet. */
    if (err.rc == MSG_OK && b->waiting.first && msg_relay_can_combine_locked(r) &&
        is_left_to_writer_locked(r)) {
      err.rc = MSG_LOCKED;
      msg_backoff_note(&r->retry, &err);
    }
    r->waited = r->waited || err.rc == MSG_LOCKED;
    msg_cond_broadcast(b->changed);
  }
  r->stop = true;
  msg_cond_broadcast(b->changed);
  msg_mutex_unlock(b->mtx);
}

msg_backlog *msg_relay_backlog(msg_relay *relay) {
  return &relay->backlog;
}

const msg_settings *msg_relay_settings(const msg_relay *relay) {
  return &relay->settings;
}

msg_relay_status msg_relay_get_status(msg_relay *relay) {
  const msg_backlog *b = &relay->backlog;
  msg_mutex_lock(b->mtx);
  msg_relay_status status = {b->count, b->bytes, b->is_undecided, relay->retry.failures,
                             relay->retry.error};
  msg_mutex_unlock(b->mtx);
  return status;
}
