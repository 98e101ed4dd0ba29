#include "engine/node/node_int.h"
#include "model/rpc.h"

/* A call waits this long for the lock with which it removes its answer. */
enum { RECEIPT_MS = 1000 };

/* A request under way: the answers that have come are in out, from index `before` on. */
typedef struct quest {
  msg_oid id;                    /* of the request */
  size_t wanted, enough, before; /* The wait ends with `enough` answers. */
  msg_list *out;
  msg_look look;
  bool is_call;
  bool skips_busy_timeout; /* A local call polls for the lock, so that it can end on time. */
} quest;

static size_t got(const quest *q) {
  return q->out->n - q->before;
}

/* No answer follows the failure of a call. */
static bool has_enough(const quest *q) {
  return got(q) >= q->enough ||
         (q->is_call && got(q) > 0 && msg_rpc_error(&q->out->at[q->out->n - 1]));
}

static void try_lock_only(const msg_wait *w, const quest *q, bool on) {
  if (q->skips_busy_timeout)
    w->call->session->ops->transaction.try_lock_only(w->call->session, on);
}

static int send_request(msg_wait *w, const quest *q, const msg_message *request, msg_oid *stored,
                        msg_err *err) {
  int rc;
  do {
    try_lock_only(w, q, true);
    rc = msg_send_one(w->use, w->call, msg_call_looks(w->call), request, stored, err);
    try_lock_only(w, q, false);
  } while (rc == MSG_BUSY && q->skips_busy_timeout && (rc = msg_wait_for_lock(w, err)) == MSG_OK);
  return rc;
}

/* An answer may be there before the put returns, so the id is spoken for first. With a key seen
 * before, it is another request's id whose answers count, also those that are there already. */
static int ask(msg_wait *w, const msg_message *request, quest *q, msg_err *err) {
  msg_use *u = w->use;
  msg_oid stored;
  q->id = request->id;
  int rc = msg_reserve_add(u->node, &q->id, err);
  if (rc != MSG_OK)
    return rc;
  rc = send_request(w, q, request, &stored, err);
  if (rc == MSG_OK && msg_oid_cmp(&stored, &q->id) != 0) {
    rc = msg_reserve_add(u->node, &stored, err);
    msg_reserve_drop(u->node, &q->id);
    q->id = stored;
    q->look.looked.epoch = 0;
  } else if (rc != MSG_OK) {
    msg_reserve_drop(u->node, &q->id);
  }
  return rc;
}

/* If the file stays locked, a call reads its answer without a receipt, and leaves it to expire. */
static int take_answers(msg_wait *w, quest *q, msg_err *err) {
  const msg_unseen query = {.answers_to = &q->id, .max = q->wanted - got(q)};
  int64_t until_ms = msg_clock_mono_ms() + RECEIPT_MS;
  until_ms = until_ms < w->deadline_ms ? until_ms : w->deadline_ms - 1;
  int rc;
  do {
    try_lock_only(w, q, true);
    rc = msg_look_take(&q->look, &query, q->out, err);
    try_lock_only(w, q, false);
    if (rc == MSG_BUSY && q->skips_busy_timeout && msg_clock_mono_ms() >= until_ms)
      rc = MSG_STORE(w->use, w->call->session, unseen, &w->use->actor, &query, q->out, err);
  } while (rc == MSG_BUSY && (rc = msg_wait_for_lock(w, err)) == MSG_OK);
  return rc;
}

static int collect(msg_wait *w, quest *q, msg_err *err) {
  int rc = MSG_OK;
  while (rc == MSG_OK) {
    msg_wait_mark(w);
    if (w->last) /* a stream may be behind the store */
      q->look.looked.epoch = 0;
    rc = take_answers(w, q, err);
    if (rc == MSG_OK && has_enough(q))
      return MSG_OK;
    if (rc == MSG_OK)
      rc = msg_wait_again(w, err);
  }
  return (rc == MSG_TIMEOUT || rc == MSG_BUSY) && got(q) > 0 ? MSG_OK : rc;
}

/* Leaves the list as it was. */
static void give_up(quest *q) {
  msg_list_truncate(q->out, q->before);
  if (q->before == 0)
    msg_list_clear(q->out);
}

static int request_and_collect(msg_use *u, const msg_message *request, msg_wait *w, quest *q,
                               msg_err *err) {
  msg_node *node = u->node;
  int rc = ask(w, request, q, err);
  if (rc != MSG_OK)
    return rc;
  msg_node_count(node, MSG_STAT_REQUESTS, 1);
  rc = collect(w, q, err);
  msg_reserve_drop(node, &q->id);
  if (rc == MSG_OK)
    msg_look_handed(node, q->out, q->before, MSG_STAT_ANSWERS);
  else if (rc == MSG_TIMEOUT)
    msg_node_count(node, MSG_STAT_TIMEOUTS, 1);
  if (rc != MSG_OK)
    give_up(q);
  return rc;
}

int msg_node_request(msg_node *node, msg_call *call, msg_message *request, int64_t timeout_ms,
                     size_t answers, msg_list *out, msg_err *err) {
  msg_use u;
  msg_wait w;
  quest q = {.wanted = answers, .enough = answers, .before = out->n, .out = out};
  if (answers == 0)
    return msg_err_set(err, MSG_INVALID, "request: 0 answers wanted: give 1 or more");
  if (call->blind && call->running)
    return msg_err_set(err, MSG_MISUSE,
                       "request on '%s': a handler holds the file's write lock, so it cannot wait "
                       "for an answer: enqueue a job instead, or handle this topic in your program",
                       msg_show(request->topic).s);
  if (call->blind)
    return msg_wait_blind("request", request->topic, err);
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_wait_begin(&w, &u, call, "request", request->topic, timeout_ms, err);
  if (rc == MSG_OK) {
    msg_look_begin(&q.look, &u, call);
    q.is_call = msg_rpc_is_call(request);
    q.look.marks_at_once = q.is_call; /* Nobody asks twice for a call's answer. */
    /* An answer that was read without a receipt would be read again as the next one. */
    q.skips_busy_timeout = q.is_call && answers == 1 && msg_wait_may_outlast_lock(&w);
    msg_look_news(&q.look);
    rc = request_and_collect(&u, request, &w, &q, err);
    msg_look_end(&q.look);
    msg_wait_end(&w);
  }
  msg_use_end(&u);
  return rc;
}

int msg_node_why_unanswered(msg_node *node, msg_session *session, const msg_message *request,
                            msg_err *err) {
  if (!msg_store_has(session->store, MSG_CAP_SERVER))
    return MSG_TIMEOUT;
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = MSG_STORE(&u, session, membership.unanswered, &u.actor, request, err);
  msg_use_end(&u);
  return rc == MSG_OK ? MSG_TIMEOUT : rc;
}

int msg_node_answers(msg_node *node, msg_call *call, const msg_oid *id, int64_t timeout_ms,
                     size_t enough, size_t max, msg_list *out, msg_err *err) {
  msg_use u;
  msg_wait w;
  quest q = {.id = *id, .wanted = max, .enough = enough, .before = out->n, .out = out};
  char hex[MSG_OID_HEX + 1];
  msg_oid_hex(id, hex);
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  if (timeout_ms < 0)
    timeout_ms = u.policy->settings.await_timeout_ms;
  rc = msg_wait_begin(&w, &u, call, "answers", hex, timeout_ms, err);
  if (rc == MSG_OK)
    rc = msg_reserve_add(node, id, err);
  if (rc == MSG_OK) {
    msg_look_begin(&q.look, &u, call);
    rc = collect(&w, &q, err);
    msg_look_end(&q.look);
    msg_wait_end(&w);
    msg_reserve_drop(node, id);
  }
  if (got(&q) > 0) { /* They are marked as received, so a later error must not drop them. */
    msg_look_handed(node, out, q.before, MSG_STAT_ANSWERS);
    rc = MSG_OK;
  }
  msg_use_end(&u);
  return rc;
}
