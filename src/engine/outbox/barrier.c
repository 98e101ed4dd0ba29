#include "engine/outbox/barrier.h"

#include <string.h>

#include "engine/outbox/files.h"
#include "engine/outbox/lookup.h"
#include "engine/outbox/relays.h"

/* A row of another process may be delivered already, which the relay finds out within this time. */
enum { RECEIPTS_MS = 100 };

typedef struct barrier {
  msg_channel *channel; /* This may be NULL. */
  const msg_call *call;
  msg_operation operation;
  msg_outbox_order order;
} barrier;

/* --- finding the rows ---------------------------------------------------------------------- */

/* The entries up to a serial are delivered first, so these numbers say what to wait for. */
typedef struct finding {
  uint64_t required, awaited;
  bool has_acknowledgement, has_refused_step, has_member;
} finding;

static bool names_job(const barrier *b, const msg_oid *id) {
  const msg_operation *op = &b->operation;
  if (op->job && msg_oid_cmp(id, op->job) == 0)
    return true;
  for (size_t i = 0; op->unit && i < op->unit->settle_count; i++)
    for (size_t k = 0; k < op->unit->settles[i].n; k++)
      if (msg_oid_cmp(id, &op->unit->settles[i].items[k].id) == 0)
        return true;
  return op->kind != MSG_OPERATION_JOB && b->channel &&
         msg_buffer_find_id(&b->channel->txn->buffer, b->channel->store, id, true);
}

static bool is_about_job(const barrier *b, const msg_summary *row) {
  return (b->order.job_kinds & 1U << row->kind) && names_job(b, &row->job);
}

static void scan_locked(const barrier *b, const msg_backlog *backlog, finding *found) {
  const msg_outbox_order *order = &b->order;
  const msg_entry *first = backlog->waiting.first;
  found->has_member = order->asks_for_members && first && first->serial <= backlog->member_serial;
  if (order->kinds == MSG_ALL_RECORDS) {
    found->required = backlog->last_serial;
    return;
  }
  /* A long backlog of sends must not slow down the calls that cannot depend on them. */
  const bool selects_sends = order->key || (order->job_kinds & 1U << MSG_RECORD_SEND);
  const uint64_t last = selects_sends                     ? backlog->last_serial
                        : order->kinds | order->job_kinds ? backlog->change_serial
                                                          : 0;
  for (const msg_entry *e = first; e && e->serial <= last; e = e->next) {
    const msg_summary *row = &e->summary;
    const bool has_job = is_about_job(b, row);
    if (has_job || (order->kinds & 1U << row->kind) ||
        (order->waiting_jobs && row->waits_for_set) ||
        (order->key && row->key && strcmp(row->key, order->key) == 0))
      found->required = e->serial;
    found->has_acknowledgement |= has_job && row->acknowledges;
  }
  /* An earlier version may have stored a step as refused, so such a step gets another attempt. */
  const bool follows_steps = order->job_kinds & 1U << MSG_RECORD_STEP;
  for (const msg_entry *e = backlog->refused.first; follows_steps && e; e = e->next)
    if (!msg_record_kind_settles(e->summary.kind) && is_about_job(b, &e->summary))
      found->has_refused_step = true;
}

static const msg_channel_file *file_of(const msg_channel *channel, const msg_relay *relay) {
  const msg_channel_file *f = channel->files;
  while (f && f->relay != relay)
    f = f->next;
  return f;
}

static finding find(const barrier *b, msg_relay *relay) {
  const msg_channel *channel = b->channel;
  const msg_backlog *backlog = msg_relay_backlog(relay);
  const bool is_followed =
      channel ? channel->settings.outbox && file_of(channel, relay) : !backlog->file.read_only;
  const bool is_own_file = b->operation.file
                               ? relay == b->operation.file
                               : is_followed && channel && relay == channel->files->relay;
  finding found = {};
  msg_mutex_lock(backlog->mtx);
  if (is_followed)
    scan_locked(b, backlog, &found);
  /* A connection's own rows may be in any of its channels to the store. */
  for (const msg_channel *c = channel && b->order.own_rows ? channel->txn->channels : NULL; c;
       c = c->next) {
    const msg_channel_file *f = file_of(c, relay);
    if (f && f->last_serial > found.required)
      found.required = f->last_serial;
  }
  if (b->order.awaits == MSG_AWAITS_FILE && is_followed)
    found.awaited = backlog->last_serial;
  else if (b->order.awaits > (is_own_file ? MSG_AWAITS_OTHER_FILES : MSG_AWAITS_NOTHING))
    found.awaited = backlog->deferred_serial;
  const msg_entry *first = backlog->waiting.first;
  if (!first || first->serial > found.required)
    found.required = 0;
  if (!first || first->serial > found.awaited ||
      (b->call->finished_ms && first->row.created_ms > b->call->finished_ms))
    found.awaited = 0;
  msg_mutex_unlock(backlog->mtx);
  return found;
}

/* --- waiting ------------------------------------------------------------------------------- */

/* A file that this node can never read must not stop it, so most errors are ignored. */
static int load(const barrier *b, msg_err *err) {
  const enum msg_load how = b->order.load;
  if (how == MSG_LOAD_NOTHING || !b->channel || !b->channel->settings.outbox)
    return MSG_OK;
  const int rc = how == MSG_LOAD_RECENT ? msg_channel_load_edits(b->channel, err)
                                        : msg_channel_refresh(b->channel, MSG_REFRESH_ADDED, err);
  const bool stops = rc == MSG_NOMEM || rc == MSG_INTERRUPTED ||
                     (rc == MSG_BUSY && how == MSG_LOAD_REQUIRED) ||
                     (rc == MSG_NOTFOUND && b->operation.kind == MSG_OPERATION_REDELIVERY);
  return stops ? rc : MSG_OK;
}

static int wait_for_relay(const barrier *b, msg_relay *relay, bool *has_member, msg_err *err) {
  const msg_channel *channel = b->channel;
  if (!channel && b->order.load >= MSG_LOAD_NOW)
    msg_backlog_refresh(msg_relay_backlog(relay), NULL, MSG_REFRESH_ADDED, 0, NULL);
  const finding found = find(b, relay);
  const bool awaits = found.awaited > found.required && msg_relay_is_moving(relay);
  *has_member |= found.has_member;
  if (b->call->finished_ms)
    return found.required || awaits ? msg_err_set(err, MSG_BUSY, "the outbox comes first") : MSG_OK;
  /* An acknowledgement always takes effect, so only its receipt is worth waiting for. */
  if (found.has_acknowledgement && b->operation.kind == MSG_OPERATION_JOB &&
      msg_relay_wait(relay, found.required, MSG_RELAY_BRIEFLY, RECEIPTS_MS, b->call, NULL) !=
          MSG_OK &&
      find(b, relay).has_acknowledgement)
    return MSG_NOTFOUND;
  const int64_t timeout_ms =
      (channel ? &channel->settings : msg_relay_settings(relay))->write_timeout_ms;
  int rc = MSG_OK;
  if (found.has_refused_step)
    rc = msg_relay_wait(relay, MSG_ALL_ENTRIES, MSG_RELAY_FLUSH, timeout_ms, b->call, err);
  else if (found.required)
    rc = msg_relay_wait(relay, found.required, MSG_RELAY_PROGRESS, timeout_ms, b->call, err);
  if (rc != MSG_OK || !awaits)
    return rc;
  msg_err why = MSG_ERR_INIT;
  if ((rc = msg_relay_await(relay, found.awaited, timeout_ms, b->call, &why)) == MSG_INTERRUPTED)
    return msg_err_set(err, rc, "%s", why.text);
  if (rc != MSG_OK && channel)
    channel->txn->warn(why.text);
  return MSG_OK;
}

static int ask_for_members(const barrier *b, bool *settles_member, msg_err *err) {
  const msg_unit *unit = b->operation.unit;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->settle_count; i++) {
    msg_list claims = MSG_LIST_INIT;
    rc = msg_lookup_messages(b->call->session, unit->settles[i].items, unit->settles[i].n,
                             1U << MSG_STATE_CLAIMED, true, &claims, err);
    for (size_t k = 0; k < claims.n; k++)
      *settles_member |= claims.at[k].part_of != NULL;
    msg_list_clear(&claims);
  }
  return rc;
}

int msg_barrier_wait(msg_channel *channel, const msg_call *call, msg_operation operation,
                     msg_err *err) {
  call = call ? call : &channel->own_call;
  const msg_store *store = call->session->store;
  if (!channel && !msg_store_has(store, MSG_CAP_SERVER))
    return MSG_OK;
  operation.is_offline = channel && channel->settings.offline;
  operation.has_claimed_members = store->has_claimed_members;
  const barrier b = {channel, call, operation, msg_outbox_order_of(&operation)};
  bool has_member = false;
  int rc = load(&b, err);
  for (msg_relay *relay = NULL; (relay = msg_relays_next(relay, store));)
    if (rc == MSG_OK)
      rc = wait_for_relay(&b, relay, &has_member, err);
  if (rc == MSG_OK && has_member)
    rc = ask_for_members(&b, &operation.settles_member, err);
  return rc == MSG_OK && has_member && operation.settles_member
             ? msg_barrier_wait(channel, call, operation, err)
             : rc;
}
