/* claim_table.c - adds renewed claims to the process's table, and changes their states. */
#include "engine/worker/claim_table.h"

#include <string.h>

#include "base/mem.h"

enum {
  BUCKETS = 1024,
  LINGER_MS = 30000,    /* The thread keeps its pace for this long, so that no claim wakes it. */
  REMEMBER_MS = 600000, /* The state of a claim that nobody settles is kept for this long. */
};

static claim *buckets[BUCKETS];

static claim **bucket_of(const msg_oid *id) {
  return &buckets[msg_oid_hash(id) % BUCKETS];
}

claim *msg_claim_find_locked(const msg_oid *id, const char *token, const msg_node *node) {
  claim *c = *bucket_of(id);
  while (c && (msg_oid_cmp(&c->key.id, id) != 0 ||
               (token ? strcmp(c->key.token, token) != 0 : node && c->owner->node != node)))
    c = c->next_in_bucket;
  return c;
}

/* Jobs that run at the same time each take only their share of the worker's time. */
static void end_run_locked(claim *c) {
  if (!c->started_us)
    return;
  msg_renewal *r = c->owner;
  r->runs.sum_us += (msg_clock_mono_us() - c->started_us) / r->running--;
  r->runs.n++;
  c->started_us = 0;
}

/* The gap before a job that was claimed ahead includes all that the worker does between jobs. */
static void start_locked(claim *c, int64_t now_us) {
  msg_renewal *r = c->owner;
  const bool is_withdrawn = c->checks_revision && !c->has_started && !c->released &&
                            msg_revision_withdraws(c->revision, &c->key.id, c->is_ahead);
  r->has_withdrawn |= is_withdrawn;
  if (is_withdrawn || (c->is_ahead && now_us / 1000 >= c->start_by_ms)) {
    release_locked(c, now_us / 1000);
    msg_claim_schedule_locked(c, now_us / 1000);
  }
  if (c->released || c->has_started)
    return;
  if (c->is_ahead && r->last_start_us) {
    r->gaps.sum_us += now_us - r->last_start_us;
    r->gaps.n++;
  }
  c->start_by_ms = MSG_NEVER;
  c->has_started = true;
  c->started_us = r->last_start_us = now_us;
  r->running++;
}

void msg_claim_remove_locked(claim *c) {
  end_run_locked(c);
  msg_value_clear(&c->result);
  claim **at = bucket_of(&c->key.id);
  while (*at != c)
    at = &(*at)->next_in_bucket;
  *at = c->next_in_bucket;
  *c->link = c->next;
  if (c->next)
    c->next->link = c->link;
  msg_free(c->progress);
  msg_free(c);
}

void msg_claim_note_times_locked(const claim *c, int64_t now_ms) {
  msg_renewal *r = c->owner;
  r->due_ms = earlier(r->due_ms, earlier(c->renew_at_ms, c->check_at_ms));
  if (r->renewer && !c->uncommitted)
    r->due_ms = earlier(r->due_ms, earlier(c->start_by_ms, c->ack_at_ms));
  if (c->progress_changed && r->renewer)
    r->due_ms = earlier(r->due_ms, c->report_at_ms);
  r->stale_ms = earlier(r->stale_ms, stale_at(c, now_ms));
}

void msg_claim_schedule_locked(const claim *c, int64_t now_ms) {
  msg_renewal *r = c->owner;
  msg_claim_note_times_locked(c, now_ms);
  if (r->renewer && r->due_ms < r->renewer->wake_at_ms) {
    r->renewer->wake_at_ms = r->due_ms;
    msg_gate_move(r->renewer->gate);
  }
}

/* A claim that is being settled seems gone, but a rollback may bring it back. */
void msg_claim_finish_locked(claim *c, enum msg_claim_state state, int64_t now_ms) {
  if (c->settling)
    return;
  c->state = state_of(c, now_ms) == MSG_CLAIM_HELD ? state : state_of(c, now_ms);
  c->renew_at_ms = c->check_at_ms = now_ms + REMEMBER_MS;
  c->start_by_ms = c->ack_at_ms = MSG_NEVER;
  c->progress_changed = false;
}

int msg_renewal_add(msg_renewal *renewal, const msg_claim_key *key, int64_t lease_ms,
                    msg_renewal_options options, msg_err *err) {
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
               .stopped_ms = now_ms,
               .wait_ms = options.wait_ms,
               .start_by_ms = MSG_NEVER,
               .is_ahead = options.start == MSG_START_AHEAD,
               .checks_revision = options.revision != NULL,
               .revision = options.revision ? *options.revision : (msg_revision){},
               .topic_hash = msg_claim_text_hash(options.topic),
               .key_hash = msg_claim_text_hash(options.key),
               .ack_at_ms = MSG_NEVER,
               .uncommitted = options.uncommitted,
               .release_on_hang = options.release_on_hang,
               .settles_alone = options.settles_alone,
               .sender_deletes = options.sender_deletes};
  c->renew_at_ms = now_ms + third_of(c);
  if (options.start != MSG_START_ANY_TIME)
    c->start_by_ms = now_ms + c->wait_ms + (c->is_ahead ? 0 : SLOT_GRACE_MS);
  msg_global_lock();
  claim *known = msg_claim_find_locked(&key->id, key->token, NULL);
  if (!known) {
    c->next_in_bucket = *bucket_of(&key->id);
    c->next = renewal->claims;
    if (c->next)
      c->next->link = &c->next;
    *bucket_of(&key->id) = renewal->claims = c;
    if (renewal->renewer)
      renewal->renewer->linger_until_ms = now_ms + LINGER_MS;
    msg_claim_schedule_locked(c, now_ms);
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
    const claim *c = msg_claim_find_locked(&items[i].id, items[i].token, node);
    keys[i] = c ? c->key : (msg_claim_key){0};
    found += c != NULL;
  }
  msg_global_unlock();
  return found;
}

size_t msg_renewal_take_over(const msg_node *node, msg_settle_item *items, size_t n) {
  size_t acknowledged = 0;
  msg_global_lock();
  for (size_t i = 0; i < n; i++) {
    claim *c;
    /* The thread waits for no lock, and for the server no longer than the caller would. */
    while ((c = msg_claim_find_locked(&items[i].id, items[i].token, node)) &&
           c->ack == ACK_WRITING && msg_node_check(c->owner->node, NULL) == MSG_OK) {
      msg_global_unlock();
      msg_clock_sleep_ms(1);
      msg_global_lock();
    }
    if (c)
      c->ack_at_ms = MSG_NEVER;
    items[i].done = c && c->ack == ACK_WRITTEN;
    acknowledged += items[i].done;
  }
  msg_global_unlock();
  return acknowledged;
}

bool msg_renewal_may_have_acked(const msg_claim_key *key) {
  msg_global_lock();
  const claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  const bool is_in_doubt = c && c->is_ack_in_doubt;
  msg_global_unlock();
  return is_in_doubt;
}

void msg_renewal_note(const msg_claim_key *keys, size_t n, enum msg_claim_event event) {
  int64_t now_ms = msg_clock_mono_ms();
  msg_global_lock();
  for (size_t i = 0; i < n; i++) {
    claim *c = msg_claim_find_locked(&keys[i].id, keys[i].token, NULL);
    if (!c)
      continue;
    switch (event) {
    case MSG_CLAIM_COMMITTED: c->uncommitted = false; break;
    case MSG_CLAIM_SETTLING: c->settling = true; break;
    case MSG_CLAIM_UNSETTLED:
      c->settling = false;
      c->is_ack_in_doubt &= msg_store_has(c->owner->node->store, MSG_CAP_SERVER);
      break;
    case MSG_CLAIM_UNSHARED:
      c->settling = false;
      c->ack = c->released ? ACK_NONE : ACK_WRITTEN;
      msg_claim_finish_locked(c, MSG_CLAIM_LOST, now_ms);
      break;
    case MSG_CLAIM_ABANDONED:
      c->abandoned = true;
      if (!c->released) /* The release may still have to be written. */
        msg_claim_finish_locked(c, MSG_CLAIM_LOST, now_ms);
      break;
    case MSG_CLAIM_ENDED: msg_claim_remove_locked(c); continue;
    }
    /* The transaction may have put off a renewal. */
    c->renew_at_ms = earlier(c->renew_at_ms, stale_at(c, now_ms));
    msg_claim_schedule_locked(c, now_ms);
  }
  msg_global_unlock();
}

static void set_timeout_locked(claim *c, int64_t timeout_ms, int64_t elapsed_ms, int64_t now_ms) {
  if (timeout_ms == 0)
    end_run_locked(c);
  if (c->released || now_ms >= c->deadline_ms)
    return;
  if (c->deadline_ms != MSG_NEVER || c->pauses > 0)
    c->stopped_ms = now_ms;
  c->pauses = 0;
  c->timeout_ms = timeout_ms;
  c->deadline_ms = timeout_ms ? now_ms + timeout_ms - elapsed_ms : MSG_NEVER;
}

bool msg_renewal_set_timeout(const msg_claim_key *key, int64_t timeout_ms, int64_t elapsed_ms) {
  const int64_t now_us = msg_clock_mono_us();
  msg_global_lock();
  claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  if (c && timeout_ms > 0)
    start_locked(c, now_us);
  if (c)
    set_timeout_locked(c, timeout_ms, elapsed_ms, now_us / 1000);
  const bool is_known = c && !c->released;
  msg_global_unlock();
  return is_known;
}

bool msg_renewal_finish(const msg_claim_key *key, const msg_value *result) {
  msg_value copy; /* Without memory for it, only the worker acknowledges the job. */
  const bool is_copied = msg_value_copy(&copy, result) == MSG_OK;
  const int64_t now_ms = msg_clock_mono_ms();
  msg_global_lock();
  claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  if (c)
    set_timeout_locked(c, 0, 0, now_ms);
  const bool is_held = c && state_of(c, now_ms) == MSG_CLAIM_HELD;
  if (is_held && is_copied && c->ack == ACK_NONE && c->ack_at_ms == MSG_NEVER) {
    const msg_value former = c->result;
    c->result = copy;
    copy = former;
    c->has_finished = true;
    c->start_by_ms = MSG_NEVER;
    c->ack_at_ms = now_ms + c->wait_ms;
    c->finished_ms = msg_clock_now_ms();
    msg_claim_schedule_locked(c, now_ms);
  }
  msg_global_unlock();
  msg_value_clear(&copy);
  return is_held;
}

static int64_t take_mean_locked(struct mean *m) {
  const int64_t mean_us = m->n ? m->sum_us / m->n : -1;
  *m = (struct mean){0};
  return mean_us;
}

int64_t msg_renewal_job_us(msg_renewal *renewal) {
  msg_global_lock();
  const int64_t run_us = take_mean_locked(&renewal->runs),
                gap_us = take_mean_locked(&renewal->gaps);
  msg_global_unlock();
  return run_us > gap_us ? run_us : gap_us;
}

bool msg_renewal_has_withdrawn(msg_renewal *renewal) {
  msg_global_lock();
  const bool has_withdrawn = renewal->has_withdrawn;
  renewal->has_withdrawn = false;
  msg_global_unlock();
  return has_withdrawn;
}

static int64_t left_of(const claim *c, int64_t now_ms) {
  if (!c || c->deadline_ms == MSG_NEVER)
    return MSG_NEVER;
  return c->deadline_ms > now_ms ? c->deadline_ms - now_ms : 0;
}

int64_t msg_renewal_pause(const msg_claim_key *key, bool pauses) {
  int64_t now_ms = msg_clock_mono_ms();
  msg_global_lock();
  claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  if (c && pauses && now_ms < c->deadline_ms && c->pauses++ == 0) {
    c->left_ms = left_of(c, now_ms);
    c->deadline_ms = MSG_NEVER;
  } else if (c && !pauses && c->pauses > 0 && --c->pauses == 0) {
    c->stopped_ms = now_ms;
    c->deadline_ms = c->left_ms == MSG_NEVER ? MSG_NEVER : now_ms + c->left_ms;
  }
  int64_t left_ms = left_of(c, now_ms);
  msg_global_unlock();
  return left_ms;
}

bool msg_renewal_state(const msg_claim_key *key, enum msg_claim_state *out) {
  msg_global_lock();
  const claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  if (c)
    *out = c->ack == ACK_WRITTEN ? MSG_CLAIM_HELD : state_of(c, msg_clock_mono_ms());
  msg_global_unlock();
  return c != NULL;
}
