#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "engine/outbox/lookup.h"
#include "engine/outbox/relays.h"

#include <string.h>

/* A row of another process may be delivered already, which the relay finds out within this time. */
enum { RECEIPTS_MS = 100 };

/* These are sets of the results of msg_channel_refresh. */
enum {
  NO_LOAD = 0,
  BUSY = 1U << MSG_BUSY,
  NO_TABLE = 1U << MSG_NOTFOUND,
  ABORTED = 1U << MSG_NOMEM | 1U << MSG_INTERRUPTED
};

/* This says what a call does at each file. */
enum action {
  WAIT,         /* It waits without scanning the backlog. */
  SCAN,         /* It waits if a scan finds one of the barrier's rows. */
  ASK_RECEIPTS, /* It does the same, but a wait of RECEIPTS_MS comes first. */
  ASK_STORE     /* If a scan finds a row, the store tells whether the call has to wait. */
};

static const struct rule {
  /* Loading the rows of other processes ends the call with these results. It ignores the others,
   * because a file that this node can never read must not stop it. */
  unsigned load_stops;
  enum action action;
  enum msg_relay_wait wait;
} RULES[] = {
    [MSG_BARRIER_ALL] = {ABORTED, WAIT, MSG_RELAY_PROGRESS},
    [MSG_BARRIER_OPEN] = {ABORTED, WAIT, MSG_RELAY_BRIEFLY},
    [MSG_BARRIER_REDELIVERY] = {BUSY | NO_TABLE, WAIT, MSG_RELAY_PROGRESS},
    [MSG_BARRIER_JOB] = {BUSY | ABORTED, ASK_RECEIPTS, MSG_RELAY_PROGRESS},
    [MSG_BARRIER_SETTLEMENTS] = {BUSY | ABORTED, ASK_RECEIPTS, MSG_RELAY_PROGRESS},
    [MSG_BARRIER_EDITS] = {ABORTED, SCAN, MSG_RELAY_PROGRESS},
    [MSG_BARRIER_CLAIMS] = {NO_LOAD, SCAN, MSG_RELAY_PROGRESS},
    [MSG_BARRIER_MEMBERS] = {NO_LOAD, ASK_STORE, MSG_RELAY_PROGRESS},
    [MSG_BARRIER_OWN_ROWS] = {NO_LOAD, SCAN, MSG_RELAY_BRIEFLY},
};

/* --- scanning a backlog -------------------------------------------------------------------- */

/* A scan returns the last of these values that applies to one of the barrier's rows. */
enum finding { NOTHING, WAITING_ROW, ACKNOWLEDGEMENT, REFUSED_STEP };

static bool names_job(const msg_channel *channel, const msg_barrier *barrier, const msg_oid *id) {
  if (barrier->kind == MSG_BARRIER_JOB)
    return msg_oid_cmp(id, barrier->job) == 0;
  for (size_t i = 0; i < barrier->n; i++)
    if (msg_oid_cmp(id, &barrier->items[i].id) == 0)
      return true;
  return msg_buffer_find_id(&channel->txn->buffer, channel->store, id, true) != NULL;
}

static bool names_row(const msg_channel *channel, const msg_barrier *barrier,
                      const msg_summary *row) {
  const bool settles = msg_record_kind_settles(row->kind), edits = row->kind == MSG_RECORD_EDIT;
  if (barrier->keyed) /* A settlement does not name the key of the job that it finishes. */
    return (settles && barrier->keyed->keeps) ||
           (row->key && strcmp(row->key, barrier->keyed->key) == 0);
  if (barrier->removes && row->waits_for_set)
    return true;
  switch (barrier->kind) {
  case MSG_BARRIER_SETTLEMENTS: return settles || edits;
  case MSG_BARRIER_EDITS: return edits;
  case MSG_BARRIER_JOB: return !msg_summary_is_step(row) && names_job(channel, barrier, &row->job);
  case MSG_BARRIER_CLAIMS:
    return (settles || edits || msg_summary_is_step(row)) && names_job(channel, barrier, &row->job);
  default: return true; /* The scan selects the rows of the other kinds by their serials. */
  }
}

static enum finding scan(const msg_channel *channel, const msg_barrier *barrier,
                         const msg_channel_file *f) {
  const msg_backlog *b = msg_relay_backlog(f->relay);
  const enum msg_barrier_kind kind = barrier->kind;
  const enum finding enough = kind == MSG_BARRIER_JOB ? ACKNOWLEDGEMENT : WAITING_ROW;
  enum finding found = NOTHING;
  msg_mutex_lock(b->mtx);
  /* An earlier version may have stored a step as refused, so such a step gets another attempt. */
  for (const msg_entry *e = b->refused.first; kind == MSG_BARRIER_CLAIMS && e; e = e->next)
    if (!msg_record_kind_settles(e->summary.kind) && names_row(channel, barrier, &e->summary))
      found = REFUSED_STEP;
  const uint64_t last_serial = kind == MSG_BARRIER_OWN_ROWS  ? f->last_serial
                               : kind == MSG_BARRIER_MEMBERS ? b->member_serial
                               : kind == MSG_BARRIER_EDITS   ? b->complex_serial
                                                             : b->last_serial;
  for (const msg_entry *e = b->waiting.first; found < enough && e && e->serial <= last_serial;
       e = e->next)
    if (names_row(channel, barrier, &e->summary))
      found = enough == ACKNOWLEDGEMENT && e->summary.acknowledges ? enough : WAITING_ROW;
  msg_mutex_unlock(b->mtx);
  return found;
}

/* --- waiting ------------------------------------------------------------------------------- */

static int wait_for_file(const msg_channel *channel, const msg_call *call,
                         const msg_barrier *barrier, const msg_channel_file *f,
                         enum msg_relay_wait how, int64_t timeout_ms, msg_err *err) {
  const msg_call *own_call = &channel->own_call;
  if (RULES[barrier->kind].action == ASK_RECEIPTS) {
    if (msg_relay_wait(f->relay, MSG_RELAY_BRIEFLY, RECEIPTS_MS, own_call, NULL) == MSG_OK)
      return MSG_OK;
    if (scan(channel, barrier, f) == ACKNOWLEDGEMENT)
      return MSG_NOTFOUND;
  }
  int rc = msg_relay_wait(f->relay, how, timeout_ms, call ? call : own_call, err);
  if (barrier->kind != MSG_BARRIER_OWN_ROWS || rc == MSG_OK || rc == MSG_INTERRUPTED)
    return rc;
  /* The relay's wait also covers the later rows of other connections, which may stay behind. */
  return scan(channel, barrier, f) == NOTHING ? MSG_OK : rc;
}

static int wait_if_member(msg_channel *channel, const msg_call *call, const msg_barrier *barrier,
                          msg_err *err) {
  msg_list claims = MSG_LIST_INIT;
  bool is_member = false;
  int rc = msg_channel_read_messages(channel, barrier->items, barrier->n, 1U << MSG_STATE_CLAIMED,
                                     true, &claims, err);
  for (size_t i = 0; i < claims.n; i++)
    is_member = is_member || claims.at[i].part_of;
  msg_list_clear(&claims);
  if (rc != MSG_OK || !is_member)
    return rc;
  return msg_barrier_wait(channel, call, (msg_barrier){.kind = MSG_BARRIER_ALL}, err);
}

int msg_barrier_await_deferred(const msg_channel *channel, const msg_call *call,
                               const msg_channel_file *except, msg_err *err) {
  msg_err own = MSG_ERR_INIT;
  const int rc = msg_relays_await_deferred(channel->store, except ? except->relay : NULL,
                                           call ? call : &channel->own_call, &own);
  if (rc == MSG_INTERRUPTED)
    return msg_err_set(err, rc, "%s", own.text);
  if (rc != MSG_OK)
    channel->txn->warn(own.text);
  return MSG_OK;
}

int msg_barrier_wait(msg_channel *channel, const msg_call *call, msg_barrier barrier,
                     msg_err *err) {
  const struct rule *rule = &RULES[barrier.kind];
  /* A key or a job may come from a deferred commit to a file that this channel does not follow. */
  const msg_channel_file *followed = channel->settings.outbox ? channel->files : NULL;
  if ((barrier.kind == MSG_BARRIER_ALL || barrier.kind == MSG_BARRIER_JOB) &&
      msg_barrier_await_deferred(channel, call, followed, err) != MSG_OK)
    return MSG_INTERRUPTED;
  if (rule->load_stops != NO_LOAD) {
    if (!channel->settings.outbox)
      return MSG_OK;
    int rc = barrier.kind == MSG_BARRIER_EDITS
                 ? msg_channel_load_edits(channel, err)
                 : msg_channel_refresh(channel, MSG_REFRESH_ADDED, err);
    if (rule->load_stops & 1U << rc)
      return rc;
  }
  /* A connection's own rows may be in any of its channels to the store, and share one timeout. */
  const bool own_rows = barrier.kind == MSG_BARRIER_OWN_ROWS;
  const int64_t timeout_ms = barrier.no_wait ? 0 : channel->settings.write_timeout_ms;
  const int64_t began_ms = msg_clock_mono_ms();
  for (const msg_channel *c = channel->txn->channels; c; c = c->next) {
    if (own_rows ? c->store != channel->store : c != channel)
      continue;
    for (const msg_channel_file *f = c->files; f; f = f->next) {
      if (barrier.kind == MSG_BARRIER_OPEN && !barrier.no_wait &&
          msg_relay_extend_deferral(f->relay))
        continue;
      const enum finding found =
          rule->action == WAIT && !barrier.keyed ? WAITING_ROW : scan(channel, &barrier, f);
      if (found == NOTHING)
        continue;
      if (rule->action == ASK_STORE)
        return wait_if_member(channel, call, &barrier, err);
      const enum msg_relay_wait how = found == REFUSED_STEP ? MSG_RELAY_FLUSH
                                      : barrier.is_patient  ? MSG_RELAY_PROGRESS
                                                            : rule->wait;
      const int64_t left_ms = timeout_ms - (own_rows ? msg_clock_mono_ms() - began_ms : 0);
      int rc = wait_for_file(channel, call, &barrier, f, how, left_ms > 0 ? left_ms : 0, err);
      if (rc != MSG_OK)
        return rc;
    }
  }
  return MSG_OK;
}
