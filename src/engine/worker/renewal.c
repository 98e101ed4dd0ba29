#include "engine/worker/renewal.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "engine/dispatch/handoff.h"
#include "engine/node/exit_guard.h"
#include "engine/worker/claim_table.h"
#include "engine/worker/progress.h"

enum {
  CHUNK = 250,    /* A store call takes at most this many claims. */
  REPORT_MS = 100 /* After writing progress for this long, the thread looks at the leases again. */
};

static msg_renewal *renewals; /* The global lock guards this list of all handles. */

msg_renewal *msg_renewals_locked(void) {
  return renewals;
}

msg_claim_key msg_claim_key_of(const msg_oid *id, const char *token) {
  msg_claim_key key = {.id = *id};
  memcpy(key.token, token, strnlen(token, MSG_OID_HEX));
  return key;
}

/* --- a round: collect what is due, call the store, and apply its answers --------------------- */

typedef struct task {
  msg_claim_key key;
  int64_t lease_ms, timeout_ms, finished_ms;
  bool renews, checks, gives_up, releases, acks, reports;
  msg_value result; /* While the task acknowledges the job, it has the claim's result. */
  int rc;           /* This is the result of the write, and MSG_LOCKED if the claim was gone. */
  bool absent;      /* The read has not found the job. */
  bool doubted;     /* The read has found the job without this claim. */
} task;

typedef struct round_state {
  msg_node *node;
  renewer *renewer; /* If this is NULL, the round covers all claims on the node's queue. */
  msg_session *session;
  msg_err *failure; /* This may be NULL. */
  bool in_transaction;
  int64_t now_ms;
  int64_t outage_ms; /* A store call of the thread has last met an outage at this time. */
  enum { HANG_UNKNOWN, HANG_NONE, HANG_FOUND } hang;
  task *tasks;
  size_t n, cap;
} round_state;

static bool covers(const round_state *r, const msg_renewal *renewal) {
  return r->renewer ? renewal->renewer == r->renewer : shares_queue(renewal->node, r->node);
}

/* A worker may claim on several connections, so this looks at all that share the queue. */
static bool finds_hang_locked(round_state *r) {
  if (r->hang != HANG_UNKNOWN)
    return r->hang == HANG_FOUND;
  bool found = false;
  for (const msg_renewal *renewal = renewals; renewal; renewal = renewal->next)
    if (shares_queue(renewal->node, r->node))
      for (const claim *c = renewal->claims; c && !found; c = c->next)
        found = hangs(c, r->now_ms);
  r->hang = found ? HANG_FOUND : HANG_NONE;
  return found;
}

/* The wait of a third of the lease spares the jobs that a responsive worker is about to start or
 * to settle. No worker can do that during an outage, so the wait begins anew after one. */
static bool is_stuck_locked(round_state *r, const claim *c) {
  if (c->settles_alone && c->has_started)
    return false;
  int64_t since_ms = c->stopped_ms > r->outage_ms ? c->stopped_ms : r->outage_ms;
  return c->release_on_hang && state_of(c, r->now_ms) == MSG_CLAIM_HELD && !c->uncommitted &&
         !c->settling && c->deadline_ms == MSG_NEVER && c->pauses == 0 &&
         c->ack_at_ms == MSG_NEVER && r->now_ms >= since_ms + third_of(c) && finds_hang_locked(r);
}

static bool runs_job_locked(const round_state *r) {
  for (const msg_renewal *renewal = renewals; renewal; renewal = renewal->next)
    if (renewal->running > 0 && shares_queue(renewal->node, r->node))
      return true;
  return false;
}

static bool is_overdue_locked(const round_state *r, claim *c) {
  if (c->uncommitted || r->now_ms < c->start_by_ms)
    return false;
  c->start_by_ms = r->now_ms + c->wait_ms + SLOT_GRACE_MS;
  return c->is_ahead || runs_job_locked(r);
}

/* Adds a task for the claim if one is due, and moves the claim's times on. */
static void plan_locked(round_state *r, claim *c) {
  task t = {.key = c->key, .lease_ms = c->lease_ms, .timeout_ms = c->timeout_ms};
  bool timed_out = r->now_ms >= c->deadline_ms;
  if (r->renewer && !c->uncommitted && r->now_ms >= c->ack_at_ms) {
    r->tasks[r->n++] =
        (task){.key = c->key, .finished_ms = c->finished_ms, .acks = true, .result = c->result};
    c->result = (msg_value){0};
    c->ack = ACK_WRITING;
    c->ack_at_ms = MSG_NEVER;
  }
  if (c->ack == ACK_WRITING)
    return;
  if (r->renewer && (is_overdue_locked(r, c) || is_stuck_locked(r, c)))
    release_locked(c, r->now_ms);
  if (r->now_ms >= c->check_at_ms) {
    c->check_at_ms = r->now_ms + CHECK_MS;
    t.checks = !c->uncommitted && !c->settling && !timed_out;
  }
  if (r->now_ms >= c->renew_at_ms || (r->in_transaction && r->now_ms >= stale_at(c, r->now_ms))) {
    c->renew_at_ms = r->now_ms + third_of(c);
    t.releases = c->released && !c->settling && !r->in_transaction;
    /* A local transaction that has claimed or settled holds the write lock until its end. */
    t.renews = !timed_out && !t.releases && (!c->uncommitted || r->in_transaction) &&
               !(c->settling && msg_store_has(r->node->store, MSG_CAP_HOST_TXN));
    /* The handler hangs, and its lease is about to end without a recorded reason. */
    t.gives_up = timed_out && !c->uncommitted && !c->settling && !r->in_transaction &&
                 r->now_ms >= c->renewed_ms + 2 * third_of(c);
  }
  t.reports = r->renewer && c->progress_changed && r->now_ms >= c->report_at_ms;
  if (t.renews || t.checks || t.gives_up || t.releases || t.reports)
    r->tasks[r->n++] = t;
}

/* Returns when the next round is due. */
static int64_t collect_locked(round_state *r) {
  int64_t due_ms = MSG_NEVER;
  r->hang = HANG_UNKNOWN;
  for (msg_renewal *renewal = renewals; renewal; renewal = renewal->next) {
    if (!covers(r, renewal))
      continue;
    if (renewal->due_ms <= r->now_ms || (r->in_transaction && renewal->stale_ms <= r->now_ms)) {
      renewal->due_ms = renewal->stale_ms = MSG_NEVER;
      for (claim *c = renewal->claims, *next; c; c = next) {
        next = c->next;
        if (c->state != MSG_CLAIM_HELD && r->now_ms >= c->renew_at_ms) {
          if (!(c->release_on_hang && hangs(c, r->now_ms))) {
            msg_claim_remove_locked(c);
            continue;
          }
          msg_claim_finish_locked(c, c->state, r->now_ms); /* Later claims must find the hang. */
        }
        if (msg_grow(&r->tasks, &r->cap, r->n + 1, sizeof *r->tasks) == MSG_OK)
          plan_locked(r, c);
        msg_claim_note_times_locked(c, r->now_ms);
      }
    }
    due_ms = earlier(due_ms, renewal->due_ms);
  }
  return due_ms;
}

static int note_buffered(void *arg, const msg_message *m) {
  (void)m;
  task *t = arg;
  *t = (task){.key = t->key, .result = t->result, .reports = t->reports, .rc = MSG_BUSY};
  return MSG_OK;
}

static void note_failure(round_state *r, int rc, msg_err *err) {
  err->rc = rc;
  if (rc == MSG_UNAVAILABLE)
    r->outage_ms = msg_clock_mono_ms();
  if (r->failure && rc != MSG_OK && rc != MSG_NOTFOUND)
    *r->failure = *err;
}

/* Returns the earlier time. */
static int64_t note_write(const round_state *r, int64_t at_ms) {
  if (!r->renewer)
    return 0;
  msg_global_lock();
  const int64_t earlier_ms = r->renewer->wrote_at_ms;
  r->renewer->wrote_at_ms = at_ms;
  msg_global_unlock();
  return earlier_ms;
}

bool msg_renewal_has_written(const msg_node *node, int64_t since_ms) {
  bool found = false;
  msg_global_lock();
  for (const msg_renewal *r = renewals; r && !found; r = r->next)
    found = r->renewer && r->renewer->wrote_at_ms >= since_ms && shares_queue(r->node, node);
  msg_global_unlock();
  return found;
}

static bool shares_call(const task *first, const task *t) {
  if (first->acks)
    return t->acks;
  return first->releases ? t->releases : t->renews && t->lease_ms == first->lease_ms;
}

/* Consecutive releases or acknowledgements share a store call, and so do renewals of the same
 * length. After a failure, the remaining ones fail without a call. */
static void write_tasks(round_state *r) {
  int rc = MSG_OK;
  msg_settle_item items[CHUNK];
  for (size_t i = 0, n; i < r->n; i += n ? n : 1) {
    task *first = &r->tasks[i];
    char reason[80];
    msg_settle how = {.verb = MSG_SETTLE_EXTEND, .lease_ms = first->lease_ms};
    for (n = 0; n < CHUNK && i + n < r->n && shares_call(first, &first[n]);)
      n++;
    if (first->releases)
      how = (msg_settle){.verb = MSG_SETTLE_RELEASE, .refund = true};
    if (first->acks)
      how = (msg_settle){.verb = MSG_SETTLE_ACK, .is_worker = true};
    if (first->gives_up) {
      (void)snprintf(reason, sizeof reason, "The handler exceeded its timeout of %lld ms.",
                     (long long)first->timeout_ms);
      how = (msg_settle){
          .verb = MSG_SETTLE_RELEASE, .backoff = true, .failed = true, .reason = reason};
      n = 1;
    }
    msg_call call = {.session = r->session, .finished_ms = 1};
    for (size_t k = 0; k < n; k++) {
      items[k] = (msg_settle_item){.id = first[k].key.id,
                                   .token = first[k].key.token,
                                   .result = first->acks ? &first[k].result : NULL};
      if (first[k].finished_ms > call.finished_ms)
        call.finished_ms = first[k].finished_ms;
    }
    msg_err err = MSG_ERR_INIT;
    if (n > 0 && rc == MSG_OK) {
      const int64_t earlier_ms = note_write(r, MSG_NEVER);
      rc = msg_node_settle(r->node, &call, &how, items, n, &err);
      note_write(r, rc == MSG_OK ? msg_clock_mono_ms() : earlier_ms);
      note_failure(r, rc, &err);
    }
    for (size_t k = 0; k < n; k++) {
      first[k].rc = rc == MSG_OK && !items[k].done ? MSG_LOCKED : rc;
      first[k].checks |= first[k].rc == MSG_LOCKED; /* The read tells a cancellation from a loss. */
    }
    if (rc == MSG_BUSY && !msg_session_is_local(r->session))
      rc = MSG_OK; /* These jobs have to follow the outbox, which must not hold up a renewal. */
  }
}

/* A read costs less than a renewal, and works while another connection has the write lock. */
static void read_tasks(round_state *r, task *tasks, size_t n) {
  msg_filter filter;
  msg_find *find = NULL;
  msg_message m;
  msg_err err = MSG_ERR_INIT;
  msg_filter_init(&filter);
  filter.bare = filter.ignores_locks = true;
  filter.unused = MSG_FIELDS_PAYLOAD;
  int rc = MSG_OK;
  for (task *t = tasks; rc == MSG_OK && t < tasks + n; t++)
    if ((t->absent = t->checks))
      rc = msg_filter_add_id(&filter, &t->key.id);
  if (rc == MSG_OK && filter.id_count > 0)
    rc = MSG_STORE(r, r->session, admin.find, &filter, &find, &err);
  while (rc == MSG_OK && find && (rc = find->ops->find_next(find, &m, &err)) == MSG_OK) {
    for (task *t = tasks; t < tasks + n; t++) {
      if (t->checks && msg_oid_cmp(&t->key.id, &m.id) == 0) {
        t->absent = false;
        t->doubted = m.state != MSG_STATE_CLAIMED || strcmp(m.token, t->key.token) != 0;
      }
    }
    msg_message_clear(&m);
  }
  if (find)
    find->ops->find_close(find);
  msg_filter_clear(&filter);
  note_failure(r, rc, &err);
  for (size_t i = 0; rc != MSG_NOTFOUND && i < n; i++)
    tasks[i].absent = false;
}

static void apply_ack_locked(const round_state *r, claim *c, task *t) {
  c->ack = t->rc == MSG_OK ? ACK_WRITTEN : ACK_NONE;
  if (t->rc == MSG_OK) {
    msg_claim_finish_locked(c, MSG_CLAIM_LOST, r->now_ms);
  } else {
    c->is_ack_in_doubt |= t->rc == MSG_UNAVAILABLE;
    c->result = t->result;
    t->result = (msg_value){0};
    c->ack_at_ms = msg_clock_mono_ms() + (t->rc == MSG_BUSY ? LOCKED_RETRY_MS : CHECK_MS);
  }
}

static void apply_locked(const round_state *r, task *t) {
  claim *c = msg_claim_find_locked(&t->key.id, t->key.token, NULL);
  if (c && r->renewer && c->ack == ACK_WRITING)
    apply_ack_locked(r, c, t);
  msg_value_clear(&t->result);
  if (!c || c->state != MSG_CLAIM_HELD)
    return;
  if (t->doubted) /* The job is still there, so no acknowledgement has removed it. */
    c->is_ack_in_doubt = false;
  if (t->absent && c->is_ack_in_doubt)
    c->ack = ACK_WRITTEN;
  /* After the lease has ended, another worker may have finished the job. */
  bool in_lease = r->now_ms < c->renewed_ms + c->lease_ms;
  if (t->renews && t->rc == MSG_OK)
    c->renewed_ms = r->now_ms;
  if ((t->absent && !c->sender_deletes) || t->rc == MSG_LOCKED ||
      ((t->gives_up || t->releases) && t->rc == MSG_OK)) {
    msg_claim_finish_locked(c, t->absent && in_lease ? MSG_CLAIM_CANCELLED : MSG_CLAIM_LOST,
                            r->now_ms);
  } else if (t->rc != MSG_OK && !t->acks) {
    int64_t pause_ms = t->rc == MSG_BUSY ? LOCKED_RETRY_MS : CHECK_MS;
    c->renew_at_ms = earlier(c->renew_at_ms, msg_clock_mono_ms() + pause_ms);
  } else if (t->doubted || t->absent) {
    c->renew_at_ms = r->now_ms; /* The lease may only have lapsed, which a renewal finds out. */
  }
  msg_claim_schedule_locked(c, r->now_ms);
}

static void perform(round_state *r) {
  /* The session does not wait for the write lock, so that nobody waits for the thread. */
  int rc = r->session ? MSG_OK : msg_node_open_session(r->node, 0, &r->session, NULL);
  for (task *t = r->tasks; t < r->tasks + r->n; t++) {
    t->rc = rc;
    msg_handoff_find(r->node, &t->key.id, note_buffered, t); /* The store lacks such a job yet. */
  }
  if (rc == MSG_OK)
    write_tasks(r);
  for (size_t i = 0; rc == MSG_OK && i < r->n; i += CHUNK)
    read_tasks(r, &r->tasks[i], r->n - i < CHUNK ? r->n - i : CHUNK);
  msg_global_lock();
  for (size_t i = 0; i < r->n; i++)
    apply_locked(r, &r->tasks[i]);
  msg_global_unlock();
  int64_t end_ms = msg_clock_mono_ms() + REPORT_MS;
  for (task *t = r->tasks; t < r->tasks + r->n && msg_clock_mono_ms() < end_ms; t++)
    if (t->reports)
      msg_progress_write(r->node, t->rc == MSG_OK ? r->session : NULL, &t->key, NULL);
}

void msg_renewal_run(msg_node *node, msg_session *session, msg_err *failure) {
  round_state r = {
      .failure = failure, .node = node, .session = session, .now_ms = msg_clock_mono_ms()};
  r.in_transaction = session->ops->transaction.blocks_writers(session);
  msg_global_lock();
  collect_locked(&r);
  msg_global_unlock();
  if (r.n > 0)
    perform(&r);
  msg_free(r.tasks);
}

/* --- the thread ---------------------------------------------------------------------------- */

static void run(void *arg) {
  renewer *self = arg;
  round_state r = {.node = self->node, .renewer = self};
  for (;;) {
    uint32_t seen = msg_gate_read(self->gate);
    r.now_ms = msg_clock_mono_ms();
    r.n = 0;
    if (!msg_exit_guard_enter())
      return;
    msg_global_lock();
    bool stops = self->users == 0;
    int64_t wake_at_ms = collect_locked(&r);
    if (r.now_ms < self->linger_until_ms)
      wake_at_ms = earlier(wake_at_ms, r.now_ms + CHECK_MS);
    self->wake_at_ms = wake_at_ms;
    msg_global_unlock();
    if (r.n > 0)
      perform(&r);
    msg_exit_guard_leave();
    if (stops)
      break;
    if (r.n == 0) /* The least pause matters only when memory is out. */
      msg_gate_sleep(self->gate, seen, wake_at_ms > r.now_ms ? wake_at_ms : r.now_ms + 1);
  }
  if (r.session)
    r.session->ops->session_close(r.session);
  msg_free(r.tasks);
}

int msg_renewal_open(msg_node *node, bool threaded, msg_host_guard guard, msg_renewal **out,
                     msg_err *err) {
  msg_renewal *renewal = msg_zalloc(sizeof *renewal);
  renewer *made = threaded ? msg_zalloc(sizeof *made) : NULL;
  msg_gate *gate = made ? msg_gate_new() : NULL;
  if (!renewal || (threaded && !gate)) {
    msg_gate_free(gate);
    msg_free(made);
    msg_free(renewal);
    return msg_err_nomem(err);
  }
  if (made)
    *made = (renewer){.node = node, .gate = gate};
  msg_global_lock();
  *renewal = (msg_renewal){.next = renewals,
                           .node = node,
                           .renewer = made,
                           .due_ms = MSG_NEVER,
                           .stale_ms = MSG_NEVER,
                           .guard = guard};
  for (const msg_renewal *other = renewals; made && other; other = other->next)
    if (other->node == node && other->renewer)
      renewal->renewer = other->renewer;
  if (made)
    renewal->renewer->users++;
  renewals = renewal;
  msg_global_unlock();

  int rc = MSG_OK;
  if (made && renewal->renewer == made) {
    msg_exit_guard_install(node->store);
    rc = msg_thread_start(&made->thread, "msg-renew", run, made, err);
  } else {
    msg_gate_free(gate);
    msg_free(made);
  }
  if (rc == MSG_OK)
    *out = renewal;
  else
    msg_renewal_close(renewal);
  return rc;
}

bool msg_renewal_is_threaded(const msg_renewal *renewal) {
  return renewal && renewal->renewer;
}

void msg_renewal_stop_thread(msg_renewal *renewal) {
  if (!msg_renewal_is_threaded(renewal))
    return;
  renewer *shared = renewal->renewer;
  msg_global_lock();
  renewal->renewer = NULL;
  bool last = --shared->users == 0;
  msg_global_unlock();
  if (!last)
    return;
  msg_gate_move(shared->gate);
  msg_thread_join(shared->thread);
  msg_gate_free(shared->gate);
  msg_free(shared);
}

void msg_renewal_close(msg_renewal *renewal) {
  if (!renewal)
    return;
  msg_global_lock();
  for (claim *c = renewal->claims, *next; c; c = next) {
    next = c->next;
    msg_claim_remove_locked(c);
  }
  msg_renewal **at = &renewals;
  while (*at != renewal)
    at = &(*at)->next;
  *at = renewal->next;
  for (const msg_renewal *other = renewals; other; other = other->next)
    for (claim *c = other->claims; c; c = c->next)
      c->reporter = c->reporter == renewal ? NULL : c->reporter;
  msg_global_unlock();
  msg_renewal_stop_thread(renewal);
  msg_free(renewal);
}
