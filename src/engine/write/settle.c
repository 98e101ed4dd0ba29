/* settle.c - what becomes of claims. */
#include <string.h>

#include "base/mem.h"
#include "base/sort.h"
#include "engine/dispatch/handoff.h"
#include "engine/write/failed_calls.h"
#include "engine/write/keep.h"
#include "engine/write/retry.h"
#include "engine/write/route.h"
#include "engine/write/signals.h"
#include "store/in_transit.h"

static void count_settled(msg_node *node, enum msg_settle_verb verb, const msg_settle_item *items,
                          size_t n) {
  static const enum msg_stat STATS[] = {
      [MSG_SETTLE_ACK] = MSG_STAT_ACKED,       [MSG_SETTLE_RELEASE] = MSG_STAT_RELEASED,
      [MSG_SETTLE_EXTEND] = MSG_STAT_EXTENDED, [MSG_SETTLE_REJECT] = MSG_STAT_REJECTED,
      [MSG_SETTLE_FREE] = MSG_STAT_RELEASED,
  };
  int64_t done = 0;
  for (size_t i = 0; i < n; i++)
    done += items[i].done;
  msg_node_count(node, STATS[verb], done);
  msg_node_count(node, MSG_STAT_LATE, (int64_t)n - done);
}

bool msg_call_has_buffered_settlement(const msg_call *call, const msg_oid *id) {
  const msg_channel *channel = call->channel;
  return channel && msg_buffer_find_id(&channel->txn->buffer, channel->store, id, true);
}

static int check_settle(const msg_call *call, const msg_settle *how, msg_err *err) {
  if (how->verb == MSG_SETTLE_RELEASE && how->delay_ms < MSG_DELAY_REQUEUE)
    return msg_err_set(err, MSG_INVALID, "release: a delay of %lld ms is negative",
                       (long long)how->delay_ms);
  if (how->verb == MSG_SETTLE_EXTEND && how->lease_ms <= 0)
    return msg_err_set(err, MSG_INVALID, "extend: a lease of %lld ms: give 1 or more",
                       (long long)how->lease_ms);
  if (how->signal && how->sleep)
    return msg_err_set(err, MSG_INVALID, "a snooze has both a signal and a sleep: give only one");
  if (how->sleep)
    return msg_step_check_name("sleep", how->sleep, MSG_STEP_NAME_MAX, err);
  return how->signal ? msg_signal_check(call, how->signal, err) : MSG_OK;
}

static int settle_jobs(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                       size_t n, msg_err *err) {
  return how->verb == MSG_SETTLE_RELEASE ? msg_retry_release(u, call, how, items, n, err)
                                         : msg_route_settle(u, call, how, items, n, err);
}

/* Failed calls end one by one. The ordinary jobs between them are settled together. */
static int settle_once(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                       size_t n, msg_err *err) {
  const bool moves = how->reason && strcmp(how->reason, MSG_REASON_IN_TRANSIT) == 0;
  if (moves || (!how->failed && how->verb != MSG_SETTLE_REJECT))
    return settle_jobs(u, call, how, items, n, err);
  msg_list calls = MSG_LIST_INIT;
  size_t first = 0;
  int rc = msg_failed_calls_find(u, call, items, n, &calls, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    size_t k = 0;
    while (k < calls.n && msg_oid_cmp(&calls.at[k].id, &items[i].id) != 0)
      k++;
    if (k == calls.n)
      continue;
    if (i == first || (rc = settle_jobs(u, call, how, items + first, i - first, err)) == MSG_OK)
      rc = msg_failed_call_end(u, call, how, &items[i], &calls.at[k], err);
    first = i + 1;
  }
  msg_list_clear(&calls);
  return rc == MSG_OK && first < n ? settle_jobs(u, call, how, items + first, n - first, err) : rc;
}

/* Takes back the jobs whose settlement came too late, and settles them again, all together. */
static int settle_lapsed(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                         size_t n, msg_err *err) {
  size_t count = 0, renewed = 0;
  for (size_t i = 0; i < n; i++)
    count += !items[i].done;
  if (count == 0)
    return MSG_OK;
  msg_settle_item *late = msg_alloc(count * sizeof *late);
  if (!late)
    return msg_err_nomem(err);
  for (size_t i = 0, k = 0; k < count; i++)
    if (!items[i].done)
      late[k++] = items[i];
  int rc = msg_route_renew_lapsed(u, call, late, count, err);
  for (size_t k = 0; rc == MSG_OK && k < count; k++)
    if (late[k].done)
      late[renewed++] = late[k];
  if (renewed > 0)
    rc = settle_once(u, call, how, late, renewed, err);
  for (size_t i = 0, k = 0; rc == MSG_OK && k < renewed; i++)
    if (msg_oid_cmp(&items[i].id, &late[k].id) == 0)
      items[i].done = late[k++].done;
  msg_free(late);
  return rc;
}

static void free_texts(const msg_settle *how) {
  msg_free((void *)how->reason);
  msg_free((void *)how->detail);
  msg_free((void *)how->signal);
  msg_free((void *)how->sleep);
}

void msg_running_job_clear(msg_running_job *job) {
  free_texts(&job->how);
  msg_free(job->rejection);
}

/* The worker repeats a release or rejection that a lock or an outage has blocked. It must not do so
 * for an acknowledgement, whose failure may have kept the handler from the rest of its work. */
int msg_running_job_note(msg_running_job *job, const msg_settle *how, const msg_settle_item *item,
                         int rc, msg_err *err) {
  if (!job || msg_oid_cmp(&item->id, &job->id) != 0)
    return rc;
  const bool is_settled = rc == MSG_OK && item->done;
  const bool is_blocked = (rc == MSG_BUSY || rc == MSG_UNAVAILABLE) && !job->settled &&
                          (how->verb == MSG_SETTLE_RELEASE || how->verb == MSG_SETTLE_REJECT);
  if (!is_settled && !is_blocked)
    return rc;
  free_texts(&job->how);
  job->how = *how;
  job->settled = is_settled;
  job->is_blocked = is_blocked;
  job->needs_room = false;
  const char **texts[] = {&job->how.reason, &job->how.detail, &job->how.signal, &job->how.sleep};
  for (size_t i = 0; i < sizeof texts / sizeof *texts; i++)
    if (*texts[i] && !(*texts[i] = msg_strdup(*texts[i])))
      rc = msg_err_nomem(err);
  return rc;
}

static int settle(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                  size_t n, msg_err *err) {
  int rc = settle_once(u, call, how, items, n, err);
  if (rc == MSG_OK && how->verb != MSG_SETTLE_EXTEND && msg_settle_may_be_late(how))
    rc = settle_lapsed(u, call, how, items, n, err);
  for (size_t i = 0; how->verb != MSG_SETTLE_EXTEND && i < n; i++) {
    rc = msg_running_job_note(call->running, how, &items[i], rc, err);
    if (rc == MSG_OK && items[i].done)
      rc = msg_keep_repeat(u, call, &items[i].id, err);
  }
  return rc;
}

/* A rollback can restore an earlier claim of a message that the node claimed more than once.
 * Settles `item` if the store shows such a claim, which its token identifies as this process's. */
static int settle_earlier_claim(msg_use *u, msg_call *call, const msg_settle *how,
                                msg_settle_item *item, msg_err *err) {
  msg_message m;
  msg_oid stored, remembered;
  int rc = MSG_STORE(u, call->session, get, &item->id, &m, err);
  if (rc != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  if (m.owner && strcmp(m.owner, u->actor.node) == 0 && strcmp(m.token, item->token) != 0 &&
      msg_oid_parse(m.token, &stored) && msg_oid_parse(item->token, &remembered) &&
      msg_oid_same_process(&stored, &remembered)) {
    msg_settle_item earlier = {.id = item->id, .token = m.token, .result = item->result};
    rc = settle(u, call, how, &earlier, 1, err);
    item->done = earlier.done;
  }
  msg_message_clear(&m);
  return rc;
}

/* Settles the items, with the remembered token for each that came without one (claims.h). */
static int settle_own(msg_use *u, msg_call *call, const msg_settle *how, msg_settle_item *items,
                      size_t n, msg_err *err) {
  msg_node *node = u->node;
  if (node->automatic)
    return settle(u, call, how, items, n, err);
  msg_own_claim *own = msg_zalloc(n * sizeof *own);
  if (!own)
    return msg_err_nomem(err);

  msg_mutex_lock(node->mtx);
  for (size_t i = 0; i < n; i++) {
    const msg_own_claim *claim =
        items[i].token ? NULL : msg_claims_find(&node->claims, &items[i].id);
    if (claim && how->verb != MSG_SETTLE_FREE) {
      own[i] = *claim;
      items[i].token = own[i].token;
    }
  }
  msg_mutex_unlock(node->mtx);

  int rc = settle(u, call, how, items, n, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (!items[i].done && own[i].repeated)
      rc = settle_earlier_claim(u, call, how, &items[i], err);

  msg_mutex_lock(node->mtx);
  for (size_t i = 0; i < n; i++) {
    if (rc == MSG_OK && items[i].done && how->verb != MSG_SETTLE_EXTEND)
      msg_claims_settled(&node->claims, &items[i].id);
    if (items[i].token == own[i].token)
      items[i].token = NULL;
  }
  msg_mutex_unlock(node->mtx);
  msg_free(own);
  return rc;
}

/* Items with the same id keep the order in which they were given. */
static int compare_items(const void *a, const void *b) {
  const msg_settle_item *x = *(msg_settle_item *const *)a, *y = *(msg_settle_item *const *)b;
  int order = msg_oid_cmp(&x->id, &y->id);
  return order != 0 ? order : (x > y) - (x < y);
}

static bool repeats_id(msg_settle_item *const *sorted, size_t i) {
  return i > 0 && msg_oid_cmp(&sorted[i - 1]->id, &sorted[i]->id) == 0;
}

/* Each round settles the first of the remaining items of each id. The others may have another
 * token, so they remain for the next round unless that one was done. */
static int settle_in_rounds(msg_use *u, msg_call *call, const msg_settle *how,
                            msg_settle_item **sorted, size_t n, msg_err *err) {
  msg_settle_item *round = msg_alloc(n * sizeof *round);
  if (!round)
    return msg_err_nomem(err);
  int rc = MSG_OK;
  while (rc == MSG_OK && n > 0) {
    size_t count = 0, remaining = 0;
    for (size_t i = 0; i < n; i++) {
      sorted[i]->done = false;
      if (!repeats_id(sorted, i))
        round[count++] = *sorted[i];
    }
    rc = settle_own(u, call, how, round, count, err);
    for (size_t i = 0, k = 0; k < count; k++) {
      sorted[i]->done = round[k].done;
      for (i++; i < n && msg_oid_cmp(&sorted[i]->id, &round[k].id) == 0; i++)
        if (!round[k].done)
          sorted[remaining++] = sorted[i];
    }
    n = remaining;
  }
  msg_free(round);
  return rc;
}

/* A caller may list an id twice, but the stores take each id once. */
static int settle_distinct(msg_use *u, msg_call *call, const msg_settle *how,
                           msg_settle_item *items, size_t n, msg_err *err) {
  if (n == 1)
    return settle_own(u, call, how, items, n, err);
  msg_settle_item **sorted = (msg_settle_item **)msg_alloc(n * sizeof *sorted);
  if (!sorted)
    return msg_err_nomem(err);
  for (size_t i = 0; i < n; i++)
    sorted[i] = &items[i];
  msg_sort((void *)sorted, n, sizeof *sorted, compare_items);
  size_t i = 1;
  while (i < n && !repeats_id(sorted, i))
    i++;
  int rc = i < n ? settle_in_rounds(u, call, how, sorted, n, err)
                 : settle_own(u, call, how, items, n, err);
  msg_free((void *)sorted);
  return rc;
}

int msg_settle_require_done(const msg_settle_item *items, size_t n, msg_err *err) {
  for (size_t i = 0; i < n; i++) {
    if (items[i].done)
      continue;
    return msg_err_set(err, MSG_LOCKED,
                       "the lease on message '%s' has ended or is not yours: roll back, because "
                       "another worker may do this job",
                       msg_oid_text(&items[i].id).s);
  }
  return MSG_OK;
}

typedef struct settlement {
  msg_use *use;
  msg_call call;
  const msg_settle *how;
  msg_settle_item *items;
  size_t n;
} settlement;

static int settle_every_item(msg_session *session, void *arg, msg_err *err) {
  settlement *s = arg;
  s->call.session = session;
  int rc = settle_distinct(s->use, &s->call, s->how, s->items, s->n, err);
  if (rc == MSG_OK && (rc = msg_settle_require_done(s->items, s->n, err)) != MSG_OK)
    msg_node_count(s->use->node, MSG_STAT_LATE, 1);
  return rc;
}

/* A savepoint undoes the other settlements if a claim is lost. A writing statement allows no
 * savepoint, so the claims are then checked first. */
static int settle_every_item_locally(settlement *s, msg_err *err) {
  /* The writer of concurrent sends cannot store the jobs once this call has the write lock. */
  int rc = msg_handoff_settle(s->use, &s->call, s->items, s->n, NULL, err);
  s->call.holds_file = true;
  if (rc == MSG_OK && s->call.in_statement) {
    settlement check = *s;
    check.how = &(msg_settle){.verb = MSG_SETTLE_EXTEND, .only_checks = true};
    rc = settle_every_item(s->call.session, &check, err);
  }
  return rc == MSG_OK ? msg_session_run(s->call.session, settle_every_item, s, err) : rc;
}

static int buffer_every_item(settlement *s, msg_err *err) {
  msg_buffer *buffer = &s->call.channel->txn->buffer;
  const size_t first = buffer->n;
  int rc = settle_every_item(s->call.session, s, err);
  if (rc != MSG_OK)
    msg_buffer_truncate(buffer, first);
  return rc;
}

static int settle_all_or_none(msg_use *u, const msg_call *call, const msg_settle *how,
                              msg_settle_item *items, size_t n, msg_err *err) {
  settlement s = {u, *call, how, items, n};
  s.call.running = NULL; /* A running job must not learn of a settlement that is undone. */
  int rc = call->channel ? buffer_every_item(&s, err) : settle_every_item_locally(&s, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_running_job_note(call->running, how, &items[i], rc, err);
  return rc;
}

int msg_node_settle(msg_node *node, msg_call *call, const msg_settle *how, msg_settle_item *items,
                    size_t n, msg_err *err) {
  msg_use u;
  int rc = check_settle(call, how, err);
  if (rc == MSG_OK && how->reason && msg_store_has(node->store, MSG_CAP_SERVER))
    rc = call->session->ops->validate_reason(call->session, how->reason, err);
  if (rc == MSG_OK)
    rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  if (n > 1 && how->is_all_or_none)
    rc = settle_all_or_none(&u, call, how, items, n, err);
  else if (n > 0)
    rc = settle_distinct(&u, call, how, items, n, err);
  if (rc == MSG_OK)
    count_settled(node, how->verb, items, n);
  msg_use_end(&u);
  return rc;
}

void msg_node_give_back(msg_node *node, msg_session *session, const msg_oid *ids, size_t n) {
  msg_use u;
  msg_call call = {.session = session};
  msg_settle how = {.verb = MSG_SETTLE_RELEASE};
  msg_settle_item *items = msg_zalloc(n * sizeof *items);
  if (items && msg_use_begin(&u, node, NULL) == MSG_OK) {
    for (size_t i = 0; i < n; i++)
      items[i].id = ids[i];
    msg_node_count(node, MSG_STAT_UNDONE, (int64_t)n);
    settle_own(&u, &call, &how, items, n, NULL);
    msg_use_end(&u);
  }
  msg_free(items);
}

void msg_node_undone(msg_node *node, const msg_oid *ids, size_t n) {
  if (n == 0 || msg_node_check(node, NULL) != MSG_OK)
    return;
  node->store->ops->claims_undone(node->store, ids, n);
  msg_node_count(node, MSG_STAT_UNDONE, (int64_t)n);
}
