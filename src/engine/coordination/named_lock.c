#include "engine/coordination/named_lock.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "base/process.h"
#include "engine/node/node_int.h"
#include "model/coerce.h"

/* A remote store does not announce a release, so its waiters poll. Local waiters poll slowly,
 * in case they miss a signal. */
enum { POLL_MS = 50, LOCAL_POLL_MS = 500, NUMBERS = 4 };

int msg_named_lock_decode(const msg_named_record *record, msg_named_lock *out, msg_err *err) {
  int64_t *numbers[NUMBERS] = {&out->fence, &out->since_ms, &out->until_ms, &out->process};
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

static int64_t this_process(void) {
  uint64_t host = msg_hash_text(MSG_HASH_INIT, msg_process_host());
  return (int64_t)(msg_hash_text(host, msg_process_self()) >> 2U);
}

typedef struct change {
  msg_node *node;
  const char *name;
  int64_t lease_ms; /* 0 frees the lock. */
  int64_t fence;    /* Unless this is 0, the lock with this number is freed, whoever holds it. */
  /* read_lock sets the remaining members. */
  msg_named_lock lock;
  int64_t version, now_ms;
  bool allowed;
} change;

static int read_lock(msg_session *session, change *c, msg_err *err) {
  char *body = NULL;
  c->lock = (msg_named_lock){.owner = ""};
  int rc =
      MSG_STORE(c, session, records.get, MSG_NAMED_LOCK_KIND, c->name, &body, &c->version, err);
  if (rc == MSG_OK && body)
    rc = msg_named_lock_decode(&(msg_named_record){.name = c->name, .body = body}, &c->lock, err);
  c->now_ms = session->ops->records.now_ms(session);
  bool ours = c->lock.process == this_process() && strcmp(c->lock.owner, c->node->id) == 0;
  c->allowed = c->lock.until_ms <= c->now_ms ? c->lease_ms > 0
               : c->fence                    ? c->fence == c->lock.fence
                                             : ours;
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
    msg_named_lock *lock = &c->lock;
    if (lock->until_ms <= c->now_ms) {
      lock->fence++;
      lock->since_ms = c->now_ms;
    }
    lock->until_ms = c->lease_ms ? c->now_ms + c->lease_ms : 0;
    char body[NUMBERS * MSG_DIGITS_SIZE + MSG_NODE_MAX + 1];
    snprintf(body, sizeof body, "%lld %lld %lld %lld %s", (long long)lock->fence,
             (long long)lock->since_ms, (long long)lock->until_ms, (long long)this_process(),
             c->node->id);
    msg_named_record record = {MSG_NAMED_LOCK_KIND, c->name, body, c->version};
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

int msg_named_lock_acquire(msg_node *node, msg_call *call, const char *name, int64_t lease_ms,
                           int64_t wait_ms, int64_t *fence, msg_err *err) {
  msg_use use;
  msg_wait wait;
  change c = {.node = node, .name = name, .lease_ms = lease_ms};
  bool local = msg_session_is_local(call->session);
  int rc = msg_use_begin(&use, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_wait_begin(&wait, &use, call, "lock", name, wait_ms, err);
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
    *fence = c.lock.fence;
  return rc;
}

int msg_named_lock_release(msg_node *node, const msg_call *call, const char *name, int64_t fence,
                           bool *released, msg_err *err) {
  change c = {.node = node, .name = name, .fence = fence};
  int rc = msg_session_run(call->session, compare_and_set, &c, err);
  if (rc == MSG_OK)
    *released = c.allowed;
  return rc;
}
