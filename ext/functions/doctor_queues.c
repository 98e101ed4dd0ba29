#include "ext/functions/doctor_queues.h"

#include <stdio.h>
#include <string.h>

#include "base/str.h"
#include "engine/coordination/schedule.h"
#include "ext/connection/files.h"
#include "ext/connection/nested.h"
#include "ext/connection/state.h"
#include "store/in_transit.h"

enum { QUEUES_MAX = 10, TEXT_MAX = 400 };

/* ---- an unused queue ---- */

typedef struct examination {
  const char *node, *queue;
  msg_doctor_fn fn;
  void *arg;
  int found;
} examination;

/* These two end their listing with MSG_EXISTS at the first sign that the queue is in use. */
static int note_topic(void *arg, const msg_count *topic) {
  (void)arg, (void)topic;
  return MSG_EXISTS;
}

static int note_participant(void *arg, const msg_participant *other) {
  const examination *x = arg;
  return other->alive && strcmp(other->node, x->node) != 0 ? MSG_EXISTS : MSG_OK;
}

static int report_queue(void *arg, const msg_count *queue) {
  examination *x = arg;
  char text[TEXT_MAX];
  long long jobs = queue->depth - queue->broadcasts;
  if (jobs <= 0 || strcmp(queue->name, x->queue) == 0 || x->found++ >= QUEUES_MAX)
    return MSG_OK;
  snprintf(text, sizeof text, "'%s' has no message and no other node, but '%s' has %lld %s",
           x->queue, msg_show(queue->name).s, jobs, jobs == 1 ? "job" : "jobs");
  return x->fn(x->arg, "unused queue", text,
               "this check does not cover those jobs: give it the setting queue of their workers");
}

int msg_doctor_unused_queue(const msg_opened *o, msg_session *session, msg_doctor_fn fn, void *arg,
                            msg_err *err) {
  msg_settings settings;
  int rc = msg_node_settings(o->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  examination x = {msg_node_id(o->node), msg_settings_queue(&settings), fn, arg, 0};
  if ((rc = session->ops->membership.presence_list(session, note_participant, &x, err)) == MSG_OK &&
      (rc = session->ops->admin.topics(session, NULL, note_topic, &x, err)) == MSG_OK)
    rc = session->ops->admin.queues(session, report_queue, &x, err);
  msg_settings_clear(&settings);
  return rc == MSG_EXISTS || rc == MSG_AUTH ? MSG_OK : rc; /* Other queues may be forbidden. */
}

/* ---- an unfinished move ---- */

int msg_doctor_unfinished_move(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err) {
  msg_value from = msg_value_int(MSG_IN_TRANSIT_DELAY_MS);
  msg_value to = msg_value_int(MSG_IN_TRANSIT_DELAY_MS + MSG_IN_TRANSIT_DELAY_MS / 10);
  msg_term terms[] = {{.field = MSG_FIELD_DELIVER_AT, .op = MSG_TERM_GE, .values = &from, .n = 1},
                      {.field = MSG_FIELD_DELIVER_AT, .op = MSG_TERM_LT, .values = &to, .n = 1}};
  msg_filter filter;
  msg_filter_init(&filter);
  filter.terms = terms;
  filter.term_count = sizeof terms / sizeof *terms;
  filter.states = 1U << (unsigned)MSG_STATE_DELAYED;
  filter.bare = filter.jobs = true;
  filter.limit = 1;
  msg_find *find = NULL;
  msg_message job;
  int rc = session->ops->admin.find(session, &filter, &find, err);
  if (rc != MSG_OK)
    return rc;
  if ((rc = msg_find_take_first(find, &job, err)) != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  rc = fn(arg, "unfinished move", msg_show(job.topic).s,
          "jobs have arrived here but cannot run yet: read the script that moves them again");
  msg_message_clear(&job);
  return rc;
}

/* ---- the local queues of a file that uses MongoDB ---- */

int msg_doctor_left_in_file(msg_connection *c, msg_doctor_fn fn, void *arg, msg_err *err) {
  static const char ADVICE[] =
      "nodes on MongoDB do not see them: move them with migrate_big_bang.sql, and let "
      "a worker with the target 'local' and run_schedules false finish what cannot move. "
      "If new ones appear, a connection still uses the local store";
  static const struct {
    const char *item, *table, *condition;
  } KINDS[] = {
      {"jobs left in the file", "msg_store_message",
       "exclusive AND coalesce(delete_at > 1000 * unixepoch(), 1)"},
      {"schedules left in the file", "msg_store_record", "kind = '" MSG_SCHEDULE_KIND "'"}};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < sizeof KINDS / sizeof *KINDS; i++) {
    char sql[TEXT_MAX], text[TEXT_MAX];
    if (!msg_files_has_table(c->db, "main", KINDS[i].table))
      continue;
    snprintf(sql, sizeof sql,
             "SELECT group_concat(n || ' in the local queue ' || quote(queue), ', ') FROM"
             " (SELECT queue, count(*) AS n FROM main.%s WHERE %s GROUP BY queue)",
             KINDS[i].table, KINDS[i].condition);
    rc = msg_nested_text(c, sql, text, sizeof text, err);
    if (rc == MSG_OK && text[0])
      rc = fn(arg, KINDS[i].item, text, ADVICE);
    else if (rc != MSG_NOMEM && rc != MSG_INTERRUPTED)
      rc = MSG_OK; /* An unreadable file must not suppress the other findings. */
  }
  return rc;
}
