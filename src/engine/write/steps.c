#include "engine/write/steps.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/sort.h"
#include "engine/dispatch/handoff.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/steps.h"
#include "engine/outbox/writes.h"
#include "engine/write/route.h"

enum { STATES_WITH_STEPS = ((1U << MSG_STATE_COUNT) - 1) & ~(1U << MSG_STATE_PROCESSED) };

/* Reads the job if it is in one of `states`. *out is empty after an error. */
static int find_job(const msg_use *u, msg_session *session, const msg_oid *id, unsigned states,
                    msg_message *out, msg_err *err) {
  msg_filter filter;
  msg_filter_init(&filter);
  filter.states = states;
  filter.bare = filter.ignores_locks = true;
  filter.unused = MSG_FIELDS_PAYLOAD;
  msg_message_init(out);
  msg_node_count(u->node, MSG_STAT_STORE_CALLS, 1);
  int rc = msg_find_by_id(session, filter, id, out, err);
  if (rc == MSG_OK && (states & 1U << out->state))
    return MSG_OK;
  msg_message_clear(out);
  return rc == MSG_OK ? MSG_NOTFOUND : rc;
}

/* --- reading ------------------------------------------------------------------------------- */

typedef struct found {
  struct entry {
    msg_step step;
    size_t position;
    bool unstored, shown;
  } * at;
  size_t n, cap;
  bool unstored; /* The steps that are added now have not reached the store. */
} found;

static int add_entry(void *arg, const msg_step *step, msg_err *err) {
  found *f = arg;
  if (msg_grow(&f->at, &f->cap, f->n + 1, sizeof *f->at) != MSG_OK)
    return msg_err_nomem(err);
  f->at[f->n] = (struct entry){.position = f->n, .unstored = f->unstored};
  return msg_step_copy(&f->at[f->n++].step, step, err);
}

static int compare_numbers(int64_t a, int64_t b) {
  return (a > b) - (a < b);
}

static int compare_keys(const msg_step *a, const msg_step *b) {
  int order = msg_oid_cmp(&a->id, &b->id);
  order = order ? order : compare_numbers(a->sent_ms, b->sent_ms);
  return order ? order : strcmp(a->name, b->name);
}

/* The result that reaches the store first wins, so it sorts before the others of its name. */
static int by_key(const void *a, const void *b) {
  const struct entry *x = a, *y = b;
  int order = compare_keys(&x->step, &y->step);
  order = order ? order : compare_numbers(x->unstored, y->unstored);
  return order ? order : compare_numbers((int64_t)x->position, (int64_t)y->position);
}

static int by_time(const void *a, const void *b) {
  const struct entry *x = a, *y = b;
  int order = msg_oid_cmp(&x->step.id, &y->step.id);
  order = order ? order : compare_numbers(x->step.recorded_ms, y->step.recorded_ms);
  return order ? order : compare_numbers((int64_t)x->position, (int64_t)y->position);
}

/* A step moves from the outbox to the store. A look goes the same way, so it cannot miss one. */
static int gather(const msg_use *u, const msg_call *call, const msg_step_filter *filter,
                  msg_step_fn fn, void *arg, bool *unstored, msg_err *err) {
  *unstored = true;
  int rc = call->channel ? msg_channel_list_steps(call->channel, filter, fn, arg, err) : MSG_OK;
  *unstored = false;
  return rc == MSG_OK ? MSG_STORE(u, call->session, steps.list, filter, fn, arg, err) : rc;
}

/* Sets *sent_ms to the timestamp of the unfinished or dead job, or else to MSG_NEVER. */
static int read_sent_ms(const msg_use *u, const msg_call *call, const msg_oid *id, int64_t *sent_ms,
                        msg_err *err) {
  msg_message job;
  int rc = find_job(u, call->session, id, STATES_WITH_STEPS, &job, err);
  *sent_ms = rc == MSG_OK ? job.timestamp_ms : MSG_NEVER;
  msg_message_clear(&job);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int list_steps(const msg_use *u, const msg_call *call, msg_step_filter *filter, found *f,
                      msg_err *err) {
  int rc = filter->id ? read_sent_ms(u, call, filter->id, &filter->sent_ms, err) : MSG_OK;
  if (rc != MSG_OK || (filter->id && filter->sent_ms == MSG_NEVER) ||
      (rc = gather(u, call, filter, add_entry, f, &f->unstored, err)) != MSG_OK)
    return rc;
  msg_sort(f->at, f->n, sizeof *f->at, by_key);
  int64_t sent_ms = filter->sent_ms;
  for (struct entry *e = f->at; rc == MSG_OK && e && e < f->at + f->n; e++) {
    if (!filter->id && (e == f->at || msg_oid_cmp(&e[-1].step.id, &e->step.id) != 0))
      rc = read_sent_ms(u, call, &e->step.id, &sent_ms, err);
    e->shown = e->step.sent_ms == sent_ms && (e == f->at || compare_keys(&e[-1].step, &e->step));
  }
  msg_sort(f->at, f->n, sizeof *f->at, by_time);
  return rc;
}

int msg_node_list_steps(msg_node *node, const msg_call *call, msg_step_filter filter,
                        msg_step_fn fn, void *arg, msg_err *err) {
  msg_use u;
  found f = {0};
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = list_steps(&u, call, &filter, &f, err);
  msg_use_end(&u);
  for (size_t i = 0; i < f.n; i++) {
    if (rc == MSG_OK && f.at[i].shown)
      rc = fn(arg, &f.at[i].step, err);
    msg_step_clear(&f.at[i].step);
  }
  msg_free(f.at);
  return rc;
}

/* --- recording ----------------------------------------------------------------------------- */

static int check_step(const msg_step *step, msg_err *err) {
  if (msg_step_check_name("step", step->name, MSG_STEP_NAME_MAX, err) != MSG_OK)
    return MSG_INVALID;
  if (step->result.n > MSG_STEP_RESULT_MAX)
    return msg_err_set(err, MSG_TOOBIG,
                       "the result of step '%s' has %zu bytes, and the limit is %d: store it in a "
                       "table or file, and record its key",
                       msg_show(step->name).s, step->result.n, MSG_STEP_RESULT_MAX);
  return MSG_OK;
}

/* Sets step->sent_ms. Errors: MSG_NOTFOUND if the step's claim does not hold. */
static int read_claim(const msg_use *u, msg_session *session, msg_step *step, msg_err *err) {
  msg_message job;
  int rc = find_job(u, session, &step->id, 1U << MSG_STATE_CLAIMED, &job, err);
  bool holds = strcmp(job.token, step->token) == 0 && job.until_ms > step->recorded_ms;
  step->sent_ms = job.timestamp_ms;
  msg_message_clear(&job);
  return rc == MSG_OK && !holds ? MSG_NOTFOUND : rc;
}

/* Succeeds only if nothing has a step of this name, and the claim holds. A step moves from the
 * outbox to the store, so this looks there first, although it does not know sent_ms yet. */
static int confirm_on_server(msg_channel *channel, msg_step *step, msg_err *err) {
  const msg_step_filter named = {&step->id, step->name, MSG_NEVER, .omits_results = true};
  int rc = msg_channel_list_steps(channel, &named, msg_step_exists, NULL, err);
  if (rc != MSG_OK)
    return rc == MSG_EXISTS ? MSG_NOTFOUND : rc;
  return msg_channel_confirm_step(channel, step, step->recorded_ms, &step->sent_ms, err);
}

/* Checks that the claim holds and that the step is new. Locally the write lock keeps the answer
 * true. On a server the commit checks both again. */
static int check_in_store(msg_use *u, const msg_call *call, msg_step *step, msg_err *err) {
  msg_settle_item claim = {.id = step->id, .token = step->token};
  msg_channel *channel = call->channel;
  int rc = msg_handoff_settle(u, call, &claim, 1, NULL, err);
  if (rc != MSG_OK || (rc = msg_session_lock(call->session, err)) != MSG_OK)
    return rc;
  if (channel && msg_channel_ends_claim(channel, &step->id))
    return MSG_NOTFOUND;
  const msg_operation check = {.kind = MSG_OPERATION_CLAIM, .job = &step->id};
  if (channel && (rc = msg_barrier_wait(channel, NULL, check, err)) != MSG_OK)
    return rc;
  step->recorded_ms = call->session->ops->records.now_ms(call->session);
  if (channel && (rc = confirm_on_server(channel, step, err)) != MSG_NOTFOUND)
    return rc;
  rc = read_claim(u, call->session, step, err);
  if (rc == MSG_NOTFOUND && (rc = msg_route_renew_lapsed(u, call, &claim, 1, err)) == MSG_OK)
    rc = read_claim(u, call->session, step, err);
  const msg_step_filter same = {&step->id, step->name, step->sent_ms, .omits_results = true};
  bool unstored;
  return rc == MSG_OK ? gather(u, call, &same, msg_step_exists, NULL, &unstored, err) : rc;
}

static int add_step(msg_use *u, const msg_call *call, msg_step *step, msg_err *err) {
  int rc = check_in_store(u, call, step, err);
  if (rc == MSG_NOTFOUND)
    return msg_err_set(err, MSG_LOCKED,
                       "the lease on message '%s' has ended or is not yours, so its step '%s' was "
                       "not recorded: roll back, because another worker may do this job",
                       msg_oid_text(&step->id).s, msg_show(step->name).s);
  if (rc != MSG_OK)
    return rc;
  return msg_route_write(u, call, call->session, &(msg_unit){.steps = step, .step_count = 1}, err);
}

int msg_node_add_step(msg_node *node, msg_call *call, msg_step *step, msg_err *err) {
  msg_use u;
  int rc = check_step(step, err);
  if (rc != MSG_OK || (rc = msg_use_begin(&u, node, err)) != MSG_OK)
    return rc;
  rc = add_step(&u, call, step, err);
  msg_use_end(&u);
  return rc;
}

/* --- removing ------------------------------------------------------------------------------ */

/* Sets step->sent_ms. The outbox may hold the job's death, its revival or the step itself. */
static int check_dead(const msg_use *u, const msg_call *call, msg_step *step, msg_err *err) {
  msg_message job;
  int rc = msg_barrier_wait(call->channel, call, (msg_operation){}, err);
  if (rc != MSG_OK ||
      (rc = find_job(u, call->session, &step->id, STATES_WITH_STEPS, &job, err)) != MSG_OK)
    return rc;
  step->sent_ms = job.timestamp_ms;
  rc = job.state == MSG_STATE_DEAD ? MSG_OK : msg_step_refuse_removal(step, err);
  msg_message_clear(&job);
  return rc;
}

static int refuse_undelivered(void *unused, const msg_step *step, msg_err *err) {
  (void)unused;
  return msg_err_set(
      err, MSG_UNAVAILABLE,
      "the %s '%s' is still in the outbox, so nothing was deleted: call msg_flush(), "
      "or delete its row from msg_pending",
      step->is_signal ? "signal" : "step", msg_show(step->name).s);
}

static int append(msg_step_removal *removal, const msg_call *call, const msg_step *step,
                  msg_err *err) {
  const msg_step_filter same = {&step->id, step->name, MSG_NEVER, .signals = step->is_signal};
  int rc = call->channel
               ? msg_channel_list_steps(call->channel, &same, refuse_undelivered, NULL, err)
               : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  if (msg_grow(&removal->at, &removal->cap, removal->n + 1, sizeof *removal->at) != MSG_OK)
    return msg_err_nomem(err);
  return msg_step_copy(&removal->at[removal->n++], step, err);
}

int msg_step_removal_add(msg_step_removal *removal, msg_node *node, const msg_call *call,
                         msg_step step, msg_err *err) {
  if (!msg_store_has(call->session->store, MSG_CAP_WHOLE))
    return msg_err_set(err, MSG_UNSUPPORTED,
                       "deleting a step needs a server with transactions: use a MongoDB replica "
                       "set, which may have a single member");
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  const msg_step *previous = removal->n > 0 ? &removal->at[removal->n - 1] : NULL;
  if (previous && msg_oid_cmp(&previous->id, &step.id) == 0)
    step.sent_ms = previous->sent_ms; /* One look serves all rows of a job. */
  else
    rc = check_dead(&u, call, &step, err);
  msg_use_end(&u);
  if (rc != MSG_OK || (rc = append(removal, call, &step, err)) != MSG_OK || !step.is_signal)
    return rc;
  char outcome[MSG_STEP_NAME_MAX + 1];
  (void)snprintf(outcome, sizeof outcome, "signal:%s:outcome", step.name);
  return append(removal, call, &(msg_step){step.id, step.sent_ms, .name = outcome}, err);
}

static int remove_steps(msg_session *session, void *arg, msg_err *err) {
  const msg_step_removal *removal = arg;
  return session->ops->steps.remove(session, removal->at, removal->n, err);
}

int msg_step_removal_apply(msg_step_removal *removal, msg_session *session, msg_err *err) {
  int rc = msg_session_run(session, remove_steps, removal, err);
  msg_step_removal_clear(removal);
  return rc;
}

void msg_step_removal_clear(msg_step_removal *removal) {
  for (size_t i = 0; i < removal->n; i++)
    msg_step_clear(&removal->at[i]);
  msg_free(removal->at);
  *removal = (msg_step_removal){0};
}
