#include "store/local/lifecycle/signals.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "model/rpc.h"
#include "store/local/lifecycle/steps.h"

typedef struct wait_token {
  char s[32];
} wait_token;

static wait_token token_of(bool is_signal, int64_t until_ms) {
  wait_token token;
  (void)snprintf(token.s, sizeof token.s, "%s:%lld", is_signal ? "signal" : "sleep",
                 (long long)until_ms);
  return token;
}

static int put_wait(msg_local_session *s, const msg_oid *id, const char *signal, const char *sleep,
                    int64_t until_ms, msg_err *err) {
  if (signal)
    return msg_local_progress_put(s, id, token_of(true, until_ms).s, signal, err);
  int rc = sleep ? msg_local_progress_put(s, id, token_of(false, until_ms).s, sleep, err) : MSG_OK;
  return rc == MSG_AUTH ? MSG_OK : rc; /* A sleep works without its name. */
}

int msg_local_wait_read(msg_local_session *s, msg_message *job, msg_err *err) {
  int64_t until_ms = job->deliver_at_ms;
  int rc = msg_local_progress_read(s, &job->id, token_of(true, until_ms).s, &job->signal, err);
  if (job->signal && until_ms >= job->delete_at_ms && !msg_rpc_is_call(job))
    job->expiry_cause = MSG_RUN_NO_SIGNAL;
  if (rc != MSG_OK || job->signal)
    return rc;
  return msg_local_progress_read(s, &job->id, token_of(false, until_ms).s, &job->sleep, err);
}

int msg_local_wait_begin(msg_local_session *s, const msg_oid *id, msg_local_item *job,
                         const msg_settle *how, int64_t now_ms, msg_err *err) {
  bool arrived = false;
  int rc = how->signal ? msg_local_steps_has_signal(s, id, job->sent_ms, how->signal, &arrived, err)
                       : MSG_OK;
  if (arrived)
    job->deliver_at_ms = now_ms;
  if (rc != MSG_OK || job->deliver_at_ms <= now_ms)
    return rc;
  return put_wait(s, id, how->signal, how->sleep, job->deliver_at_ms, err);
}

int msg_local_wait_move(msg_local_session *s, const msg_oid *id, int64_t from_ms, int64_t to_ms,
                        msg_err *err) {
  msg_message job = {.id = *id, .deliver_at_ms = from_ms};
  int rc = msg_local_wait_read(s, &job, err);
  if (rc == MSG_OK)
    rc = put_wait(s, id, job.signal, job.sleep, to_ms, err);
  msg_message_clear(&job);
  return rc == MSG_AUTH ? MSG_OK : rc; /* An UPDATE must not need a right to that table. */
}

/* A waiting job is blocked if an older job has returned to its group. */
static int end_wait(msg_local_session *s, const msg_step *signal, msg_local_item *job,
                    msg_err *err) {
  int64_t now_ms = msg_clock_now_ms();
  char *name = NULL;
  if ((job->state != MSG_LOCAL_DELAYED && job->state != MSG_LOCAL_BLOCKED) ||
      job->deliver_at_ms <= now_ms || (job->mortal && job->delete_at_ms <= now_ms))
    return MSG_OK;
  int rc =
      msg_local_progress_read(s, &signal->id, token_of(true, job->deliver_at_ms).s, &name, err);
  bool waits = name && strcmp(name, signal->name) == 0;
  msg_free(name);
  if (!waits)
    return rc;
  job->deliver_at_ms = now_ms;
  return msg_local_item_free(s, job, now_ms, err);
}

static int signal_work(msg_local_session *s, void *arg, msg_err *err) {
  msg_step signal = *(const msg_step *)arg;
  msg_local_item job;
  bool exists = false;
  int rc = msg_local_item_find(s, &signal.id, &job, err);
  if (rc != MSG_OK)
    return rc;
  signal.sent_ms = job.sent_ms;
  rc = msg_local_steps_has_signal(s, &signal.id, signal.sent_ms, signal.name, &exists, err);
  if (rc == MSG_OK && !exists)
    rc = msg_local_steps_insert(s, &signal, err);
  return rc == MSG_OK ? end_wait(s, &signal, &job, err) : rc;
}

int msg_local_signal(msg_session *base, const msg_step *signal, msg_err *err) {
  return msg_local_write((msg_local_session *)base, "msg_signal", true, signal_work, (void *)signal,
                         err);
}
