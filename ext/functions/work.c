/* work.c - msg_work and msg_serve: their arguments, and the loop that receives batches. */
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "engine/worker/serve.h"
#include "ext/connection/nested.h"
#include "ext/connection/state.h"
#include "ext/convert/json.h"
#include "ext/functions/functions.h"
#include "ext/transaction/renewing.h"
#include "ext/transaction/unfinished.h"
#include "ext/worker/batch.h"
#include "ext/worker/yield.h"
#include "model/coerce.h"
#include "model/rpc.h"

enum { OUTAGE_PAUSE_MS = 90, DEFAULT_BATCH = 100 };

enum option { MAX, IDLE_MS, BATCH, LEASE_MS, RUN, TIMEOUT_MS, ON_ERROR, OPTIONS };
static const struct {
  const char *name;
  int64_t lo, hi;
  const char *example, *summary;
} RULES[OPTIONS] = {
    {"max", 0, INT64_MAX, "100", "Ends the worker after this many deliveries."},
    {"idle_ms", 0, MSG_DURATION_MAX_MS, "0",
     "Ends the worker after this long without a job. With 0 it does what is ready."},
    {"batch", 1, 1000, "1", "Limits how many quick jobs the worker claims at once."},
    {"lease_ms", 1, MSG_DURATION_MAX_MS, "\"1m\"", "Limits how long a dead worker keeps its jobs."},
    {"run", 0, 0, "\"SELECT upper(:value)\"",
     "Runs this SELECT before a job's transaction. Its value becomes :result."},
    {"timeout_ms", 1, MSG_DURATION_MAX_MS, "\"5m\"",
     "Fails the attempt if run takes this long. This needs the option run."},
    {"on_error", 0, 0, "\"SELECT length(:error)\"",
     "Runs this SELECT after each failed attempt, with the reason as :error."},
};

msg_option_help msg_work_option_help(size_t i) {
  if (i >= OPTIONS)
    return (msg_option_help){0};
  return (msg_option_help){"msg_work", RULES[i].name, RULES[i].example, RULES[i].summary};
}

struct loop {
  msg_worker worker;
  const char *pattern, *sql;
  int64_t option[OPTIONS];
  char *run, *on_error;
  bool jobs_first;
  int64_t busy_since_ms; /* monotonic */
};

static int read_select(const struct loop *l, const char *key, const msg_value *v, char **out,
                       msg_err *err) {
  if (v->type != MSG_TEXT)
    return msg_err_set(err, MSG_INVALID, "%s: option '%s' takes the text of one SELECT",
                       l->worker.function, key);
  msg_free(*out);
  *out = msg_strdup(v->p);
  return *out ? MSG_OK : msg_err_nomem(err);
}

static int read_option(void *arg, const char *key, const msg_value *v, bool is_bool, msg_err *err) {
  struct loop *l = arg;
  int i = 0;
  while (i < OPTIONS && strcmp(key, RULES[i].name) != 0)
    i++;
  if (i == OPTIONS)
    return msg_err_set(err, MSG_INVALID,
                       "%s: unknown option '%s': known are max, idle_ms, batch, lease_ms, run, "
                       "timeout_ms, on_error",
                       l->worker.function, msg_show(key).s);
  if (msg_coerce_is_unset(v))
    return MSG_OK;
  if (i == RUN || i == ON_ERROR)
    return read_select(l, key, v, i == RUN ? &l->run : &l->on_error, err);
  msg_value number = *v;
  msg_coerce_int(key, &number);
  const char *fault = msg_coerce_duration_fault(key, &number);
  if (fault)
    return msg_err_set(err, MSG_INVALID, "%s: option '%s' is '%s', %s", l->worker.function, key,
                       msg_show(v->p).s, fault);
  if (is_bool || number.type != MSG_INT || number.i < RULES[i].lo || number.i > RULES[i].hi)
    return msg_err_set(err, MSG_INVALID, "%s: option '%s' takes an integer from %lld to %lld",
                       l->worker.function, key, (long long)RULES[i].lo, (long long)RULES[i].hi);
  l->option[i] = number.i;
  return MSG_OK;
}

/* A broadcast can itself be an answer. Two responders would answer each other's without end. */
static bool is_request(void *, size_t, const msg_message *m) {
  return m->token[0] || msg_oid_is_zero(&m->in_answer_to);
}

static int note_idle(void *arg, msg_err *) {
  ((struct loop *)arg)->worker.has_backlog = false;
  return MSG_OK;
}

static void yield_to_other_connections(struct loop *l, int64_t batch_began_ms) {
  msg_worker *w = &l->worker;
  if (!w->has_backlog)
    l->busy_since_ms = batch_began_ms;
  w->has_backlog = true;
  int64_t pause_ms = msg_worker_yield_ms(w->c, w->o, msg_clock_mono_ms() - l->busy_since_ms);
  if (pause_ms > 0 || msg_worker_is_stopping(w)) {
    msg_unfinished_give_back(w->o, w->next.at, w->next.n, w->next.n, true);
    msg_list_clear(&w->next);
  }
  msg_clock_sleep_ms(pause_ms);
}

/* Takes a request that is already waiting, for as long as the batch of answers has room.
 * Otherwise this stores the answers, and returns MSG_NOTFOUND. */
static int receive_for_batch(struct loop *l, msg_call *call, msg_list *out, msg_err *err) {
  msg_worker *w = &l->worker;
  const msg_await_options options = {.goes_on = true, .skips_answers = true};
  int rc = w->answers && msg_answer_batch_is_open(w->answers)
               ? msg_node_await(w->o->node, call, l->pattern, 0, 1, &options, out, err)
               : MSG_TIMEOUT;
  if (rc != MSG_TIMEOUT)
    return rc;
  rc = msg_worker_flush_answers(w, false, err);
  return rc == MSG_OK ? MSG_NOTFOUND : rc;
}

static int receive(struct loop *l, int64_t left, int64_t wait_ms, msg_list *out, msg_err *err) {
  msg_worker *w = &l->worker;
  msg_call call;
  int rc = msg_connection_again(w->c, w->o, err);
  if (rc == MSG_OK)
    rc = msg_connection_call(w->c, w->o, MSG_CALL_WAIT, &call, err);
  if (rc != MSG_OK)
    return rc;
  call.waker = &w->c->waker; /* While the waker is reserved, no other call gets it. */
  const int64_t most = l->option[BATCH] ? l->option[BATCH] : DEFAULT_BATCH;
  const size_t count = (size_t)(most < left ? most : left);
  const msg_claim_options options = {.brief = !w->handler.reads_map && !w->on_error.reads_map,
                                     .slots = 1,
                                     .history = &w->history,
                                     .on_empty = note_idle,
                                     .on_empty_arg = l,
                                     .is_worker = true};
  if (!w->handler.answers)
    return msg_node_claim(w->o->node, &call, l->pattern, count, w->lease_ms, wait_ms, &options, out,
                          err);
  rc = receive_for_batch(l, &call, out, err);
  if (rc == MSG_NOTFOUND) {
    /* A broadcast cannot be given back, so a kill would lose those that were taken ahead. */
    const size_t broadcasts = l->option[BATCH] && !l->run ? count : 1;
    rc = msg_serve_receive(w->o->node, &call, l->pattern, count, broadcasts, w->lease_ms, wait_ms,
                           &options, l->jobs_first, out, err);
    l->jobs_first = !l->jobs_first;
  }
  msg_list_keep(out, is_request, NULL);
  return rc;
}

/* Saves the next claim its own commit, if the worker expects to start those jobs at once and could
 * give them back. The claim follows the store's last step, which can make further jobs ready. */
static int claim_next(msg_worker *w, int64_t n, msg_err *err) {
  struct loop *l = (struct loop *)w;
  const int64_t left = l->option[MAX] - w->delivered - n;
  if (!w->o->schema || w->handler.answers || !w->has_backlog || left == 0 ||
      msg_worker_is_stopping(w) || msg_worker_expects_pause(w->o, l->busy_since_ms))
    return MSG_OK;
  if (w->spent_us / n > w->history.job_us) /* Slow jobs already shrink this claim. */
    msg_claim_note_job_time(&w->history, w->spent_us / n);
  int rc = w->o->adapter->before_commit(w->o->session, err);
  rc = rc == MSG_OK ? receive(l, left, 0, &w->next, err) : rc;
  return rc == MSG_TIMEOUT && !sqlite3_get_autocommit(w->c->db) ? MSG_OK : rc;
}

/* A batch frees the write lock if it is repeated or split. A call has no second attempt, so its
 * lease must not have ended by then. If extending it fails, the first lease still applies. */
static void lease_calls_until_expiry(const msg_worker *w, const msg_list *batch) {
  msg_settle how = {.verb = MSG_SETTLE_EXTEND};
  msg_settle_item *items = NULL;
  size_t n = 0, cap = 0;
  for (const msg_message *m = batch->at; m < batch->at + batch->n; m++) {
    if (!msg_rpc_is_call(m) || m->delete_at_ms <= m->until_ms ||
        msg_grow(&items, &cap, n + 1, sizeof *items) != MSG_OK)
      continue;
    items[n++] = (msg_settle_item){.id = m->id, .token = m->token};
    how.lease_ms = m->ttl_ms > how.lease_ms ? m->ttl_ms : how.lease_ms;
  }
  msg_err ignored = MSG_ERR_INIT;
  if (n > 0)
    msg_node_settle(w->o->node, &(msg_call){.session = w->o->session}, &how, items, n, &ignored);
  msg_free(items);
}

static int process(msg_worker *w, const msg_list *batch, msg_err *err) {
  if (!msg_worker_renews(w)) {
    lease_calls_until_expiry(w, batch);
    return msg_worker_process(w, batch, err);
  }
  const msg_claim_options claim = {.slots = 1, .history = &w->history};
  int rc = msg_renewing_claimed(w->c, w->o, batch, &claim, false, err);
  if (rc == MSG_OK)
    rc = msg_worker_process(w, batch, err);
  else
    msg_unfinished_give_back(w->o, batch->at, batch->n, batch->n, false);
  for (const msg_message *job = batch->at; job < batch->at + batch->n; job++) {
    const msg_claim_key key = msg_claim_key_of(&job->id, job->token);
    msg_renewal_note(&key, 1, MSG_CLAIM_ENDED);
  }
  return rc;
}

static int run_loop(struct loop *l, msg_err *err) {
  msg_worker *w = &l->worker;
  int64_t left = l->option[MAX], idle_at_ms = msg_clock_mono_ms() + l->option[IDLE_MS];
  bool outage = false;
  while (w->next.n > 0 || ((left > 0 || w->answers) && !msg_worker_is_stopping(w))) {
    msg_list batch = w->next;
    w->next = (msg_list)MSG_LIST_INIT;
    int64_t wait_ms = idle_at_ms - msg_clock_mono_ms();
    int rc = batch.n > 0 ? MSG_OK
             : left > 0  ? receive(l, left, wait_ms > 0 ? wait_ms : 0, &batch, err)
                         : msg_worker_flush_answers(w, false, err);
    if (rc == MSG_OK && batch.n > 0) {
      int64_t began_ms = msg_clock_mono_ms();
      rc = process(w, &batch, err);
      left = l->option[MAX] - w->delivered;
      if (rc == MSG_OK && left > 0 && msg_worker_locks(w))
        yield_to_other_connections(l, began_ms);
      idle_at_ms = msg_clock_mono_ms() + l->option[IDLE_MS];
    }
    msg_list_clear(&batch);
    if (rc == MSG_TIMEOUT)
      break;

    /* A worker outlasts a locked file or an unreachable server for as long as it may be idle. */
    bool temporary = (rc == MSG_BUSY || rc == MSG_UNAVAILABLE) && (left > 0 || w->answers) &&
                     msg_clock_mono_ms() < idle_at_ms;
    if (rc != MSG_OK && !temporary)
      return rc;
    if (temporary && !outage)
      sqlite3_log(SQLITE_WARNING, "msg: %s keeps trying: %s", w->function, err->text);
    outage = temporary;
    if (outage && msg_nested_interrupted(w->c))
      return MSG_INTERRUPTED;
    msg_clock_sleep_ms(outage ? OUTAGE_PAUSE_MS : 0);
  }
  return MSG_OK;
}

/* If an interrupt stops SQLite from recompiling a nested statement, that statement's read
 * transaction stays open. The end of any other read closes it, even of an interrupted one. */
static void end_abandoned_read(msg_connection *c) {
  sqlite3 *db = msg_connection_db(c);
  sqlite3_stmt *stmt;
  if (sqlite3_get_autocommit(db) && sqlite3_txn_state(db, NULL) == SQLITE_TXN_READ &&
      msg_nested_take(c, MSG_NESTED_TEMP, &stmt, NULL) == MSG_OK) {
    sqlite3_step(stmt);
    msg_nested_give(c, stmt);
  }
}

static int read_arguments(msg_invocation *in, struct loop *l, msg_err *err) {
  int rc = msg_in_text(in, 0, "topic", &l->pattern, err);
  if (rc == MSG_OK && in->argc > 2)
    rc = msg_json_options(in->c, in->argv[2], read_option, l, err);
  if (rc != MSG_OK)
    return rc;
  if (!l->run && l->option[TIMEOUT_MS])
    return msg_err_set(err, MSG_INVALID,
                       "%s: timeout_ms limits only the option run: move the slow work there, or "
                       "leave out timeout_ms",
                       in->name);
  if (l->run && !msg_in_has(in, 1))
    return MSG_OK;
  return msg_in_text(in, 1, "sql", &l->sql, err);
}

static int work(msg_invocation *in, struct loop *l, bool answers, msg_err *err) {
  msg_worker *w = &l->worker;
  sqlite3 *db = msg_connection_db(in->c);
  msg_settings settings;
  msg_call call;
  if (in->c->waker.is_reserved)
    return msg_err_set(err, MSG_MISUSE,
                       "%s cannot run inside another worker: give it a connection of its own",
                       in->name);
  end_abandoned_read(in->c);
  if (!sqlite3_get_autocommit(db) || sqlite3_txn_state(db, NULL) != SQLITE_TXN_NONE)
    return msg_err_set(err, MSG_MISUSE,
                       "%s commits its own transactions: COMMIT first, finish other statements, "
                       "and call it in a SELECT that reads no table",
                       in->name);
  int rc = msg_check_locks(in->c, err);
  if (rc != MSG_OK)
    return rc;
  /* Only the loop writes or needs a server, because it outlasts a locked file and an outage. */
  rc = msg_connection_node(in->c, NULL, &w->o, err);
  if (rc == MSG_OK && !w->o->channel)
    rc = msg_connection_call(in->c, w->o, MSG_CALL_READ, &call, err);
  if (rc == MSG_OK)
    rc = msg_node_settings(w->o->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  w->lease_ms = l->option[LEASE_MS] ? l->option[LEASE_MS] : settings.lease_ms;
  w->idle_ms = l->run && l->option[IDLE_MS] < w->lease_ms ? w->lease_ms : l->option[IDLE_MS];
  w->timeout_ms = l->option[TIMEOUT_MS];
  w->batches_answers = !l->run && !l->option[BATCH] && w->o->channel;
  msg_settings_clear(&settings);

  w->o->readers++; /* The handler must not close the node. */
  rc = msg_worker_prepare(w, l->run, l->sql, answers, err);
  if (rc == MSG_OK && l->on_error)
    rc = msg_handler_compile_on_error(w->c, w->function, l->on_error, &w->on_error, err);
  w->history.holds_lock = w->handler.writes;
  if (l->run)
    msg_waker_reserve(&in->c->waker, true);
  if (rc == MSG_OK)
    rc = run_loop(l, err);
  if (l->run)
    msg_waker_reserve(&in->c->waker, false);
  msg_worker_flush_answers(w, true, &(msg_err)MSG_ERR_INIT); /* Only a failed loop leaves any. */
  if (rc == MSG_OK)
    sqlite3_result_int64(in->ctx, w->done);
  if (rc == MSG_INTERRUPTED)
    msg_err_set(err, rc, "%s was interrupted; messages done: %lld", in->name, (long long)w->done);
  if (answers)
    msg_node_forget(w->o->node);
  msg_worker_clear(w);
  w->o->readers--;
  return rc;
}

static int run(msg_invocation *in, bool answers, msg_err *err) {
  struct loop l = {.worker = {.c = in->c, .function = in->name, .claim_next = claim_next},
                   .option = {[MAX] = INT64_MAX, [IDLE_MS] = MSG_DURATION_MAX_MS}};
  int rc = read_arguments(in, &l, err);
  if (rc == MSG_OK)
    rc = work(in, &l, answers, err);
  msg_free(l.run);
  msg_free(l.on_error);
  return rc;
}

int msg_run_work(msg_invocation *in, msg_err *err) {
  return run(in, false, err);
}

int msg_run_serve(msg_invocation *in, msg_err *err) {
  return run(in, true, err);
}

int msg_run_yield_ms(msg_invocation *in, msg_err *err) {
  msg_opened *o;
  int64_t busy_ms = 0;
  int rc = msg_in_int(in, 0, "busy_ms", 0, INT64_MAX, &busy_ms, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_connection_node(in->c, NULL, &o, err);
  if (rc != MSG_OK)
    return rc;
  sqlite3_result_int64(in->ctx, msg_worker_yield_ms(in->c, o, busy_ms));
  return MSG_OK;
}
