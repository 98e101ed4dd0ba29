#include "ext/worker/settling.h"

#include "base/mem.h"
#include "engine/worker/sharing.h"
#include "ext/connection/state.h"
#include "ext/transaction/calls.h"
#include "ext/transaction/unfinished.h"
#include "model/rpc.h"

static bool is_open(const msg_job *j) {
  return j->m->token[0] && !j->error && !j->run.settled && !j->is_deferred && !j->is_settled;
}

static const char CLAIM_ENDED[] = "the job was removed or its claim ended before the commit";

/* Fails a job whose claim is gone, unless the renewal thread may have acknowledged it. */
static int note_claim_gone(const msg_worker *w, msg_job *j, msg_err *err) {
  const msg_claim_key key = msg_claim_key_of(&j->m->id, j->m->token);
  j->is_settled = msg_renewal_may_have_acked(&key);
  return j->is_settled ? MSG_OK : msg_job_fail(w, j, CLAIM_ENDED, err);
}

/* On a server, a check of each claim would cost a round trip under the write lock. */
static msg_settle_item item_of(const msg_worker *w, const msg_job *j) {
  return (msg_settle_item){.id = j->m->id,
                           .token = j->m->token,
                           .result = is_open(j) ? &j->result : NULL,
                           .claim = w->o->channel ? j->m : NULL};
}

int msg_jobs_settle_open(const msg_worker *w, enum msg_settle_verb verb, msg_job *jobs, size_t n,
                         msg_err *err) {
  msg_settle_item *items = msg_zalloc(n * sizeof *items);
  if (!items)
    return msg_err_nomem(err);
  size_t count = 0;
  for (size_t i = 0; i < n; i++)
    if (is_open(&jobs[i]))
      items[count++] = item_of(w, &jobs[i]);
  msg_call call;
  msg_settle how = {.verb = verb, .lease_ms = w->lease_ms, .is_worker = true};
  int rc = msg_connection_call(w->c, w->o, MSG_CALL_WRITE, &call, err);
  /* One update needs no transaction on the server. A running handler can still be undone. */
  if (n == 1 && !call.running && msg_worker_may_bypass_commit(w))
    call.buffered = false;
  if (rc == MSG_OK)
    rc = msg_node_settle(w->o->node, &call, &how, items, count, err);
  bool lost = false;
  for (size_t i = 0, k = 0; rc == MSG_OK && i < n; i++) {
    if (is_open(&jobs[i]) && !items[k++].done && !jobs[i].may_be_settled) {
      lost = true;
      rc = note_claim_gone(w, &jobs[i], err);
    }
  }
  msg_free(items);
  return rc == MSG_OK && lost ? MSG_LOCKED : rc;
}

int msg_jobs_retry_failed(const msg_worker *w, const msg_job *jobs, size_t n, msg_err *err) {
  int rc = MSG_OK;
  for (const msg_job *j = jobs; rc == MSG_OK && j < jobs + n; j++) {
    if ((!j->error && !j->is_deferred) || !j->m->token[0] || j->is_lost)
      continue;
    msg_call call;
    bool waits_for_room = j->run.needs_room && !msg_rpc_is_call(j->m);
    msg_settle how = {.verb = MSG_SETTLE_RELEASE,
                      .backoff = true,
                      .refund = waits_for_room,
                      .failed = !waits_for_room,
                      .reason = j->error};
    if (j->is_deferred)
      how = j->run.how;
    how.is_worker = true;
    msg_settle_item item = item_of(w, j);
    rc = msg_connection_call(w->c, w->o, MSG_CALL_WRITE, &call, err);
    if (rc == MSG_OK)
      rc = msg_node_settle(w->o->node, &call, &how, &item, 1, err);
  }
  return rc;
}

bool msg_jobs_fail_lost(const msg_worker *w, msg_job *jobs, size_t n) {
  msg_settle_item *items = w->o->channel ? msg_zalloc(n * sizeof *items) : NULL;
  if (!items)
    return false;
  size_t count = 0;
  for (const msg_job *j = jobs; j < jobs + n; j++)
    if (j->m->token[0] && !j->is_lost && !j->is_settled)
      items[count++] = item_of(w, j);
  const msg_settle how = {.verb = MSG_SETTLE_EXTEND, .lease_ms = w->lease_ms};
  msg_err ignored = MSG_ERR_INIT;
  bool found = false;
  if (msg_node_settle(w->o->node, &(msg_call){.session = w->o->session}, &how, items, count,
                      &ignored) != MSG_OK)
    count = 0;
  for (size_t i = 0, k = 0; k < count; i++) {
    if (items[k].claim != jobs[i].m || items[k++].done)
      continue;
    jobs[i].is_lost = jobs[i].error || note_claim_gone(w, &jobs[i], &ignored) == MSG_OK;
    found = found || jobs[i].is_lost;
  }
  msg_free(items);
  return found;
}

void msg_jobs_take_over(const msg_worker *w, msg_job *jobs, size_t n) {
  for (msg_job *j = jobs; j < jobs + n; j++) {
    msg_settle_item item = {.id = j->m->id, .token = j->m->token};
    if (j->is_finished && msg_renewal_take_over(w->o->node, &item, 1))
      j->is_settled = true;
  }
}

void msg_jobs_acknowledge_finished(msg_worker *w, msg_job *jobs, size_t n) {
  msg_settle_item *items = NULL;
  size_t count = 0, cap = 0;
  msg_jobs_take_over(w, jobs, n);
  for (msg_job *j = jobs; j < jobs + n; j++) {
    if (!j->is_finished || j->error || j->stopped_worker)
      continue;
    w->done += j->is_settled;
    if (j->is_settled || msg_grow(&items, &cap, count + 1, sizeof *items) != MSG_OK)
      continue;
    items[count] = item_of(w, j);
    items[count++].result = w->handler.has_run ? &j->run_value : &j->result;
  }
  msg_call call = {0};
  if (count > 0 && msg_unfinished_open_session(w->o, &call.session) == MSG_OK) {
    const msg_settle how = {.verb = MSG_SETTLE_ACK, .is_worker = true};
    msg_err ignored = MSG_ERR_INIT;
    if (msg_node_settle(w->o->node, &call, &how, items, count, &ignored) == MSG_OK)
      for (size_t i = 0; i < count; i++)
        w->done += items[i].done;
    call.session->ops->session_close(call.session);
  }
  msg_free(items);
}

/* --- before a handler's call meets the other jobs of its claim ------------------------------- */

/* Where claims are renewed, msg_sharing_end has released these jobs already. */
static int release_withdrawn(const msg_worker *w, const msg_job *jobs, size_t n, msg_err *err) {
  if (msg_worker_renews(w) || n == 0 || !jobs->m->token[0])
    return MSG_OK;
  msg_settle_item *items = msg_alloc(n * sizeof *items);
  if (!items)
    return msg_err_nomem(err);
  for (size_t i = 0; i < n; i++)
    items[i] = (msg_settle_item){.id = jobs[i].m->id, .token = jobs[i].m->token};
  const msg_settle how = {.verb = MSG_SETTLE_RELEASE, .refund = true};
  msg_call call;
  int rc = msg_connection_call(w->c, w->o, MSG_CALL_WRITE, &call, err);
  if (rc == MSG_OK)
    rc = msg_node_settle(w->o->node, &call, &how, items, n, err);
  msg_free(items);
  return rc;
}

/* A failure of the handler undoes these settlements, so the end of the transaction repeats them. */
static int settle_others(const msg_open_batch *b, msg_err *err) {
  const size_t earlier = (size_t)(b->running - b->first);
  msg_job *later = b->running + 1;
  for (msg_job *j = later; j < b->end; j++)
    j->is_withdrawn = true;
  msg_jobs_take_over(b->worker, b->first, earlier);
  int rc = msg_jobs_settle_open(b->worker, MSG_SETTLE_ACK, b->first, earlier, err);
  if (rc != MSG_OK || (rc = msg_jobs_retry_failed(b->worker, b->first, earlier, err)) != MSG_OK)
    return rc;
  for (msg_job *j = b->first; j < b->running; j++)
    j->may_be_settled = true;
  return release_withdrawn(b->worker, later, (size_t)(b->end - later), err);
}

int msg_open_batch_unshare(void *arg, msg_job_scope scope, msg_err *err) {
  msg_open_batch *b = arg;
  const msg_job *j = b->first;
  while (j < b->end && (j == b->running || !j->m->token[0] || !msg_job_scope_admits(scope, j->m)))
    j++;
  if (j == b->end)
    return MSG_OK;
  const int rc = settle_others(b, err);
  if (rc != MSG_OK) {
    b->failure = *err;
    b->failure.rc = rc;
  }
  return rc;
}
