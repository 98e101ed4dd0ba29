#include "engine/outbox/backoff.h"

#include "base/clock.h"
#include "store/health.h"

#define PAUSE_MIN_MS       5
#define PAUSE_MAX_MS       2000
#define POLL_STEP_MS       3      /* The pause grows by this while another process delivers. */
#define REMEMBER_MS        300000 /* A timeout affects the deliveries for this long. */
#define SLOW_MS            30000  /* The server can end a delivery before a long timeout does. */
#define REJECTIONS         3
#define UNCLEAR_REJECTIONS 10 /* An unknown error gets about 7 s to pass. */
#define CONSTRAINT_FAILED  19 /* This is SQLITE_CONSTRAINT, which a trigger's RAISE gives too. */

enum msg_verdict msg_backoff_judge(msg_backoff *retry, const msg_err *error, bool divisible,
                                   enum msg_refused fate) {
  int rc = error->rc;
  bool certain =
      rc == MSG_INVALID || rc == MSG_TOOBIG || rc == MSG_EXISTS ||
      (error->domain == MSG_DOMAIN_SQLITE && (error->native & 0xff) == CONSTRAINT_FAILED);
  /* These errors may be about the store, such as a quota, so they must never drop a message. */
  bool possible = rc == MSG_BACKEND || rc == MSG_UNSUPPORTED || rc == MSG_CORRUPT;
  bool rejected = !error->retry && (certain || (possible && fate != MSG_REFUSED_DROPPED));
  /* Only a batch that stays in the file may be given up after an unknown error. */
  bool unclear = rc == MSG_BACKEND && !certain && fate == MSG_REFUSED_KEPT;
  retry->rejections = rejected && !divisible ? retry->rejections + 1 : 0;
  if (retry->rejections >= (unclear ? UNCLEAR_REJECTIONS : REJECTIONS))
    return MSG_VERDICT_REFUSE;
  return rejected && divisible ? MSG_VERDICT_SPLIT : MSG_VERDICT_REPEAT;
}

void msg_backoff_note(msg_backoff *retry, const msg_err *outcome) {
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
  /* A link that keeps dropping would never carry the whole backlog in one delivery. After a
   * timeout, the probe first has to tell whether the link is only slow. */
  if (outcome->rc == MSG_UNAVAILABLE && !retry->timeout.awaits_probe)
    retry->window_parts = 1;
  int64_t pause_ms = failed ? 2 * retry->pause_ms + PAUSE_MIN_MS : retry->pause_ms + POLL_STEP_MS;
  retry->pause_ms = pause_ms < PAUSE_MAX_MS ? pause_ms : PAUSE_MAX_MS;
  retry->due_ms = msg_clock_mono_ms() + retry->pause_ms;
}

/* --- deliveries that time out ---------------------------------------------------------------- */

static int open_session(msg_store *store, const msg_settings *settings, int64_t doublings,
                        msg_session **out, msg_err *err) {
  msg_settings longer = *settings;
  longer.write_timeout_ms = msg_settings_retry_timeout_ms(settings, doublings);
  return store->ops->session_open(store, NULL, msg_settings_queue(settings), &longer, out, err);
}

/* The first probe, and those during an outage, must fail as quickly as any call. */
int msg_backoff_open_probe(msg_backoff *retry, msg_store *store, const msg_settings *settings,
                           msg_session **out, msg_err *err) {
  retry->follows_outage = msg_health_get(store) == MSG_HEALTH_DOWN;
  const bool is_quick = retry->follows_outage || retry->failures == 0;
  return open_session(store, settings, is_quick ? 0 : retry->failures - 1, out, err);
}

int msg_backoff_open(const msg_backoff *retry, msg_store *store, const msg_settings *settings,
                     msg_session **out, msg_err *err) {
  const bool counts_failures = !retry->follows_outage && retry->failures > retry->doublings;
  int rc =
      open_session(store, settings, counts_failures ? retry->failures : retry->doublings, out, err);
  if (rc == MSG_OK)
    (*out)->repeats_timeout = retry->failures > 0 && retry->doublings > 0;
  return rc;
}

static void note_success(msg_backoff *retry, size_t parts, int64_t took_ms) {
  if (retry->window_parts > 0 && parts >= retry->window_parts)
    retry->window_parts = 2 * (retry->window_parts + 1);
  if (msg_clock_mono_ms() - retry->timeout.at_ms >= REMEMBER_MS) {
    retry->doublings = 0;
    retry->max_parts = 0;
  } else if (parts >= retry->max_parts && took_ms < retry->timeout.took_ms / 2) {
    retry->max_parts *= 2;
  }
}

static int add_remedy(msg_err *err, const char *condition) {
  const msg_err cause = *err;
  msg_err_native(
      err, MSG_UNAVAILABLE, cause.domain, cause.native,
      "%.280s; %s and this repeats for minutes, the batch is too large for the link: raise "
      "write_timeout_ms and the server's transactionLifetimeLimitSeconds",
      cause.text, condition);
  err->retry = cause.retry;
  return MSG_UNAVAILABLE;
}

int msg_backoff_apply(msg_backoff *retry, msg_session *session, const msg_actor *actor,
                      msg_unit *unit, size_t parts, msg_err *err) {
  const int64_t began_ms = msg_clock_mono_ms();
  /* Each repeat can make the same progress again, so that prolongs no wait. */
  unit->progress_ms = retry->failures == 0 ? &retry->progress_ms : NULL;
  /* At the limit of one part, a second one holds signals, which must stay with their sends. */
  unit->is_divisible = parts > 1 && msg_backoff_most_parts(retry) != 1;
  int rc = session->ops->transaction.apply(session, actor, unit, err);
  if (rc == MSG_TOOBIG && unit->is_divisible)
    retry->max_parts = parts / 2;
  const int64_t took_ms = msg_clock_mono_ms() - began_ms;
  if (rc == MSG_OK)
    note_success(retry, parts, took_ms);
  else
    retry->progress_ms = 0;
  if (rc != MSG_UNAVAILABLE ||
      (took_ms < actor->settings->write_timeout_ms / 2 && took_ms < SLOW_MS))
    return rc;
  if (unit->contended)
    return add_remedy(err, "another process may be delivering this batch; if that one is running");
  retry->timeout.parts = parts;
  retry->timeout.took_ms = took_ms;
  retry->timeout.at_ms = began_ms + took_ms;
  retry->timeout.awaits_probe = true;
  return add_remedy(err, "if the server is up");
}

void msg_backoff_note_probe(msg_backoff *retry, int rc) {
  if (retry->timeout.awaits_probe && rc == MSG_OK) {
    retry->doublings++;
    retry->max_parts = (retry->timeout.parts + 1) / 2;
  }
  retry->timeout.awaits_probe = false;
}

int64_t msg_backoff_wait_until_ms(const msg_backoff *retry, int64_t deadline_ms,
                                  int64_t timeout_ms) {
  const int64_t until_ms = msg_clock_add(retry->progress_ms, timeout_ms);
  return until_ms > deadline_ms ? until_ms : deadline_ms;
}

size_t msg_backoff_most_parts(const msg_backoff *retry) {
  const size_t most = retry->max_parts > 0 ? retry->max_parts : SIZE_MAX;
  return retry->window_parts > 0 && retry->window_parts < most ? retry->window_parts : most;
}
