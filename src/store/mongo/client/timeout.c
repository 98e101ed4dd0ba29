#include "store/mongo/client/timeout.h"

#include <string.h>

#include "base/clock.h"
#include "base/platform/system.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool_bounded.h"

/* A command gets its timeout once more for this many bytes, which by default assumes 200 kB/s. The
 * system's buffers hide how far an upload has come. */
#define BYTES_PER_TIMEOUT 1000000

#define BACKOFF_MS     100  /* The pause after an overload doubles from this, ... */
#define BACKOFF_MAX_MS 1600 /* ... up to this. */

/* The driver calls back on the thread that runs the command, but does not name the client. */
static thread_local msg_mongo_timeout *current;
static thread_local unsigned overloads; /* The server has shed so many commands of this thread. */

/* --- the reply deadline ---------------------------------------------------------------------- */

static void limit_socket(int64_t extra_ms) {
  if (!current)
    return;
  msg_mongo_bound_client(current->client, current->progress_ms + extra_ms + current->ms,
                         current->limits_silence ? current->ms : 0);
  if (current->shared_progress_ms)
    *current->shared_progress_ms = current->progress_ms + extra_ms;
}

static void on_started(const mongoc_apm_command_started_t *event) {
  msg_mongo_clock_note_command();
  if (!current)
    return;
  if (current->limits_silence)
    current->progress_ms = msg_clock_mono_ms();
  const int64_t bytes = current->is_fixed ? 0 : mongoc_apm_command_started_get_command(event)->len;
  current->upload_ms = BSON_MIN(current->ms * bytes / BYTES_PER_TIMEOUT, MSG_MONGO_TRANSACTION_MS);
  limit_socket(current->upload_ms);
}

/* A command that the server refuses has still needed the time for its upload. */
static void note_reply(bool is_progress) {
  if (current && !current->is_fixed) {
    const int64_t now_ms = msg_clock_mono_ms();
    current->progress_ms =
        is_progress ? now_ms : BSON_MIN(now_ms, current->progress_ms + current->upload_ms);
  }
  limit_socket(0);
}

/* The server reports its own timeouts in successful replies, and an abort follows a failure. */
static void on_succeeded(const mongoc_apm_command_succeeded_t *event) {
  const bson_t *reply = mongoc_apm_command_succeeded_get_reply(event);
  _Atomic int64_t *login_grace_until_ms = mongoc_apm_command_succeeded_get_context(event);
  if (login_grace_until_ms)
    *login_grace_until_ms = MSG_NEVER;
  overloads += msg_mongo_is_overload(0, reply);
  note_reply(!bson_has_field(reply, "writeErrors") && !bson_has_field(reply, "writeConcernError") &&
             strcmp(mongoc_apm_command_succeeded_get_command_name(event), "abortTransaction") != 0);
}

/* The retry deadline ends a series of conflicts. If the reply deadline did so, the last attempt's
 * socket would time out, which looks like an outage. */
static void on_failed(const mongoc_apm_command_failed_t *event) {
  bson_error_t error;
  mongoc_apm_command_failed_get_error(event, &error);
  overloads += msg_mongo_is_overload(error.code, mongoc_apm_command_failed_get_reply(event));
  if (error.domain == MONGOC_ERROR_SERVER)
    note_reply(msg_mongo_is_conflict_code(error.code));
  else
    limit_socket(0);
}

void msg_mongo_timeout_callbacks(mongoc_apm_callbacks_t *callbacks) {
  mongoc_apm_set_command_started_cb(callbacks, on_started);
  mongoc_apm_set_command_succeeded_cb(callbacks, on_succeeded);
  mongoc_apm_set_command_failed_cb(callbacks, on_failed);
}

void msg_mongo_timeout_enforce(msg_mongo_timeout *t, mongoc_client_t *client) {
  if (!t->client) {
    t->outer = current;
    current = t;
  }
  t->client = client;
  limit_socket(0);
}

void msg_mongo_timeout_end(msg_mongo_timeout *t) {
  if (!t->client)
    return;
  msg_mongo_timeout **link = &current;
  while (*link != t)
    link = &(*link)->outer;
  *link = t->outer;
  msg_mongo_unbound_client(t->client);
  t->client = NULL;
  limit_socket(0);
}

bool msg_mongo_timeout_is_enforced(const msg_mongo_timeout *t) {
  return t->client != NULL;
}

int64_t msg_mongo_timeout_left_ms(const msg_mongo_timeout *t) {
  return t->progress_ms + t->ms - msg_clock_mono_ms();
}

void msg_mongo_timeout_restart(msg_mongo_timeout *t, int64_t extra_ms) {
  t->progress_ms = msg_clock_mono_ms() + extra_ms;
  limit_socket(0);
}

/* --- the retry deadline ---------------------------------------------------------------------- */

msg_mongo_retry msg_mongo_retry_begin(msg_mongo_timeout *t) {
  const int64_t from_ms = t->client ? t->progress_ms : msg_clock_mono_ms();
  return (msg_mongo_retry){t, from_ms + t->ms, overloads};
}

/* The jitter keeps the clients of an overloaded server from returning together. */
static int64_t backoff_ms(unsigned refusals) {
  const int64_t ms = BSON_MIN(BACKOFF_MS << BSON_MIN(refusals - 1, 10), BACKOFF_MAX_MS);
  uint16_t random = 0;
  (void)msg_system_random(&random, sizeof random);
  return ms - random % (ms / 2);
}

bool msg_mongo_retry_after(const msg_mongo_retry *retry, int64_t pause_ms) {
  if (overloads != retry->overloads)
    pause_ms = backoff_ms(overloads - retry->overloads);
  if (msg_clock_mono_ms() + pause_ms >= retry->until_ms)
    retry->timeout->has_given_up = true;
  if (retry->timeout->has_given_up)
    return false;
  msg_clock_sleep_ms(pause_ms);
  return true;
}
