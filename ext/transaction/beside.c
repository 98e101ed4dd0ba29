#include "ext/transaction/beside.h"

#include "base/mem.h"
#include "ext/connection/statement.h"
#include "ext/transaction/aside.h"

typedef struct msg_beside beside;

/* Where the verb runs now. */
static msg_session *target(const msg_session *s) {
  const beside *b = (const beside *)s;
  return b->stepped && b->o->aside ? b->o->aside : b->o->session;
}

/* Does the host hold only a snapshot that it does not need, and is a side connection open? */
static bool can_step(const beside *b) {
  sqlite3 *db = msg_connection_db(b->c);
  return sqlite3_get_autocommit(db) && sqlite3_txn_state(db, b->o->schema) == SQLITE_TXN_READ &&
         !msg_statement_writes(b->c) && msg_aside_would_help(b->c, b->o, b->ignores_reads) &&
         msg_aside_allowed(b->o) && msg_aside_open(b->o, NULL) == MSG_OK && b->o->aside;
}

/* Shall a verb that failed so be run again, beside the host? Nothing of it was written. */
static bool step(msg_session *s, int rc, const msg_err *err) {
  beside *b = (beside *)s;
  if (rc != MSG_BUSY || target(s) != b->o->session || err->domain != MSG_DOMAIN_SQLITE ||
      !can_step(b))
    return false;
  b->stepped = true;
  return true;
}

/* A verb that writes; `err` may be NULL, but the code in it decides. */
#define STEPPING(verb, ...)                                                                        \
  msg_err own, *e = err ? err : &own;                                                              \
  msg_err_init(&own);                                                                              \
  int rc = target(s)->ops->verb(target(s), __VA_ARGS__, e);                                        \
  return step(s, rc, e) ? target(s)->ops->verb(target(s), __VA_ARGS__, e) : rc

static int lock(msg_session *s, msg_err *err) {
  return target(s)->ops->transaction.lock(target(s), err);
}

static int atomically(msg_session *s, msg_atomic_fn fn, void *arg, msg_err *err) {
  STEPPING(transaction.atomically, fn, arg);
}

static bool blocks_writers(msg_session *s) {
  const beside *b = (const beside *)s;
  return b->o->session->ops->transaction.blocks_writers(b->o->session) && !can_step(b);
}

static bool try_lock_only(msg_session *s, bool on) {
  msg_session *host = ((const beside *)s)->o->session;
  return host->ops->transaction.try_lock_only(host, on);
}

static int put(msg_session *s, const msg_actor *a, msg_put *items, size_t n, msg_err *err) {
  STEPPING(put, a, items, n);
}

static int find_duplicate(msg_session *s, msg_put *item, msg_err *err) {
  STEPPING(find_duplicate, item);
}

static int listen(msg_session *s, const msg_actor *a, const char *pattern, bool catch_up,
                  msg_err *err) {
  STEPPING(membership.listen, a, pattern, catch_up);
}

static int unlisten(msg_session *s, const msg_actor *a, const char *pattern, msg_err *err) {
  STEPPING(membership.unlisten, a, pattern);
}

static int seen(msg_session *s, const msg_actor *a, const msg_list *list, bool *won, msg_err *err) {
  STEPPING(seen, a, list, won);
}

static int claim(msg_session *s, const msg_actor *a, const msg_claim *c, msg_list *out,
                 msg_err *err) {
  STEPPING(claim, a, c, out);
}

static int peek(msg_session *s, const msg_actor *a, const msg_claim *c, int64_t *priority,
                msg_err *err) {
  STEPPING(peek, a, c, priority);
}

static int settle(msg_session *s, const msg_actor *a, const msg_settle *how, msg_settle_item *items,
                  size_t n, msg_err *err) {
  STEPPING(settle, a, how, items, n);
}

static int update(msg_session *s, const msg_actor *a, const msg_oid *id, const msg_update *u,
                  msg_err *err) {
  STEPPING(admin.update, a, id, u);
}

static int remove_message(msg_session *s, const msg_actor *a, const msg_oid *id, msg_expect expect,
                          msg_err *err) {
  STEPPING(admin.remove, a, id, expect);
}

static int purge(msg_session *s, const msg_actor *a, const msg_pattern *p, int64_t *count,
                 msg_err *err) {
  STEPPING(admin.purge, a, p, count);
}

static int redrive(msg_session *s, const msg_actor *a, const msg_pattern *p, int64_t *count,
                   msg_err *err) {
  STEPPING(admin.redrive, a, p, count);
}

static int presence_put(msg_session *s, const msg_participant *p, msg_err *err) {
  STEPPING(membership.presence_put, p);
}

static int presence_withdraw(msg_session *s, const char *node, bool only_dead, msg_err *err) {
  STEPPING(membership.presence_withdraw, node, only_dead);
}

static int lane_drop(msg_session *s, const char *lane, msg_err *err) {
  STEPPING(membership.lane_drop, lane);
}

static int record_put(msg_session *s, msg_named_record *record, msg_err *err) {
  STEPPING(records.put, record);
}

static int record_remove(msg_session *s, const char *kind, const char *name, int64_t version,
                         msg_err *err) {
  STEPPING(records.remove, kind, name, version);
}

static int record_remove_range(msg_session *s, const msg_record_range *range, msg_err *err) {
  STEPPING(records.remove_range, range);
}

/* The other flow operations get their session from `atomically`. */
static int claimed(msg_session *s, const char *const *topics, size_t n, int64_t *counts,
                   msg_err *err) {
  STEPPING(flow.claimed, topics, n, counts);
}

static int history_remove(msg_session *s, const msg_oid *id, const char *key, msg_err *err) {
  STEPPING(history.remove, id, key);
}

static int counters_enable(msg_session *s, bool enabled, msg_err *err) {
  STEPPING(counters.enable, enabled);
}

static int counters_add(msg_session *s, const msg_tally *t, msg_err *err) {
  STEPPING(counters.add, t);
}

static int counters_fold(msg_session *s, const msg_tally *idle, msg_err *err) {
  STEPPING(counters.fold, idle);
}

static int counters_sweep(msg_session *s, msg_err *err) {
  return target(s)->ops->counters.sweep(target(s), err);
}

/* --- reading: wherever the session stands -------------------------------------------------- */

static int find(msg_session *s, const msg_filter *f, msg_find **out, msg_err *err) {
  return target(s)->ops->admin.find(target(s), f, out, err);
}

static int history_find(msg_session *s, const msg_run_filter *f, msg_runs **out, msg_err *err) {
  return target(s)->ops->history.find(target(s), f, out, err);
}

/* This session writes no steps or signals, because `atomically` uses the session behind it. */
static int steps_list(msg_session *s, const msg_step_filter *f, msg_step_fn fn, void *arg,
                      msg_err *err) {
  return target(s)->ops->steps.list(target(s), f, fn, arg, err);
}

static int get(msg_session *s, const msg_oid *id, msg_message *out, msg_err *err) {
  return target(s)->ops->get(target(s), id, out, err);
}

static int listeners(msg_session *s, msg_listener_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->membership.listeners(target(s), fn, arg, err);
}

static int unseen(msg_session *s, const msg_actor *a, const msg_unseen *u, msg_list *out,
                  msg_err *err) {
  return target(s)->ops->unseen(target(s), a, u, out, err);
}

static int claimable(msg_session *s, const msg_actor *a, const msg_claim *c, bool *out,
                     msg_err *err) {
  return target(s)->ops->claimable(target(s), a, c, out, err);
}

static int topics(msg_session *s, const char *topic, msg_count_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->admin.topics(target(s), topic, fn, arg, err);
}

static int queues(msg_session *s, msg_count_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->admin.queues(target(s), fn, arg, err);
}

static int sets(msg_session *s, const char *name, msg_set_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->admin.sets(target(s), name, fn, arg, err);
}

static int presence_list(msg_session *s, msg_participant_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->membership.presence_list(target(s), fn, arg, err);
}

static int lanes(msg_session *s, msg_lane_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->membership.lanes(target(s), fn, arg, err);
}

static int deadline(msg_session *s, int64_t *at_ms, msg_err *err) {
  return target(s)->ops->deadline(target(s), at_ms, err);
}

static int describe(msg_session *s, msg_describe_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->admin.describe(target(s), fn, arg, err);
}

static int record_get(msg_session *s, const char *kind, const char *name, char **body,
                      int64_t *version, msg_err *err) {
  return target(s)->ops->records.get(target(s), kind, name, body, version, err);
}

static int record_list(msg_session *s, const msg_record_range *range, msg_record_fn fn, void *arg,
                       msg_err *err) {
  return target(s)->ops->records.list(target(s), range, fn, arg, err);
}

static int counters_read(msg_session *s, bool *enabled, msg_tally *out, msg_err *err) {
  return target(s)->ops->counters.read(target(s), enabled, out, err);
}

static int counters_lag(msg_session *s, bool backlog, msg_lag_fn fn, void *arg, msg_err *err) {
  return target(s)->ops->counters.lag(target(s), backlog, fn, arg, err);
}

static int64_t record_now_ms(msg_session *s) {
  return target(s)->ops->records.now_ms(target(s));
}

/* Opened, released and closed as the sessions behind it; what find gives is theirs, too. */
static const struct msg_session_ops OPS = {
    .put = put,
    .find_duplicate = find_duplicate,
    .get = get,
    .unseen = unseen,
    .seen = seen,
    .claim = claim,
    .claimable = claimable,
    .peek = peek,
    .settle = settle,
    .deadline = deadline,
    .transaction.lock = lock,
    .transaction.atomically = atomically,
    .transaction.try_lock_only = try_lock_only,
    .transaction.blocks_writers = blocks_writers,
    .membership.listen = listen,
    .membership.unlisten = unlisten,
    .membership.listeners = listeners,
    .membership.presence_put = presence_put,
    .membership.presence_list = presence_list,
    .membership.presence_withdraw = presence_withdraw,
    .membership.lanes = lanes,
    .membership.lane_drop = lane_drop,
    .admin.find = find,
    .admin.update = update,
    .admin.remove = remove_message,
    .admin.purge = purge,
    .admin.redrive = redrive,
    .admin.topics = topics,
    .admin.queues = queues,
    .admin.sets = sets,
    .admin.describe = describe,
    .flow.claimed = claimed,
    .history.find = history_find,
    .history.remove = history_remove,
    .steps.list = steps_list,
    .counters.enable = counters_enable,
    .counters.add = counters_add,
    .counters.fold = counters_fold,
    .counters.sweep = counters_sweep,
    .counters.read = counters_read,
    .counters.lag = counters_lag,
    .records.get = record_get,
    .records.list = record_list,
    .records.put = record_put,
    .records.remove = record_remove,
    .records.remove_range = record_remove_range,
    .records.now_ms = record_now_ms,
};

msg_session *msg_beside_session(msg_connection *c, msg_opened *o) {
  if (!o->beside) {
    o->beside = msg_zalloc(sizeof *o->beside);
    if (!o->beside)
      return NULL;
    *o->beside = (beside){{.ops = &OPS, .store = o->session->store}, c, o, false, false};
  }
  o->beside->ignores_reads = false;
  if (sqlite3_txn_state(msg_connection_db(c), o->schema) != SQLITE_TXN_READ)
    o->beside->stepped = false;
  return &o->beside->base;
}

void msg_beside_ignore_reads(msg_opened *o) {
  if (o->beside)
    o->beside->ignores_reads = true;
}
