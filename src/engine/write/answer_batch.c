#include "engine/write/answer_batch.h"

#include "base/clock.h"
#include "base/mem.h"
#include "engine/node/exit_guard.h"
#include "engine/node/node_int.h"

#define OPEN_MS 20

struct msg_answer_batch {
  msg_use use;
  msg_session *session;        /* This is the responder's. */
  msg_session *thread_session; /* This is NULL if the batch was closed from the start. */
  int64_t close_ms;            /* monotonic */
  msg_thread *thread;          /* This is NULL if no thread is running. */
  msg_mutex *mtx;              /* It guards `closed`, and `answers` until then. */
  msg_cond *closing;
  bool closed;
  /* Once the batch is closed, the rest belongs to the thread until that is joined. */
  msg_list answers;
  size_t finished; /* This many answers have been stored or refused. */
};

/* A write that times out is not taken back, because the same answers are written again. */
static int put(msg_answer_batch *b, msg_session *session, size_t n, msg_err *err) {
  msg_unit unit = {.puts = msg_zalloc(n * sizeof *unit.puts), .put_count = n};
  if (!unit.puts)
    return msg_err_nomem(err);
  for (size_t i = 0; i < n; i++) {
    const msg_message *answer = &b->answers.at[b->finished + i];
    unit.puts[i] = (msg_put){.message = answer, .id = answer->id};
  }
  int rc = MSG_STORE(&b->use, session, put, &b->use.actor, unit.puts, n, err);
  if (rc == MSG_OK)
    msg_deliver_put(b->use.node->store, &unit);
  msg_free(unit.puts);
  return rc;
}

static void write_when_closed(void *arg) {
  msg_answer_batch *b = arg;
  msg_err ignored = MSG_ERR_INIT; /* The flush tries again, and reports the failure. */
  msg_mutex_lock(b->mtx);
  while (!b->closed && msg_cond_wait_until(b->closing, b->mtx, b->close_ms))
    ;
  b->closed = true;
  msg_mutex_unlock(b->mtx);
  if (b->answers.n > 0 && put(b, b->thread_session, b->answers.n, &ignored) == MSG_OK)
    b->finished = b->answers.n;
  msg_exit_guard_leave();
}

/* If a handler ends the process, the exit waits until the thread has stored the answers. */
static bool start_thread(msg_answer_batch *b) {
  msg_exit_guard_install(b->use.node->store);
  if (msg_node_open_session(b->use.node, -1, &b->thread_session, NULL) != MSG_OK ||
      !msg_exit_guard_enter())
    return false;
  if (msg_thread_start(&b->thread, "msg-answers", write_when_closed, b, NULL) == MSG_OK)
    return true;
  msg_exit_guard_leave();
  return false;
}

msg_answer_batch *msg_answer_batch_begin(msg_node *node, msg_session *session) {
  msg_mutex_lock(node->mtx);
  bool more = node->inbox.n > 0;
  msg_mutex_unlock(node->mtx);
  msg_answer_batch *b = msg_zalloc(sizeof *b);
  if (!b || msg_use_begin(&b->use, node, NULL) != MSG_OK) {
    msg_free(b);
    return NULL;
  }
  b->session = session;
  b->close_ms = msg_clock_mono_ms() + OPEN_MS;
  b->closed = !more;
  b->mtx = msg_mutex_new();
  b->closing = msg_cond_new();
  if (b->mtx && b->closing && (!more || start_thread(b)))
    return b;
  msg_answer_batch_free(b);
  return NULL;
}

bool msg_answer_batch_is_open(msg_answer_batch *b) {
  msg_mutex_lock(b->mtx);
  bool open = !b->closed;
  msg_mutex_unlock(b->mtx);
  return open;
}

static void join(msg_answer_batch *b) {
  msg_thread_stop(b->thread, b->mtx, b->closing, &b->closed);
  b->thread = NULL;
}

bool msg_answer_batch_add(msg_answer_batch *b, const msg_message *answer) {
  msg_mutex_lock(b->mtx);
  if (b->closed) {
    msg_mutex_unlock(b->mtx);
    join(b);
    msg_mutex_lock(b->mtx);
  }
  msg_message *copy = msg_list_add(&b->answers);
  bool added = copy && msg_message_copy(copy, answer) == MSG_OK;
  if (copy && !added)
    msg_list_truncate(&b->answers, b->answers.n - 1);
  msg_mutex_unlock(b->mtx);
  return added;
}

/* What the thread has not stored is written singly, so that one answer cannot fail the others. */
int msg_answer_batch_flush(msg_answer_batch *b, void (*warn)(const char *text), int64_t *refused,
                           msg_err *err) {
  join(b);
  for (; b->finished < b->answers.n; b->finished++) {
    int rc = put(b, b->session, 1, err);
    if (rc == MSG_UNAVAILABLE)
      return rc;
    if (rc != MSG_OK && rc != MSG_EXISTS) {
      ++*refused;
      warn(err->text);
    }
  }
  return MSG_OK;
}

size_t msg_answer_batch_free(msg_answer_batch *b) {
  size_t unstored = b->answers.n - b->finished;
  if (b->thread_session)
    b->thread_session->ops->session_close(b->thread_session);
  msg_list_clear(&b->answers);
  msg_cond_free(b->closing);
  msg_mutex_free(b->mtx);
  msg_use_end(&b->use);
  msg_free(b);
  return unstored;
}
