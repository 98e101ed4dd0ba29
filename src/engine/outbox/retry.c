#include "engine/outbox/retry.h"

#include "base/clock.h"

#define PAUSE_MIN_MS       5
#define PAUSE_MAX_MS       2000
#define POLL_STEP_MS       3 /* The pause grows by this while another process delivers. */
#define REJECTIONS         3
#define UNCLEAR_REJECTIONS 10 /* An unknown error gets about 7 s to pass. */
#define CONSTRAINT_FAILED  19 /* This is SQLITE_CONSTRAINT, which a trigger's RAISE gives too. */

enum msg_verdict msg_retry_judge(msg_retry *retry, const msg_err *error, bool divisible,
                                 enum msg_refused fate) {
  int rc = error->rc;
  bool certain =
      rc == MSG_INVALID || rc == MSG_TOOBIG || rc == MSG_EXISTS ||
      (error->domain == MSG_DOMAIN_SQLITE && (error->native & 0xff) == CONSTRAINT_FAILED);
  /* These errors may be about the store, such as a quota, so they must never drop a message. */
  bool possible = rc == MSG_BACKEND || rc == MSG_UNSUPPORTED || rc == MSG_CORRUPT;
  bool rejected = !error->retry && (certain || (possible && fate != MSG_REFUSED_DROPPED));
  bool unclear = rc == MSG_BACKEND && !certain && fate == MSG_REFUSED_KEPT;
  retry->rejections = rejected && !divisible ? retry->rejections + 1 : 0;
  if (retry->rejections >= (unclear ? UNCLEAR_REJECTIONS : REJECTIONS))
    return MSG_VERDICT_REFUSE;
  return rejected && divisible ? MSG_VERDICT_SPLIT : MSG_VERDICT_REPEAT;
}

void msg_retry_note(msg_retry *retry, const msg_err *outcome) {
  if (outcome->rc == MSG_OK) {
    retry->failures = retry->pause_ms = retry->due_ms = retry->rejections = 0;
    retry->error.rc = MSG_OK;
    return;
  }
  bool failed = outcome->rc != MSG_LOCKED; /* Otherwise another process delivers the batch. */
  if (failed) {
    retry->failures++;
    retry->error = *outcome;
  }
  int64_t pause_ms = failed ? 2 * retry->pause_ms + PAUSE_MIN_MS : retry->pause_ms + POLL_STEP_MS;
  retry->pause_ms = pause_ms < PAUSE_MAX_MS ? pause_ms : PAUSE_MAX_MS;
  retry->due_ms = msg_clock_mono_ms() + retry->pause_ms;
}

int msg_retry_open(msg_store *store, const msg_settings *settings, int64_t failures,
                   msg_session **out, msg_err *err) {
  msg_settings longer = *settings;
  longer.write_timeout_ms = msg_settings_retry_timeout_ms(settings, failures);
  return store->ops->session_open(store, NULL, msg_settings_queue(settings), &longer, out, err);
}
