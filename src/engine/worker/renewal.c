#include "engine/worker/renewal.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "engine/dispatch/handoff.h"
#include "engine/node/exit_guard.h"

enum {
  BUCKETS = 1024,
  CHUNK = 250,          /* A store call takes at most this many claims. */
  CHECK_MS = 1000,      /* Each claim is read this often, to notice a cancellation. */
  LOCKED_RETRY_MS = 23, /* This drifts against the period of the workers' pauses, and meets one. */
  LINGER_MS = 30000,    /* The thread keeps its pace for this long, so that no claim wakes it. */
  REMEMBER_MS = 600000, /* The state of a claim that nobody settles is kept for this long. */
};

/* The global lock guards all members of these three structs that change. It is never held during
 * a store call. All times are monotonic. */
typedef struct claim {
  msg_claim_key key;
  struct claim *next_in_bucket, *next, **link;
  msg_renewal *owner;
  int64_t lease_ms, renewed_ms, renew_at_ms, check_at_ms;
  int64_t timeout_ms, deadline_ms;
  enum msg_claim_state state; /* Any state but MSG_CLAIM_HELD ends the work on the claim. */
  bool uncommitted, settling;
} claim;

typedef struct renewer {
  msg_node *node;
  msg_thread *thread;
  msg_gate *gate;
  int users;
  int64_t wake_at_ms, linger_until_ms;
} renewer;

struct msg_renewal {
  msg_renewal *next;
  msg_node *node;
  renewer *renewer;
  claim *claims;
  int64_t due_ms;   /* None of the claims needs anything before this time. */
  int64_t stale_ms; /* None of the leases has used a third before this time. */
};

static msg_renewal *renewals;
static claim *buckets[BUCKETS];

static int64_t earlier(int64_t a, int64_t b) {
  return a < b ? a : b;
}

/* --- the table ----------------------------------------------------------------------------- */

static claim **bucket_of(const msg_oid *id) {
  return &buckets[msg_oid_hash(id) % BUCKETS];
}

static claim *find_locked(const msg_oid *id, const char *token, const msg_node *node) {
  claim *c = *bucket_of(id);
  while (c && (msg_oid_cmp(&c->key.id, id) != 0 ||
               (token ? strcmp(c->key.token, token) != 0 : c->owner->node != node)))
    c = c->next_in_bucket;
  return c;
}

static void remove_locked(claim *c) {
  claim **at = bucket_of(&c->key.id);
  while (*at != c)
    at = &(*at)->next_in_bucket;
  *at = c->next_in_bucket;
  *c->link = c->next;
  if (c->next)
    c->next->link = c->link;
  msg_free(c);
}

static int64_t third_of(const claim *c) {
  return (c->lease_ms + 2) / 3;
}

static enum msg_claim_state state_of(const claim *c, int64_t now_ms) {
  return c->state == MSG_CLAIM_HELD && now_ms >= c->deadline_ms ? MSG_CLAIM_TIMED_OUT : c->state;
}

/* While the file is locked, the thread moves renew_at_ms on, but this time stays. */
static int64_t stale_at(const claim *c, int64_t now_ms) {
  bool in_use = state_of(c, now_ms) == MSG_CLAIM_HELD && !c->settling;
  return in_use ? c->renewed_ms + third_of(c) : MSG_NEVER;
}

static void note_times_locked(const claim *c, int64_t now_ms) {
  msg_renewal *r = c->owner;
  r->due_ms = earlier(r->due_ms, earlier(c->renew_at_ms, c->check_at_ms));
  r->stale_ms = earlier(r->stale_ms, stale_at(c, now_ms));
}

static void schedule_locked(const claim *c, int64_t now_ms) {
  msg_renewal *r = c->owner;
  note_times_locked(c, now_ms);
  if (r->renewer && r->due_ms < r->renewer->wake_at_ms) {
    r->renewer->wake_at_ms = r->due_ms;
    msg_gate_move(r->renewer->gate);
  }
}

/* A claim that is being settled seems gone, but a rollback may bring it back. */
static void finish_locked(claim *c, enum msg_claim_state state, int64_t now_ms) {
  if (c->settling)
    return;
  c->state = state_of(c, now_ms) == MSG_CLAIM_HELD ? state : state_of(c, now_ms);
  c->renew_at_ms = c->check_at_ms = now_ms + REMEMBER_MS;
}

int msg_renewal_add(msg_renewal *renewal, const msg_claim_key *key, int64_t lease_ms,
                    bool uncommitted, msg_err *err) {
  int64_t now_ms = msg_clock_mono_ms();
  claim *c = msg_alloc(sizeof *c);
  if (!c)
    return msg_err_nomem(err);
  *c = (claim){.key = *key,
               .link = &renewal->claims,
               .owner = renewal,
               .lease_ms = lease_ms,
               .renewed_ms = now_ms,
               .check_at_ms = now_ms + CHECK_MS,
               .deadline_ms = MSG_NEVER,
               .uncommitted = uncommitted};
  c->renew_at_ms = now_ms + third_of(c);
  msg_global_lock();
  claim *known = find_locked(&key->id, key->token, NULL);
  if (!known) {
    c->next_in_bucket = *bucket_of(&key->id);
    c->next = renewal->claims;
    if (c->next)
      c->next->link = &c->next;
    *bucket_of(&key->id) = renewal->claims = c;
    if (renewal->renewer)
      renewal->renewer->linger_until_ms = now_ms + LINGER_MS;
    schedule_locked(c, now_ms);
  }
  msg_global_unlock();
  if (known)
    msg_free(c);
  return MSG_OK;
}

size_t msg_renewal_find(const msg_node *node, const msg_settle_item *items, size_t n,
                        msg_claim_key *keys) {
  size_t found = 0;
  msg_global_lock();
  for (size_t i = 0; i < n; i++) {
    const claim *c = find_locked(&items[i].id, items[i].token, node);
    keys[i] = c ? c->key : (msg_claim_key){0};
    found += c != NULL;
  }
  msg_global_unlock();
  return found;
}

void msg_renewal_note(const msg_claim_key *keys, size_t n, enum msg_claim_event event) {
  int64_t now_ms = msg_clock_mono_ms();
  msg_global_lock();
  for (size_t i = 0; i < n; i++) {
    claim *c = find_locked(&keys[i].id, keys[i].token, NULL);
    if (!c)
      continue;
    switch (event) {
    case MSG_CLAIM_COMMITTED: c->uncommitted = false; break;
    case MSG_CLAIM_SETTLING: c->settling = true; break;
    case MSG_CLAIM_UNSETTLED: c->settling = false; break;
    case MSG_CLAIM_ABANDONED: finish_locked(c, MSG_CLAIM_LOST, now_ms); break;
    case MSG_CLAIM_ENDED: remove_locked(c); continue;
    }
    /* The transaction may have put off a renewal. */
    c->renew_at_ms = earlier(c->renew_at_ms, stale_at(c, now_ms));
    schedule_locked(c, now_ms);
  }
  msg_global_unlock();
}

bool msg_renewal_set_timeout(const msg_claim_key *key, int64_t timeout_ms) {
  int64_t now_ms = msg_clock_mono_ms();
  msg_global_lock();
  claim *c = find_locked(&key->id, key->token, NULL);
  if (c && state_of(c, now_ms) == MSG_CLAIM_HELD) {
    c->timeout_ms = timeout_ms;
    c->deadline_ms = timeout_ms ? now_ms + timeout_ms : MSG_NEVER;
  }
  msg_global_unlock();
  return c != NULL;
}

bool msg_renewal_state(const msg_claim_key *key, enum msg_claim_state *out) {
  msg_global_lock();
  const claim *c = find_locked(&key->id, key->token, NULL);
  if (c)
    *out = state_of(c, msg_clock_mono_ms());
  msg_global_unlock();
  return c != NULL;
}

/* --- a round: collect what is due, call the store, and apply its answers --------------------- */

typedef struct task {
  msg_claim_key key;
  int64_t lease_ms, timeout_ms;
  bool renews, checks, gives_up;
  int rc;       /* This is the result of the write, and MSG_LOCKED if the claim was gone. */
  bool absent;  /* The read has not found the job. */
  bool doubted; /* The read has found the job without this claim. */
} task;

typedef struct round_state {
  msg_node *node;
  const renewer *renewer; /* If this is NULL, the round covers all claims on the node's queue. */
  msg_session *session;
  msg_err *failure; /* This may be NULL. */
  bool in_transaction;
  int64_t now_ms;
  task *tasks;
  size_t n, cap;
} round_state;

static bool covers(const round_state *r, const msg_renewal *renewal) {
  const msg_node *node = renewal->node;
  if (r->renewer)
    return renewal->renewer == r->renewer;
  return node->store == r->node->store && strcmp(node->queue, r->node->queue) == 0;
}

/* Adds a task for the claim if one is due, and moves the claim's times on. */
static void plan_locked(round_state *r, claim *c) {
  task t = {.key = c->key, .lease_ms = c->lease_ms, .timeout_ms = c->timeout_ms};
  bool timed_out = r->now_ms >= c->deadline_ms;
  if (r->now_ms >= c->check_at_ms) {
    c->check_at_ms = r->now_ms + CHECK_MS;
    t.checks = !c->uncommitted && !c->settling && !timed_out;
  }
  if (r->now_ms >= c->renew_at_ms || (r->in_transaction && r->now_ms >= stale_at(c, r->now_ms))) {
    c->renew_at_ms = r->now_ms + third_of(c);
    /* A local transaction that has claimed or settled holds the write lock until its end. */
    t.renews = !timed_out && (!c->uncommitted || r->in_transaction) &&
               !(c->settling && msg_store_has(r->node->store, MSG_CAP_HOST_TXN));
    /* The handler hangs, and its lease is about to end without a recorded reason. */
    t.gives_up = timed_out && !c->uncommitted && !c->settling && !r->in_transaction &&
                 r->now_ms >= c->renewed_ms + 2 * third_of(c);
  }
  if (t.renews || t.checks || t.gives_up)
    r->tasks[r->n++] = t;
}

/* Returns when the next round is due. */
static int64_t collect_locked(round_state *r) {
  int64_t due_ms = MSG_NEVER;
  for (msg_renewal *renewal = renewals; renewal; renewal = renewal->next) {
    if (!covers(r, renewal))
      continue;
    if (renewal->due_ms <= r->now_ms || (r->in_transaction && renewal->stale_ms <= r->now_ms)) {
      renewal->due_ms = renewal->stale_ms = MSG_NEVER;
      for (claim *c = renewal->claims, *next; c; c = next) {
        next = c->next;
        if (c->state != MSG_CLAIM_HELD && r->now_ms >= c->renew_at_ms) {
          remove_locked(c);
          continue;
        }
        if (msg_grow(&r->tasks, &r->cap, r->n + 1, sizeof *r->tasks) == MSG_OK)
          plan_locked(r, c);
        note_times_locked(c, r->now_ms);
      }
    }
    due_ms = earlier(due_ms, renewal->due_ms);
  }
  return due_ms;
}

static int note_buffered(void *arg, const msg_message *m) {
  (void)m;
  *(task *)arg = (task){.key = ((task *)arg)->key, .rc = MSG_BUSY};
  return MSG_OK;
}

static void note_failure(const round_state *r, int rc, msg_err *err) {
  err->rc = rc;
  if (r->failure && rc != MSG_OK && rc != MSG_NOTFOUND)
    *r->failure = *err;
}

/* Consecutive renewals of the same length share a store call. After a failure,
 * the remaining ones fail without a call. */
static void write_tasks(const round_state *r) {
  int rc = MSG_OK;
  msg_settle_item items[CHUNK];
  for (size_t i = 0, n; i < r->n; i += n ? n : 1) {
    task *first = &r->tasks[i];
    char reason[80];
    msg_settle how = {.verb = MSG_SETTLE_EXTEND, .lease_ms = first->lease_ms};
    for (n = 0;
         n < CHUNK && i + n < r->n && first[n].renews && first[n].lease_ms == first->lease_ms;)
      n++;
    if (first->gives_up) {
      (void)snprintf(reason, sizeof reason, "The handler exceeded its timeout of %lld ms.",
                     (long long)first->timeout_ms);
      how = (msg_settle){
          .verb = MSG_SETTLE_RELEASE, .backoff = true, .failed = true, .reason = reason};
      n = 1;
    }
    how.allow_lapsed = true;
    for (size_t k = 0; k < n; k++)
      items[k] = (msg_settle_item){.id = first[k].key.id, .token = first[k].key.token};
    msg_call call = {.session = r->session};
    msg_err err = MSG_ERR_INIT;
    if (n > 0 && rc == MSG_OK) {
      rc = msg_node_settle(r->node, &call, &how, items, n, &err);
      note_failure(r, rc, &err);
    }
    for (size_t k = 0; k < n; k++) {
      first[k].rc = rc == MSG_OK && !items[k].done ? MSG_LOCKED : rc;
      first[k].checks |= first[k].rc == MSG_LOCKED; /* The read tells a cancellation from a loss. */
    }
  }
}

/* A read costs less than a renewal, and works while another connection has the write lock. */
static void read_tasks(const round_state *r, task *tasks, size_t n) {
  msg_filter filter;
  msg_find *find = NULL;
  msg_message m;
  msg_err err = MSG_ERR_INIT;
  msg_filter_init(&filter);
  filter.bare = filter.ignores_locks = true;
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

static void apply_locked(const round_state *r, const task *t) {
  claim *c = find_locked(&t->key.id, t->key.token, NULL);
  if (!c || c->state != MSG_CLAIM_HELD)
    return;
  /* After the lease has ended, another worker may have finished the job. */
  bool in_lease = r->now_ms < c->renewed_ms + c->lease_ms;
  if (t->renews && t->rc == MSG_OK)
    c->renewed_ms = r->now_ms;
  if (t->absent || t->rc == MSG_LOCKED || (t->gives_up && t->rc == MSG_OK)) {
    finish_locked(c, t->absent && in_lease ? MSG_CLAIM_CANCELLED : MSG_CLAIM_LOST, r->now_ms);
  } else if (t->rc != MSG_OK) {
    int64_t pause_ms = t->rc == MSG_BUSY ? LOCKED_RETRY_MS : CHECK_MS;
    c->renew_at_ms = earlier(c->renew_at_ms, msg_clock_mono_ms() + pause_ms);
  } else if (t->doubted) {
    c->renew_at_ms = r->now_ms; /* The lease may only have lapsed, which a renewal finds out. */
  }
  schedule_locked(c, r->now_ms);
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

int msg_renewal_open(msg_node *node, bool threaded, msg_renewal **out, msg_err *err) {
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
  *renewal = (msg_renewal){renewals, node, made, NULL, MSG_NEVER, MSG_NEVER};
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
    remove_locked(c);
  }
  msg_renewal **at = &renewals;
  while (*at != renewal)
    at = &(*at)->next;
  *at = renewal->next;
  msg_global_unlock();
  msg_renewal_stop_thread(renewal);
  msg_free(renewal);
}
