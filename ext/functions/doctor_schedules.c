#include "ext/functions/doctor_schedules.h"

#include <stdio.h>

#include "base/mem.h"
#include "engine/coordination/schedule.h"
#include "engine/coordination/zone_file.h"

enum { ROWS_MAX = 10, OVERDUE_MS = 60000 };
static const char ITEM[] = "stalled schedule";

typedef struct examination {
  msg_doctor_fn fn;
  void *arg;
  int64_t now_ms;
  size_t found;
} examination;

static int check_schedule(void *arg, const msg_named_record *record, msg_err *err) {
  examination *x = arg;
  msg_schedule schedule;
  msg_zone *zone = NULL;
  msg_err why = MSG_ERR_INIT;
  int rc = msg_schedule_decode(record->body, &schedule, &why);
  if (rc == MSG_OK)
    rc = msg_zone_file_load(&schedule.cron, &zone, &why);
  msg_free(zone);
  msg_message_clear(&schedule.job);
  if (rc == MSG_NOMEM)
    return msg_err_nomem(err);
  if ((rc == MSG_OK && schedule.next_ms >= x->now_ms - OVERDUE_MS) || x->found++ >= ROWS_MAX)
    return MSG_OK;
  return x->fn(x->arg, ITEM, record->name,
               rc != MSG_OK ? why.text
                            : "its tick is more than a minute overdue: let a node claim that has "
                              "this version of msg and the schedule's time zone, and see its log");
}

int msg_doctor_schedules(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err) {
  examination x = {.fn = fn, .arg = arg, .now_ms = session->ops->records.now_ms(session)};
  const msg_record_range all = {.kind = MSG_SCHEDULE_KIND};
  int rc = session->ops->records.list(session, &all, check_schedule, &x, err);
  if (rc == MSG_AUTH) /* The other checks are still useful to a user who may not read records. */
    return MSG_OK;
  if (rc != MSG_OK || x.found <= ROWS_MAX)
    return rc;
  char text[32];
  snprintf(text, sizeof text, "and %zu more", x.found - ROWS_MAX);
  return fn(arg, ITEM, text, "msg_schedules lists all schedules");
}
