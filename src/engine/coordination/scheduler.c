#include "engine/coordination/scheduler.h"

#include <stdio.h>

#include "base/hash.h"
#include "base/mem.h"
#include "engine/coordination/schedule.h"
#include "engine/coordination/unserved_task.h"
#include "engine/coordination/zone_file.h"
#include "engine/flow/admission.h"
#include "engine/node/copier.h"
#include "engine/node/registry.h"
#include "engine/write/route.h"
#include "model/subscription.h"
#include "store/health.h"

enum {
  REFRESH_MS = 1000,
  UNUSED_REMOTE_REFRESH_MS = 5000,
  LOST_RACE_MS = 50,
  /* A claim returns to its own work after this long, even if more ticks are due. */
  PASS_MS = 250,
};

static int64_t earlier(int64_t a, int64_t b) {
  return a < b ? a : b;
}

/* --- copying events between claims --------------------------------------------------------- */

static void find_writer(msg_node *node, void *found) {
  msg_mutex_lock(node->mtx);
  if (!node->shut && !node->policy->settings.read_only)
    *(bool *)found = true;
  msg_mutex_unlock(node->mtx);
}

/* Returns the time of the next turn. An outage is left to the probes, so that no close waits. */
static int64_t copy_for_claims(msg_session *session) {
  bool has_writer = false;
  int64_t due_ms = MSG_NEVER;
  msg_nodes_each(session->store, find_writer, &has_writer);
  if (has_writer && (msg_health_get(session->store) == MSG_HEALTH_DOWN ||
                     session->ops->copy_events(session, &due_ms, &(msg_err)MSG_ERR_INIT) != MSG_OK))
    return msg_clock_mono_ms() + REFRESH_MS;
  return due_ms;
}

static void expect_claim(const msg_use *use, int64_t due_ms) {
  msg_copier *copier = msg_registry_copier(use->node->store);
  use->node->scheduler.copies = due_ms != MSG_NEVER;
  if (copier && due_ms != MSG_NEVER)
    msg_copier_schedule(copier, use->node->store, use->actor.settings, copy_for_claims, due_ms);
}

/* --- one tick ------------------------------------------------------------------------------ */

typedef struct tick {
  msg_use *use;
  const char *name;
  int64_t next_ms; /* Receives the time of the following tick. */
} tick;

/* The job and a receipt for all ticks up to *covered_ms are written in one transaction, so a rival
 * or a retry after a crash sends nothing. If one exists already, *covered_ms receives its end. */
static int send_with_receipt(const tick *t, msg_session *session, msg_schedule *s, msg_put *put,
                             int64_t *covered_ms, msg_err *err) {
  msg_receipt_state state;
  msg_receipt receipt = {.writer = s->series, .first = s->next_ms, .last = INT64_MAX};
  int rc = MSG_STORE(t->use, session, transaction.receipt, &receipt, &state, err);
  if (rc != MSG_OK)
    return rc;
  if (state.delivered >= s->next_ms) {
    *covered_ms = state.delivered;
    put->existed = true;
    return MSG_OK;
  }
  /* A server without transactions recognizes the repeated job by its id. */
  char hex[MSG_OID_HEX + 1];
  unsigned long long hash = msg_hash_text(msg_oid_hash(&s->series), t->use->node->queue);
  snprintf(hex, sizeof hex, "%08x%016llx", (unsigned)(s->next_ms / 1000),
           hash + (uint64_t)s->next_ms);
  msg_oid_parse(hex, &s->job.id);
  receipt.last = *covered_ms;
  return msg_route_store(t->use, session,
                         &(msg_unit){.puts = put, .put_count = 1, .receipt = &receipt}, err);
}

static int send_job(const tick *t, msg_session *session, msg_schedule *s, int64_t *covered_ms,
                    msg_err *err) {
  msg_message *job = &s->job;
  int64_t now_ms = msg_clock_now_ms();
  job->id = msg_oid_at(now_ms);
  job->deliver_at_ms = msg_clock_add(now_ms, job->deliver_at_ms - job->timestamp_ms);
  job->delete_at_ms = job->timing_out ? msg_clock_add(job->deliver_at_ms, job->ttl_ms) : MSG_NEVER;
  job->timestamp_ms = now_ms;
  msg_put put = {.message = job,
                 .key_until_ms = msg_clock_add(now_ms, t->use->policy->settings.key_window_ms)};
  int rc = msg_session_is_local(session)
               ? msg_route_store(t->use, session, &(msg_unit){.puts = &put, .put_count = 1}, err)
               : send_with_receipt(t, session, s, &put, covered_ms, err);
  if (rc == MSG_OK && !put.existed)
    msg_node_count(t->use->node, MSG_STAT_SENT, 1);
  return rc;
}

/* Sends one job for all the ticks that are due, and then advances the schedule past them. A stalled
 * schedule sends nothing and starts again from now. */
static int run_tick(msg_session *session, void *arg, msg_err *err) {
  tick *t = arg;
  msg_named_record record = {.kind = MSG_SCHEDULE_KIND, .name = t->name};
  char *body = NULL, *advanced = NULL;
  int rc = MSG_STORE(t->use, session, records.get, record.kind, record.name, &body, &record.version,
                     err);
  if (rc != MSG_OK || !body)
    return rc;
  msg_schedule schedule;
  msg_zone *zone = NULL;
  int64_t covered_ms = session->ops->records.now_ms(session);
  rc = msg_schedule_decode(body, &schedule, err);
  /* A node that cannot compute the following tick leaves this one to the other nodes. */
  if (rc == MSG_OK)
    rc = msg_zone_file_load(&schedule.cron, &zone, err);
  bool stalled = msg_cron_is_stalled(schedule.planned_ms, schedule.next_ms, covered_ms);
  bool is_covered = false;
  if (rc == MSG_OK && (stalled || schedule.next_ms <= covered_ms)) {
    if (stalled) {
      schedule.series = msg_oid_new(); /* The old receipt covers the coming ticks. */
      schedule.next_ms = covered_ms;
    } else if ((rc = msg_unserved_task_check(session, t->name, &schedule.job, &is_covered, err)) ==
                   MSG_OK &&
               !is_covered) {
      rc = send_job(t, session, &schedule, &covered_ms, err);
    }
    msg_schedule_advance(&schedule, zone, schedule.next_ms, covered_ms);
    if (rc == MSG_OK)
      rc = msg_schedule_encode(&schedule, &advanced, err);
    record.body = advanced;
    if (rc == MSG_OK)
      rc = MSG_STORE(t->use, session, records.put, &record, err);
  }
  if (rc == MSG_OK && advanced)
    msg_admission_enforce(t->use->node, session, &(msg_texts){.at = &schedule.job.topic, .n = 1},
                          NULL);
  t->next_ms = schedule.next_ms;
  msg_message_clear(&schedule.job);
  msg_free(zone);
  msg_free(advanced);
  msg_free(body);
  return rc;
}

/* --- all schedules ------------------------------------------------------------------------- */

/* One reading of the schedules. Its times are by the store's clock. */
typedef struct pass {
  int64_t now_ms, next_ms;
  size_t schedules;
  msg_texts due;
} pass;

static int note_schedule(void *arg, const msg_named_record *record, msg_err *err) {
  pass *p = arg;
  const msg_schedule s = msg_schedule_peek(record->body);
  p->schedules++;
  if (s.next_ms <= p->now_ms || msg_cron_is_stalled(s.planned_ms, s.next_ms, p->now_ms))
    return msg_texts_add(&p->due, record->name) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  p->next_ms = earlier(p->next_ms, s.next_ms);
  return MSG_OK;
}

/* A schedule that cannot be sent must stop neither the other schedules nor the claim. */
static bool concerns_only_the_schedule(int rc) {
  return rc == MSG_CORRUPT || rc == MSG_INVALID || rc == MSG_TOOBIG || rc == MSG_BACKEND ||
         rc == MSG_AUTH;
}

static int run_due(const msg_wait *wait, msg_session *session, pass *p, msg_err *err) {
  /* A random start spreads the nodes over the schedules, and lets none of these starve. */
  msg_oid random = msg_oid_new();
  size_t start = msg_oid_hash(&random) % p->due.n;
  int64_t end_ms = msg_clock_mono_ms() + PASS_MS;
  for (size_t i = 0; i < p->due.n; i++) {
    if (i > 0 && msg_clock_mono_ms() >= end_ms) {
      p->next_ms = p->now_ms;
      break;
    }
    tick t = {wait->use, p->due.at[(start + i) % p->due.n], MSG_NEVER};
    int rc = msg_session_run(session, run_tick, &t, err);
    if (rc == MSG_OK) {
      p->next_ms = earlier(p->next_ms, t.next_ms);
    } else if (rc == MSG_LOCKED || rc == MSG_EXISTS) {
      p->next_ms = earlier(p->next_ms, session->ops->records.now_ms(session) + LOST_RACE_MS);
    } else if (!concerns_only_the_schedule(rc)) {
      return rc;
    } else if (wait->call->warn) {
      msg_err warning;
      msg_err_set(&warning, rc, "schedule '%s' did not run: %s", msg_show(t.name).s, err->text);
      wait->call->warn(warning.text);
    }
  }
  return MSG_OK;
}

int msg_scheduler_run(const msg_wait *wait, msg_err *err) {
  msg_scheduler *scheduler = &wait->use->node->scheduler;
  unsigned seen = msg_records_generation;
  int64_t began_ms = msg_clock_mono_ms();
  if (began_ms < scheduler->due_ms && seen == scheduler->generation)
    return MSG_OK;

  msg_session *session = msg_call_looks(wait->call);
  const msg_record_range all = {.kind = MSG_SCHEDULE_KIND};
  msg_err own = MSG_ERR_INIT;
  pass p = {.now_ms = session->ops->records.now_ms(session), .next_ms = MSG_NEVER};
  /* A read inside BEGIN would fix a snapshot, from which the claim could not wait for the lock. */
  int rc = wait->call->blind ? MSG_OK : msg_session_lock(session, &own);
  if (rc == MSG_OK && wait->use->actor.settings->run_schedules)
    rc = session->ops->records.list(session, &all, note_schedule, &p, &own);
  if (rc == MSG_OK && p.due.n > 0)
    rc = run_due(wait, session, &p, &own);
  msg_texts_clear(&p.due);
  int64_t copy_due_ms = MSG_NEVER;
  if ((rc == MSG_OK || concerns_only_the_schedule(rc)) &&
      msg_store_has(session->store, MSG_CAP_SERVER)) {
    int copied = session->ops->copy_events(session, &copy_due_ms, &own);
    rc = copied == MSG_OK ? rc : copied;
    expect_claim(wait->use, copy_due_ms);
  }

  bool unused = rc == MSG_OK && p.schedules == 0;
  int64_t now_ms = msg_clock_mono_ms();
  int64_t refresh_ms =
      unused && !msg_session_is_local(session) ? UNUSED_REMOTE_REFRESH_MS : REFRESH_MS;
  scheduler->due_ms = earlier(
      copy_due_ms, now_ms + earlier(refresh_ms, p.next_ms - session->ops->records.now_ms(session)));
  scheduler->generation = seen;
  scheduler->unused = unused;

  /* The claim goes on after a passing failure, unless it would wait for the store a second time. */
  bool has_time = wait->entered || now_ms - began_ms < PASS_MS;
  if (rc == MSG_OK || concerns_only_the_schedule(rc) ||
      (has_time && (rc == MSG_UNAVAILABLE || rc == MSG_BUSY)))
    return MSG_OK;
  return msg_err_copy(err, rc, &own);
}

void msg_scheduler_note_jobs(const msg_wait *wait, const msg_list *jobs) {
  if (!msg_store_has(wait->use->node->store, MSG_CAP_SERVER))
    return;
  for (size_t i = 0; i < jobs->n && !wait->use->node->scheduler.copies; i++)
    if (msg_job_event_topic(&jobs->at[i]))
      expect_claim(wait->use, msg_clock_mono_ms() + REFRESH_MS);
}

void msg_scheduler_limit_sleep(msg_wait *wait) {
  msg_scheduler *scheduler = &wait->use->node->scheduler;
  msg_session *session = msg_call_looks(wait->call);
  if (!wait->waits || wait->last)
    return;
  /* Every commit wakes a local waiter, so it needs no timer to learn of the first schedule. */
  if (scheduler->unused && msg_session_is_local(session)) {
    const msg_record_range all = {.kind = MSG_SCHEDULE_KIND};
    if (!wait->use->actor.settings->run_schedules)
      return;
    int rc = session->ops->records.list(session, &all, msg_record_report_existence, NULL, NULL);
    if (rc == MSG_OK)
      return;
    if (rc == MSG_EXISTS)
      scheduler->due_ms = 0;
  }
  wait->look_ms = earlier(wait->look_ms, scheduler->due_ms);
}
