#include "engine/worker/progress.h"

#include <string.h>

#include "base/mem.h"
#include "engine/worker/claim_table.h"

enum { INTERVAL_MS = 1000 };

bool msg_progress_belongs_to(const msg_claim_key *key, const msg_node *node) {
  msg_global_lock();
  const claim *c = msg_claim_find_locked(&key->id, key->token[0] ? key->token : NULL, NULL);
  bool belongs = c && shares_queue(c->owner->node, node);
  msg_global_unlock();
  return belongs;
}

bool msg_progress_set(const msg_claim_key *key, char *json, msg_renewal *reporter) {
  int64_t now_ms = msg_clock_mono_ms();
  msg_global_lock();
  claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  bool held = c && state_of(c, now_ms) == MSG_CLAIM_HELD &&
              msg_node_check(c->owner->node, NULL) == MSG_OK; /* A forked child renews nothing. */
  if (held && reporter) {
    c->reporter = reporter;
    c->progress_blocked |= !reporter->guard.enter || !c->owner->renewer;
  }
  if (held && strcmp(json, c->progress ? c->progress : "null") != 0) {
    char *previous = c->progress;
    c->progress = json;
    json = previous;
    c->progress_changed = true;
    msg_claim_schedule_locked(c, now_ms);
  }
  msg_global_unlock();
  msg_free(json);
  return held;
}

static bool is_due_locked(const claim *c, int64_t now_ms) {
  return c && c->progress_changed && now_ms >= c->progress_at_ms;
}

bool msg_progress_is_blocked(const msg_claim_key *key) {
  msg_global_lock();
  const claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  bool blocked = is_due_locked(c, msg_clock_mono_ms()) && c->progress_blocked;
  msg_global_unlock();
  return blocked;
}

void msg_progress_set_waiting(msg_renewal *renewal, bool waiting) {
  if (renewal)
    renewal->waiting = waiting;
}

/* Adds the guards that were entered to `entered`, also if the result is false. The global lock
 * keeps a connection from closing until then, and its guard does so afterwards. */
static bool enter_guards_locked(const claim *c, const msg_renewal *caller,
                                msg_host_guard entered[2]) {
  const msg_renewal *handles[2] = {c->reporter ? c->reporter : c->owner, c->owner};
  for (int i = 0; i < (handles[0] == handles[1] ? 1 : 2); i++) {
    const msg_host_guard *guard = &handles[i]->guard;
    /* A claiming connection that cannot be inspected is taken to have handed the job on. */
    if (handles[i] == caller || handles[i]->waiting || (i == 1 && !guard->enter))
      continue;
    if (!guard->enter || !guard->enter(guard->host, guard->schema))
      return false;
    entered[i] = *guard;
  }
  return true;
}

/* Returns a copy of the progress if it may be written now. */
static char *begin_write_locked(claim *c, bool can_write, const msg_renewal *caller,
                                msg_host_guard entered[2]) {
  int64_t now_ms = msg_clock_mono_ms();
  if (!is_due_locked(c, now_ms))
    return NULL;
  /* The write also extends the lease, so it needs a claim that is being renewed. */
  c->progress_changed = state_of(c, now_ms) == MSG_CLAIM_HELD;
  bool ready = can_write && c->progress_changed && !c->uncommitted && !c->settling &&
               now_ms < c->renewed_ms + c->lease_ms;
  if (ready && msg_store_has(c->owner->node->store, MSG_CAP_HOST_TXN) &&
      !enter_guards_locked(c, caller, entered)) {
    ready = false;
    c->progress_blocked = true;
  }
  char *progress = ready ? msg_strdup(c->progress) : NULL;
  c->progress_changed &= !progress;
  c->report_at_ms = now_ms + LOCKED_RETRY_MS;
  if (progress)
    c->report_at_ms = c->progress_at_ms = now_ms + INTERVAL_MS;
  return progress;
}

void msg_progress_write(msg_node *node, msg_session *session, const msg_claim_key *key,
                        const msg_renewal *caller) {
  msg_host_guard entered[2] = {0};
  msg_global_lock();
  claim *c = msg_claim_find_locked(&key->id, key->token, NULL);
  char *progress = begin_write_locked(c, session != NULL, caller, entered);
  const msg_settle how = {
      .verb = MSG_SETTLE_EXTEND, .lease_ms = c ? c->lease_ms : 0, .progress = progress};
  msg_global_unlock();

  msg_settle_item item = {.id = key->id, .token = key->token};
  msg_err err = MSG_ERR_INIT;
  int rc = MSG_OK;
  if (progress)
    rc = msg_node_settle(node, &(msg_call){.session = session}, &how, &item, 1, &err);
  for (int i = 0; i < 2; i++)
    if (entered[i].leave)
      entered[i].leave(entered[i].host);

  int64_t now_ms = msg_clock_mono_ms();
  msg_global_lock();
  c = msg_claim_find_locked(&key->id, key->token, NULL);
  if (c && progress) {
    c->progress_changed |= (rc != MSG_OK || !item.done) && c->state == MSG_CLAIM_HELD;
    c->report_at_ms = c->progress_at_ms = now_ms + (rc == MSG_BUSY ? LOCKED_RETRY_MS : INTERVAL_MS);
  }
  if (c)
    msg_claim_schedule_locked(c, now_ms);
  msg_global_unlock();
  msg_free(progress);
}
