#include "engine/coordination/named_lock.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "base/process.h"
#include "engine/node/node_int.h"

/* A remote store does not announce a release, so its waiters poll. Local waiters poll slowly,
 * in case they miss a signal. */
enum { POLL_MS = 50, LOCAL_POLL_MS = 500, NUMBERS = 4 };

int msg_named_lock_decode(const msg_named_record *record, msg_named_lock *out, msg_err *err) {
  int64_t *numbers[NUMBERS] = {&out->fence, &out->since_ms, &out->until_ms, &out->holder};
  out->owner = record->body;
  for (size_t i = 0; i < NUMBERS; i++) {
    char *end = NULL;
    *numbers[i] = strtoll(out->owner, &end, 10);
    if (*end != ' ' || *numbers[i] < 0 || *numbers[i] == INT64_MAX)
      return msg_err_set(err, MSG_CORRUPT,
                         "the record of lock '%s' is damaged: delete it from the store",
                         msg_show(record->name).s);
    out->owner = end + 1;
  }
  return MSG_OK;
}

static int64_t holder_of(const msg_lock_request *request) {
  uint64_t host = msg_hash_text(MSG_HASH_INIT, msg_process_host());
  uint64_t process = msg_hash_text(host, msg_process_self());
  return (int64_t)(msg_hash_bytes(process, &request->connection, sizeof request->connection) >> 2U);
}

typedef struct change {
  msg_node *node;
  msg_lock_request request;
  int64_t lease_ms; /* 0 frees the lock. */
  int64_t fence;    /* Unless this is 0, the lock with this number is freed, whoever holds it. */
  const char *restored; /* Unless this is NULL, it is written instead of a free lock's record. */
  /* read_lock sets the remaining members. The tenure is the one that the change concerns. */
  msg_named_lock lock;
  msg_lock_tenure tenure;
  int64_t version, now_ms;
  bool allowed;
} change;

static void decide(change *c, const char *body) {
  const bool has_lapsed = c->lock.until_ms <= c->now_ms;
  const bool is_unlocked = !has_lapsed && c->lock.fence == c->request.unlocked_fence;
  const bool ours =
      c->lock.holder == holder_of(&c->request) && strcmp(c->lock.owner, c->node->id) == 0;
  const bool is_free = (has_lapsed && !c->restored) || is_unlocked;
  c->allowed = is_free ? c->lease_ms > 0 : c->fence ? c->fence == c->lock.fence : ours;
  c->tenure = (msg_lock_tenure){.fence = c->lock.fence + is_free, .is_new = is_free};
  snprintf(c->tenure.name, sizeof c->tenure.name, "%s", c->request.name);
  if (is_unlocked)
    snprintf(c->tenure.replaced, sizeof c->tenure.replaced, "%s", body);
}

static int read_lock(msg_session *session, change *c, msg_err *err) {
  const char *name = c->request.name;
  char *body = NULL;
  c->lock = (msg_named_lock){.owner = ""};
  int rc = MSG_STORE(c, session, records.get, MSG_NAMED_LOCK_KIND, name, &body, &c->version, err);
  if (rc == MSG_OK && body)
    rc = msg_named_lock_decode(&(msg_named_record){.name = name, .body = body}, &c->lock, err);
  c->now_ms = session->ops->records.now_ms(session);
  decide(c, body ? body : "");
  c->lock.owner = NULL;
  msg_free(body);
  return rc;
}

static int compare_and_set(msg_session *session, void *arg, msg_err *err) {
  change *c = arg;
  for (;;) {
    int rc = read_lock(session, c, err);
    if (rc != MSG_OK || !c->allowed)
      return rc;
    const int64_t since_ms = c->tenure.is_new ? c->now_ms : c->lock.since_ms;
    const int64_t until_ms = c->lease_ms ? c->now_ms + c->lease_ms : 0;
    char body[MSG_NAMED_LOCK_BODY_SIZE];
    snprintf(body, sizeof body, "%lld %lld %lld %lld %s", (long long)c->tenure.fence,
             (long long)since_ms, (long long)until_ms, (long long)holder_of(&c->request),
             c->node->id);
    msg_named_record record = {MSG_NAMED_LOCK_KIND, c->request.name,
                               c->restored ? c->restored : body, c->version};
    rc = MSG_STORE(c, session, records.put, &record, err);
    if (rc != MSG_LOCKED || msg_session_is_local(session))
      return rc;
  }
}

/* A local waiter reads first: holding the write lock would keep the holder from unlocking. */
static int try_locally(msg_call *call, change *c, msg_err *err) {
  int rc = read_lock(msg_call_looks(call), c, err);
  if (rc != MSG_OK || !c->allowed)
    return rc;
  rc = msg_session_run(call->session, compare_and_set, c, err);
  if (rc == MSG_OK && !c->allowed && call->session->ops->transaction.blocks_writers(call->session))
    call->blind = true;
  return rc;
}

int msg_named_lock_acquire(msg_node *node, msg_call *call, const msg_lock_request *request,
                           int64_t lease_ms, int64_t wait_ms, msg_lock_tenure *out, msg_err *err) {
  msg_use use;
  msg_wait wait;
  change c = {.node = node, .request = *request, .lease_ms = lease_ms};
  bool local = msg_session_is_local(call->session);
  int rc = msg_use_begin(&use, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_wait_begin(&wait, &use, call, "lock", request->name, wait_ms, err);
  while (rc == MSG_OK) {
    msg_wait_mark(&wait);
    rc = local ? try_locally(call, &c, err)
               : msg_session_run(call->session, compare_and_set, &c, err);
    if (rc != MSG_OK || c.allowed)
      break;
    int64_t now_ms = msg_clock_mono_ms();
    wait.last = now_ms >= wait.deadline_ms;
    int64_t left_ms = c.lock.until_ms - c.now_ms;
    wait.look_ms = now_ms + (!local ? POLL_MS : left_ms < LOCAL_POLL_MS ? left_ms : LOCAL_POLL_MS);
    rc = msg_wait_again(&wait, err);
  }
  msg_wait_end(&wait);
  msg_use_end(&use);
  if (rc == MSG_OK)
    *out = c.tenure;
  return rc;
}

int msg_named_lock_release(msg_node *node, const msg_call *call, const msg_lock_request *request,
                           int64_t fence, bool *released, msg_err *err) {
  change c = {.node = node, .request = *request, .fence = fence};
  int rc = msg_session_run(call->session, compare_and_set, &c, err);
  if (rc == MSG_OK)
    *released = c.allowed;
  return rc;
}

int msg_named_lock_find(msg_node *node, const msg_call *call, const msg_lock_request *request,
                        int64_t fence, msg_lock_tenure *out, msg_err *err) {
  change c = {.node = node, .request = *request, .fence = fence};
  int rc = read_lock(call->session, &c, err);
  if (rc != MSG_OK)
    return rc;
  *out = c.tenure;
  return c.allowed ? MSG_OK : MSG_NOTFOUND;
}

int msg_named_lock_end(msg_node *node, msg_session *session, const msg_lock_tenure *tenure,
                       msg_err *err) {
  change c = {.node = node,
              .request.name = tenure->name,
              .fence = tenure->fence,
              .restored = tenure->replaced[0] ? tenure->replaced : NULL};
  int rc = msg_node_check(node, err);
  return rc == MSG_OK ? compare_and_set(session, &c, err) : rc;
}
