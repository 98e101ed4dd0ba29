/* schedule.h - one schedule, and its stored form.
 * docs/internals/storage.md describes the format. */
#ifndef MSG_ENGINE_COORDINATION_SCHEDULE_H
#define MSG_ENGINE_COORDINATION_SCHEDULE_H

#include "model/cron.h"
#include "model/message.h"

#define MSG_SCHEDULE_KIND "schedule"
enum { MSG_SCHEDULES_MAX = 1000, MSG_SCHEDULE_MAX_BYTES = 65536 };

typedef struct msg_schedule {
  int64_t next_ms;    /* By the store's clock. It is MSG_NEVER if no tick is planned. */
  int64_t planned_ms; /* When next_ms was computed, or 0 if the user chose it. */
  msg_oid series;     /* Identifies the receipt that says which ticks have been sent. */
  bool paused;        /* No tick follows next_ms, which only a run by hand sets. */
  char expression[MSG_CRON_TEXT_MAX + 1];
  msg_cron cron;
  msg_message job;     /* Filled and owned. Each tick gives it a new id and shifts its times. */
  const char *options; /* Borrowed JSON, or "". It is only shown; `job` holds its effect. */
} msg_schedule;

/** Parse the expression and decide the next tick. `previous` is the schedule that this one
 *  replaces, or NULL. `first_ms` is the time that the user chose for that tick, or MSG_NEVER.
 *  Set schedule->paused first. */
int msg_schedule_plan(msg_schedule *schedule, const char *name, const char *expression,
                      const msg_schedule *previous, int64_t first_ms, int64_t now_ms, msg_err *err);

/** Plan the first tick after `after_ms`, as msg_cron_next does. A paused schedule gets none. */
void msg_schedule_advance(msg_schedule *schedule, const msg_zone *zone, int64_t origin_ms,
                          int64_t after_ms);

/** The caller frees *body. Errors: MSG_TOOBIG, MSG_NOMEM. */
int msg_schedule_encode(const msg_schedule *schedule, char **body, msg_err *err);
/** The caller clears out->job, which is empty after an error. The zone is not looked up, so that
 *  a node without its file still shows the schedule. Errors: MSG_CORRUPT, MSG_NOMEM. */
int msg_schedule_decode(const char *body, msg_schedule *out, msg_err *err);
/** Read only next_ms, planned_ms and paused of a stored schedule. */
msg_schedule msg_schedule_peek(const char *body);

#endif
