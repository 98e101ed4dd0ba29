/* What msg_await, msg_claim and msg_request do with their arguments in FROM. */
#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "ext/connection/nested.h"
#include "ext/connection/statement.h"
#include "ext/convert/json.h"
#include "ext/functions/request.h"
#include "ext/host/values.h"
#include "ext/transaction/beside.h"
#include "ext/transaction/renewing.h"
#include "ext/vtab/receive.h"

enum { ROWS_MAX = 1000000 };

/* --- arguments ----------------------------------------------------------------------------- */

static const char *what(const msg_receive_table *t, const char *argument, char out[48]) {
  sqlite3_snprintf(48, out, "%s: %s", t->form->name, argument);
  return out;
}

static int int_arg(const msg_receive_table *t, const msg_receive_run *r, int i, int64_t lo,
                   int64_t hi, int64_t *out, msg_err *err) {
  char name[48];
  if (!r->args[i])
    return MSG_OK;
  return msg_arg_int(r->args[i], what(t, t->form->args[i], name), lo, hi, out, err);
}

/* topic: the pattern or topic, which is the first argument of every form. */
static int topic_arg(const msg_receive_table *t, const msg_receive_run *r, bool needed,
                     const char **out, msg_err *err) {
  char name[48];
  *out = NULL;
  if (r->args[0])
    return msg_arg_text(r->args[0], what(t, "topic", name), out, err);
  return needed ? msg_err_set(err, MSG_INVALID, "%s: topic is missing: name a topic", t->form->name)
                : MSG_OK;
}

static int node_arg(const msg_receive_table *t, const msg_receive_run *r, int i, const char **out,
                    msg_err *err) {
  char name[48];
  *out = NULL;
  return r->args[i] ? msg_arg_text(r->args[i], what(t, "node", name), out, err) : MSG_OK;
}

static int bool_arg(const msg_receive_table *t, const msg_receive_run *r, int i, bool *out,
                    msg_err *err) {
  char name[48];
  return r->args[i] ? msg_arg_bool(r->args[i], what(t, t->form->args[i], name), out, err) : MSG_OK;
}

static size_t at_most(int64_t wanted, int64_t limit) {
  return (size_t)(limit >= 0 && limit < wanted ? limit : wanted);
}

/* --- msg_await(pattern, timeout_ms, max, node) --------------------------------------------- */

/* Up to `n` rows, waiting for the first. */
static int await_rows(msg_receive_table *t, msg_receive_run *r, size_t n, int64_t timeout_ms,
                      bool goes_on, msg_err *err) {
  const char *pattern, *node;
  msg_opened *o;
  msg_call call;
  int rc = topic_arg(t, r, false, &pattern, err);
  if (rc == MSG_OK)
    rc = node_arg(t, r, 3, &node, err);
  if (rc == MSG_OK)
    rc = msg_connection_node(t->table.c, node, &o, err);
  if (rc == MSG_OK)
    rc = msg_connection_waiting_call(t->table.c, o, timeout_ms ? MSG_CALL_WAIT : MSG_CALL_LOOK,
                                     &timeout_ms, &call, err);
  if (rc != MSG_OK)
    return rc;
  r->is_local = msg_session_is_local(o->session);
  const msg_await_options options = {.goes_on = goes_on};
  return msg_connection_await(t->table.c, o, &call, pattern, timeout_ms, n, &options, &r->rows,
                              err);
}

/* What the node's settings say where the arguments do not. */
static int await_defaults(msg_receive_table *t, const msg_receive_run *r, int64_t *timeout_ms,
                          int64_t *max, msg_err *err) {
  const char *node;
  msg_opened *o;
  msg_settings settings;
  int rc = node_arg(t, r, 3, &node, err);
  if (rc == MSG_OK)
    rc = msg_connection_node(t->table.c, node, &o, err);
  if (rc == MSG_OK)
    rc = msg_node_settings(o->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  *timeout_ms = settings.await_timeout_ms;
  *max = settings.window_size;
  msg_settings_clear(&settings);
  return MSG_OK;
}

static int await_start(msg_receive_table *t, msg_receive_run *r, msg_err *err) {
  int64_t timeout_ms, max;
  int rc = await_defaults(t, r, &timeout_ms, &max, err);
  if (rc == MSG_OK)
    rc = int_arg(t, r, 1, 0, MSG_DURATION_MAX_MS, &timeout_ms, err);
  if (rc == MSG_OK)
    rc = int_arg(t, r, 2, 1, ROWS_MAX, &max, err);
  if (rc != MSG_OK || r->limit == 0)
    return rc;
  if (r->limit > 0)
    return await_rows(t, r, at_most(max, r->limit), timeout_ms, false, err);
  rc = await_rows(t, r, 1, timeout_ms, false, err);
  r->left = rc == MSG_OK ? (size_t)max - r->rows.n : 0;
  return rc;
}

static int await_more(msg_receive_table *t, msg_receive_run *r, msg_err *err) {
  return await_rows(t, r, 1, 0, true, err);
}

const msg_receive_form msg_receive_await = {
    "msg_await", {"pattern", "timeout_ms", "max", "node"}, 4, false, await_start, await_more};

/* --- msg_claim(pattern, count, lease_ms, wait_ms, node, slots, prefetch, renew) ------------ */

/* Moves the pattern's history to the front. A new one replaces that which was used longest ago. */
static msg_claim_history *history_of(msg_opened *o, const char *pattern) {
  const size_t count = sizeof o->sized / sizeof *o->sized;
  const int64_t job_us = o->renewal ? msg_renewal_job_us(o->renewal) : -1;
  struct msg_sized_pattern found = {.hash = msg_hash_text(MSG_HASH_INIT, pattern)};
  size_t at = 0;
  while (at < count - 1 && o->sized[at].hash != found.hash)
    at++;
  if (o->sized[at].hash == found.hash)
    found = o->sized[at];
  memmove(o->sized + 1, o->sized, at * sizeof *o->sized);
  o->sized[0] = found;
  for (size_t i = 0; job_us >= 0 && i < count; i++)
    msg_claim_note_job_time(&o->sized[i].history, job_us);
  if (o->renewal && msg_renewal_has_withdrawn(o->renewal))
    msg_claim_note_withdrawal(&o->sized->history);
  return &o->sized->history;
}

static int claim_start(msg_receive_table *t, msg_receive_run *r, msg_err *err) {
  const char *pattern, *node;
  int64_t count = 1, lease_ms = 0, wait_ms = 0, slots = 0;
  msg_claim_options options = {.brief = r->brief, .selector = r->selector};
  bool prefetch = false, renew = false, release_on_hang = false;
  msg_opened *o;
  msg_call call;
  int rc = topic_arg(t, r, true, &pattern, err);
  if (rc == MSG_OK)
    rc = int_arg(t, r, 1, 1, ROWS_MAX, &count, err);
  if (rc == MSG_OK)
    rc = int_arg(t, r, 2, 1, MSG_DURATION_MAX_MS, &lease_ms, err);
  if (rc == MSG_OK)
    rc = int_arg(t, r, 3, 0, MSG_DURATION_MAX_MS, &wait_ms, err);
  if (rc == MSG_OK)
    rc = node_arg(t, r, 4, &node, err);
  size_t before = r->rows.n, missing = at_most(count, r->limit) - before;
  if (rc != MSG_OK || (rc = int_arg(t, r, 5, 1, ROWS_MAX, &slots, err)) != MSG_OK ||
      (rc = bool_arg(t, r, 6, &prefetch, err)) != MSG_OK ||
      (rc = bool_arg(t, r, MSG_RECEIVE_RENEW, &renew, err)) != MSG_OK ||
      (rc = bool_arg(t, r, MSG_RECEIVE_RELEASE_ON_HANG, &release_on_hang, err)) != MSG_OK ||
      missing == 0)
    return rc;
  if (r->started)
    wait_ms = 0;
  options.is_worker = renew;
  rc = msg_table_call(&t->table, node, wait_ms ? MSG_CALL_WAIT : MSG_CALL_LOOK, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  msg_beside_ignore_reads(o);
  options.slots = (size_t)slots;
  options.history = slots ? history_of(o, pattern) : &o->sized->history;
  /* Without this, the claim could take a job that the process is still running. */
  if (renew && (rc = msg_renewing_catch_up(t->table.c, o, err)) != MSG_OK)
    return rc;
  sqlite3 *db = msg_connection_db(t->table.c);
  msg_progress_set_waiting(o->renewal, wait_ms > 0 && o->schema &&
                                           sqlite3_txn_state(db, o->schema) == SQLITE_TXN_NONE);
  r->is_local = msg_session_is_local(o->session);
  r->node_serial = o->serial;
  rc = msg_node_claim(o->node, &call, pattern, missing, lease_ms, wait_ms, &options, &r->rows, err);
  msg_progress_set_waiting(o->renewal, false);
  if (rc != MSG_OK)
    return rc;
  const msg_list added = {.at = r->rows.at + before, .n = r->rows.n - before};
  /* A prefetched job starts only after the commit, so a rollback must not count its attempt. */
  if (!(prefetch && o->schema))
    rc = msg_connection_claimed(t->table.c, o, &added, err);
  return rc == MSG_OK && renew
             ? msg_renewing_claimed(t->table.c, o, &added, &options, release_on_hang, err)
             : rc;
}

const msg_receive_form msg_receive_claim = {"msg_claim",
                                            {"pattern", "count", "lease_ms", "wait_ms", "node",
                                             "slots", "prefetch", "renew", "was_lost",
                                             "release_on_hang"},
                                            10,
                                            true,
                                            claim_start,
                                            NULL};

/* --- msg_request(topic, value, timeout_ms, options) ------------------------------- */

static int request_args(msg_receive_table *t, const msg_receive_run *r, msg_options *o,
                        int64_t *timeout_ms, int64_t *answers, msg_err *err) {
  const char *topic;
  int rc = topic_arg(t, r, true, &topic, err);
  if (rc == MSG_OK && !r->args[2])
    rc = msg_err_set(err, MSG_INVALID, "msg_request: timeout_ms is missing: give it milliseconds");
  if (rc == MSG_OK)
    rc = int_arg(t, r, 2, 0, MSG_DURATION_MAX_MS, timeout_ms, err);
  if (rc == MSG_OK && r->args[3])
    rc = msg_options_read(t->table.c, r->args[3], MSG_VERB_REQUEST, o, err);
  *answers = o->answers ? o->answers : 1;
  if (rc == MSG_OK && r->args[1])
    rc = msg_value_read(r->args[1], &o->m.value, err);
  if (rc == MSG_OK && !(o->m.topic = msg_strdup(topic)))
    rc = msg_err_nomem(err);
  return rc;
}

static int ask(msg_receive_table *t, msg_receive_run *r, msg_options *options, int64_t timeout_ms,
               int64_t answers, msg_err *err) {
  msg_opened *o;
  int rc = msg_connection_node(t->table.c, options->node, &o, err);
  if (rc != MSG_OK)
    return rc;
  r->is_local = msg_session_is_local(o->session);
  return msg_request_ask(t->table.c, o, options, timeout_ms, at_most(answers, r->limit), &r->rows,
                         err);
}

static int request_start(msg_receive_table *t, msg_receive_run *r, msg_err *err) {
  msg_options options;
  int64_t timeout_ms = 0, answers = 1;
  msg_options_init(&options);
  int rc = request_args(t, r, &options, &timeout_ms, &answers, err);
  if (rc == MSG_OK && r->limit != 0)
    rc = ask(t, r, &options, timeout_ms, answers, err);
  msg_options_clear(&options);
  return rc;
}

const msg_receive_form msg_receive_request = {
    "msg_request",
    {"request_topic", "request_value", "timeout_ms", "options"},
    4,
    false,
    request_start,
    NULL};

/* --- msg_answers(request_id, timeout_ms, max, node) ---------------------------------------- */

/* A copy of msg_answers in temp would hide a user's table, so its statement reads main. With WAL
 * that snapshot cannot take a later answer, and the side connection takes it instead. With a
 * rollback journal the read lock would keep a responder from committing, on any store. */
static int adapt_to_read_lock(msg_connection *c, const msg_opened *o, msg_call *call,
                              msg_err *err) {
  if (call->aside && sqlite3_get_autocommit(msg_connection_db(c)) && !msg_statement_writes(c)) {
    call->session = call->aside;
    call->aside = NULL;
  }
  if (o->schema)
    return MSG_OK;
  char mode[16];
  int rc = msg_nested_text(c, "PRAGMA main.journal_mode", mode, sizeof mode, err);
  call->blind = rc == MSG_OK && strcmp(mode, "wal") != 0 && strcmp(mode, "memory") != 0;
  return rc;
}

static int answers_start(msg_receive_table *t, msg_receive_run *r, msg_err *err) {
  int64_t timeout_ms = -1, max = ROWS_MAX;
  const char *node;
  msg_oid id;
  msg_opened *o;
  msg_call call;
  if (!r->args[0])
    return msg_err_set(err, MSG_INVALID, "msg_answers: id is missing: give the id of a send");
  int rc = msg_arg_oid(r->args[0], "msg_answers: id", &id, err);
  if (rc == MSG_OK)
    rc = int_arg(t, r, 1, 0, MSG_DURATION_MAX_MS, &timeout_ms, err);
  if (rc == MSG_OK)
    rc = int_arg(t, r, 2, 1, ROWS_MAX, &max, err);
  if (rc == MSG_OK)
    rc = node_arg(t, r, 3, &node, err);
  if (rc != MSG_OK || r->limit == 0)
    return rc;
  rc = msg_table_call(&t->table, node, timeout_ms ? MSG_CALL_WAIT : MSG_CALL_LOOK, &o, &call, err);
  if (rc == MSG_OK && timeout_ms && !t->in_temp)
    rc = adapt_to_read_lock(t->table.c, o, &call, err);
  if (rc != MSG_OK)
    return rc;
  r->is_local = msg_session_is_local(o->session);
  size_t n = at_most(max, r->limit), enough = r->args[2] ? n : 1;
  bool cannot_wait = timeout_ms && call.blind && !t->in_temp;
  /* Returning some of the answers at once would look as if the others had not come in time. */
  rc = cannot_wait && enough > 1
           ? MSG_MISUSE
           : msg_node_answers(o->node, &call, &id, timeout_ms, enough, n, &r->rows, err);
  if (rc == MSG_MISUSE && cannot_wait)
    return msg_err_set(err, rc,
                       "msg_answers in FROM locks the file, so it can wait only in WAL mode and "
                       "outside a transaction: use SELECT msg_answers(...), or CREATE VIRTUAL "
                       "TABLE temp.answers USING msg_answers and select from answers(...)");
  return rc;
}

const msg_receive_form msg_receive_answers = {
    "msg_answers", {"request_id", "timeout_ms", "max", "node"}, 4, false, answers_start, NULL};
