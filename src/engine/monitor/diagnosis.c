/* Each rule either writes its explanation and advice and returns the cause, or returns NULL. The
 * first rule that applies decides. tests/hosts/monitoring/test_advice.py runs the statements. */
#include "engine/monitor/diagnosis.h"

#include <stdio.h>
#include <string.h>

#include "base/real.h"
#include "engine/monitor/evidence.h"
#include "model/options.h"
#include "model/unknown_task.h"

enum { STALLED_MS = 60000 };
static const char UNKNOWN_TASK[] = "unknown_task", UNKNOWN[] = "unknown";
static const char NO_RECIPIENT[] = "no_recipient";

typedef struct finding {
  msg_str text, advice;
  bool stalled;
} finding;

/* ---- wording ---- */

/* Appends SQL that has `name` as a string literal between two fixed parts. */
static void append_sql(msg_str *out, const char *before, const char *name, const char *after) {
  msg_str_appendf(out, "%s'", before);
  for (; *name; name++)
    msg_str_appendn(out, *name == '\'' ? "''" : name, *name == '\'' ? 2 : 1);
  msg_str_appendf(out, "'%s", after);
}

/* printf would write the decimal separator of the host's locale. */
static msg_real_text number(double value) {
  msg_real_text text = msg_real_format(value);
  char *point = strchr(text.s, '.');
  if (point && strcmp(point, ".0") == 0)
    *point = '\0';
  return text;
}

/* Rounds to a whole number, but keeps at least two digits. */
static msg_real_text rounded(double value) {
  double scale = 1;
  while (value > 0 && value * scale < 10)
    scale *= 10;
  int64_t halves = (int64_t)(2 * value * scale), whole = (halves + 1) / 2;
  return number((double)whole / scale);
}

/* Returns a number of seconds in its two largest units, such as "3m 20s". */
static msg_shown duration(double exact) {
  static const long long SECONDS[] = {86400, 3600, 60, 1};
  static const char UNITS[] = "dhms";
  long long seconds = exact < 1 ? 1 : (long long)(exact < 1e15 ? exact : 1e15);
  size_t i = 0;
  while (i < 3 && seconds < SECONDS[i])
    i++;
  msg_shown text;
  int n = snprintf(text.s, sizeof text.s, "%lld%c", seconds / SECONDS[i], UNITS[i]);
  long long rest = i < 3 ? seconds % SECONDS[i] / SECONDS[i + 1] : 0;
  if (rest > 0)
    snprintf(text.s + n, sizeof text.s - (size_t)n, " %lld%c", rest, UNITS[i + 1]);
  return text;
}

/* Returns how long the due jobs take at this rate. */
static msg_shown drain_time(const msg_evidence *e, double per_s) {
  return duration((double)(e->count.ready + e->count.blocked + e->count.claimed) / per_s);
}

static void append_first_of_group(const msg_message *job, msg_str *text) {
  msg_str_appendf(text, "; the group '%s' is behind the job %s, which ", msg_show(job->group).s,
                  msg_oid_text(&job->id).s);
  if (job->signal)
    msg_str_appendf(text, "waits for the signal '%s'", msg_show(job->signal).s);
  else if (job->waiting)
    msg_str_appendf(text, "waits for the set '%s'", msg_show(job->wait_for).s);
  else
    msg_str_appendf(text, "is %s", msg_state_name(job->state));
}

/* ---- rates ---- */

static double per_second(int64_t count, int64_t span_ms) {
  return span_ms > 0 ? 1000 * (double)count / (double)span_ms : 0;
}

static double ended_per_s(const msg_evidence *e) {
  const double ours = e->samples.span_ms > 0
                          ? per_second(e->samples.acked + e->samples.dead, e->samples.span_ms)
                          : per_second(e->runs.done + e->runs.dead, e->runs.span_ms);
  return ours + (e->java.is_working ? e->java.ended_per_s : 0);
}

/* Continues a sentence with how fast the backlog changes, and returns the cause that this shows. */
static const char *append_pace(const msg_evidence *e, msg_str *text) {
  const double ended = ended_per_s(e);
  const double sent =
      e->java.takes_part ? e->java.sent_per_s : per_second(e->samples.sent, e->samples.span_ms);
  if (ended <= 0) {
    msg_str_append(text, e->samples.span_ms > 0 || e->runs.all > 0 || e->java.is_working
                             ? "; no job is known to have ended recently"
                             : "; how fast jobs arrive and end is not known without samples");
    return UNKNOWN;
  }
  /* In the samples, broadcasts count as sent too. */
  if (!e->java.takes_part && (e->samples.span_ms == 0 || e->count.broadcasts > 0)) {
    msg_str_appendf(text,
                    "; %s/s end, so it would drain in %s if no more came, but how many arrive is "
                    "not known",
                    rounded(ended).s, drain_time(e, ended).s);
    return UNKNOWN;
  }
  const char *bound = e->java.is_working ? "at least " : "";
  if (sent < ended) {
    msg_str_appendf(text,
                    "; jobs end faster than they arrive (%s/s in, %s%s/s out), so it drains in %s",
                    rounded(sent).s, bound, rounded(ended).s, drain_time(e, ended - sent).s);
    return "draining";
  }
  msg_str_appendf(
      text,
      "; jobs arrive %s they end (%s/s in, %s%s/s out), and it would drain in %s if no more came",
      sent > ended ? "faster than" : "as fast as", rounded(sent).s, bound, rounded(ended).s,
      drain_time(e, ended).s);
  return "growing";
}

/* ---- the rules ---- */

void msg_advise_resuming(msg_str *advice, const char *policy) {
  append_sql(advice,
             "to let workers claim all that this policy covers, run SELECT msg_resume_topic(",
             policy, ");");
}

static const char *paused(const msg_evidence *e, finding *f) {
  const char *policy = msg_policies_source(e->policies, e->count.name, MSG_POLICY_PAUSED);
  if (!policy)
    return NULL;
  msg_str_appendf(&f->text, "It is paused by the policy '%s'%s", policy,
                  e->java.is_working ? ", but " MSG_JAVA_IGNORES_PAUSE : "");
  msg_advise_resuming(&f->advice, policy);
  return "paused";
}

static void append_unknown_tasks(const msg_evidence *e, msg_str *text, const char *start) {
  long long jobs = e->unknown_tasks.jobs;
  msg_str_appendf(text, "%s %lld %s because no worker that claimed %s", start, jobs,
                  jobs == 1 ? "job waits" : "jobs wait",
                  jobs == 1 ? "it knows its task" : "them knows their task");
}

static const char *unknown_task(const msg_evidence *e, finding *f) {
  if (!e->unknown_tasks.dominate)
    return NULL;
  append_unknown_tasks(e, &f->text, "At least");
  f->stalled = e->unknown_tasks.oldest_age_ms >= STALLED_MS;
  append_sql(&f->advice,
             "start a worker that has imported the task, or cancel its jobs; to see which task it "
             "is, run SELECT DISTINCT reason FROM msg_messages WHERE topic = ",
             e->count.name, " AND reason GLOB '" MSG_REASON_UNKNOWN_TASK "*';");
  return UNKNOWN_TASK;
}

static void append_absent(const msg_evidence *e, msg_str *text, const char *start) {
  long long jobs = e->absent.jobs;
  msg_str_appendf(text, "%s %lld %s for the recipient '%s'%s not known to be running", start, jobs,
                  jobs == 1 ? "job waits" : "jobs wait", e->absent.recipient.s,
                  e->absent.has_others ? " or for others, which are" : ", which is");
}

static const char *no_recipient(const msg_evidence *e, finding *f) {
  if (e->absent.jobs == 0 || e->absent.has_other_backlog || e->mostly_failed)
    return NULL;
  append_absent(e, &f->text, "At least");
  f->stalled = e->absent.oldest_age_ms >= STALLED_MS;
  msg_str_appendf(&f->advice, "start a worker with the sender_id '%s' on this queue",
                  e->absent.recipient.s);
  return NO_RECIPIENT;
}

/* A Java sender deletes its job even while it runs, so a slow node may leave no lock or mark. */
static const char *expiring(const msg_evidence *e, finding *f) {
  if (!e->java.takes_part || !e->expires_unrun)
    return NULL;
  msg_str_append(
      &f->text,
      "Its jobs reach the end of their lifetime before a node takes them, and are lost then");
  msg_str_append(&f->advice, "start or add workers, and send the jobs with a longer lifetime");
  f->stalled = true;
  return "expiring";
}

static const char *failing(const msg_evidence *e, finding *f) {
  long long waiting = e->failed, runs = e->runs.all, lost = e->runs.lost;
  if (e->mostly_failed)
    msg_str_appendf(&f->text, "At least %lld %s for a retry", waiting,
                    waiting == 1 ? "job has failed and waits" : "jobs have failed and wait");
  else if (2 * lost > runs)
    msg_str_appendf(&f->text, "A worker died or lost its lease in %lld of %lld recent attempts",
                    lost, runs);
  else if (2 * e->runs.done < runs)
    msg_str_appendf(&f->text, "Its jobs fail: %lld of %lld recent attempts did",
                    runs - e->runs.done, runs);
  else if (e->samples.dead > e->samples.acked)
    msg_str_appendf(&f->text, "Its jobs fail: %s/s become dead letters, and %s/s succeed",
                    rounded(per_second(e->samples.dead, e->samples.span_ms)).s,
                    rounded(per_second(e->samples.acked, e->samples.span_ms)).s);
  else if (waiting > 0 && e->samples.span_ms > 0 && e->samples.acked == 0)
    msg_str_appendf(&f->text,
                    "Its jobs fail: none has succeeded recently, and at least %lld will be retried",
                    waiting);
  else
    return NULL;
  append_sql(&f->advice,
             "to see the errors, run SELECT reason, count(*) FROM msg_messages WHERE topic = ",
             e->count.name, " AND attempts > 0 GROUP BY reason;");
  return "failing";
}

static const char *unknown_worker(finding *f, const char *text) {
  msg_str_append(&f->text, text);
  msg_str_append(&f->advice, "check that a worker for this topic is running");
  return UNKNOWN;
}

static const char *unclaimed(const msg_evidence *e, finding *f) {
  if (!e->ready_overdue || e->served || e->java.is_working)
    return NULL;
  if (e->claims > 0 && e->claims == e->claims_of_dead_nodes) {
    f->stalled = e->oldest_age_ms >= STALLED_MS;
    return unknown_worker(
        f, "The workers that have claimed its jobs show no sign of life, and no other is known");
  }
  if (e->claims > 0 || e->count.claimed > 0)
    return NULL;
  if (ended_per_s(e) > 0 || e->runs.all > e->runs.lost) {
    const char *cause = failing(e, f);
    if (cause)
      return cause;
    return unknown_worker(f, "Its jobs ran recently, but no live worker is known to serve it now");
  }
  if (e->lacks_records)
    return unknown_worker(
        f, "None of its jobs is running, and its policy and its workers cannot be read");
  msg_str_append(&f->text, "Nobody claims it: none of its jobs is running, and no live worker is "
                           "known to serve it");
  if (e->has_silent_worker)
    msg_str_append(&f->text, ", though a node that runs other jobs does not say what it serves");
  msg_str_append(&f->advice, "start a worker for this topic, or cancel its jobs");
  f->stalled = e->oldest_age_ms >= STALLED_MS;
  return "no_worker";
}

/* Behind a backlog of ready jobs, even a live node's fresh lock is on an old job. Such a node may
 * also be running its other jobs, so only one of them is freed. */
static const char *stale_claim(const msg_evidence *e, finding *f) {
  static const struct {
    const char *node, *advice;
  } OWNERS[] = {[MSG_OWNER_ALIVE] = {"Java", "if that node no longer works on the job"},
                [MSG_OWNER_UNLISTED] = {"unlisted Java",
                                        "a live Java node need not announce itself, so check first "
                                        "that this one has stopped; to free its jobs"},
                [MSG_OWNER_DEAD] = {"dead", "to free the jobs of that node"}};
  const long long jobs = e->stale.jobs;
  const bool is_alive = e->stale.state == MSG_OWNER_ALIVE;
  if (jobs == 0 || (is_alive && e->ready_overdue))
    return NULL;
  msg_str_appendf(&f->text,
                  "%lld %s under a stale lock or claim; one has been due for %s, and the %s node "
                  "'%s' holds it",
                  jobs, jobs == 1 ? "job is" : "jobs are",
                  duration((double)e->stale.age_ms / 1000).s, OWNERS[e->stale.state].node,
                  msg_show(e->stale.owner).s);
  if (e->stale.left_ms < MSG_DURATION_MAX_MS)
    msg_str_appendf(&f->text, " for another %s", duration((double)e->stale.left_ms / 1000).s);
  msg_str_append(&f->advice, OWNERS[e->stale.state].advice);
  append_sql(&f->advice, ", run DELETE FROM msg_locks WHERE owner = ", e->stale.owner, " AND ");
  append_sql(&f->advice, is_alive ? "id = " : "topic = ",
             is_alive ? msg_oid_text(&e->stale.id).s : e->count.name, ";");
  f->stalled = true;
  return "stale_claim";
}

static const char *limited(const msg_evidence *e, finding *f) {
  long long most = e->policy.max_claimed;
  double rate = e->policy.rate_per_s;
  if (most > 0 && e->count.claimed - e->count.locked >= most) {
    const char *policy = msg_policies_source(e->policies, e->count.name, MSG_POLICY_MAX_CLAIMED);
    msg_str_appendf(&f->text, "It is at the limit max_claimed = %lld of the policy '%s'", most,
                    policy);
    append_pace(e, &f->text);
    append_sql(&f->advice,
               "if the topics of this policy may run more jobs at once, run "
               "UPDATE msg_policies SET max_claimed = 2 * max_claimed WHERE topic = ",
               policy, ";");
    return "max_claimed";
  }
  if (e->group_overdue) {
    msg_str_append(&f->text, "Its jobs wait in groups, which run one job at a time");
    if (!e->first.signal)
      append_pace(e, &f->text);
    msg_str_append(&f->advice, e->first.signal
                                   ? "send the signal, or cancel the job that waits for it"
                                   : "spread the jobs over more groups, or make them faster");
    return "group";
  }
  /* A worker with nothing to do also shows that the limit holds it back. */
  if (rate <= 0 || (ended_per_s(e) < 0.8 * rate && !e->has_idle_worker))
    return NULL;
  const char *policy = msg_policies_source(e->policies, e->count.name, MSG_POLICY_RATE);
  msg_str_appendf(
      &f->text,
      "It is limited to rate_per_s = %s of the policy '%s', and needs %s or more to drain",
      number(rate).s, policy, drain_time(e, rate).s);
  append_sql(&f->advice,
             "if the topics of this policy may run faster, run "
             "UPDATE msg_policies SET rate_per_s = 2 * rate_per_s WHERE topic = ",
             policy, ";");
  return "rate_per_s";
}

static const char *slow(const msg_evidence *e, finding *f) {
  if (e->claims > 0) {
    msg_str_appendf(&f->text, "%lld of its jobs %s running", (long long)e->claims,
                    e->claims == 1 ? "is" : "are");
  } else if (ended_per_s(e) > 0 || e->count.claimed > 0) {
    msg_str_append(&f->text, "Its jobs are being claimed");
  } else if (e->has_idle_worker) {
    msg_str_append(&f->text, "A live worker has asked for its jobs, but runs none at this moment");
  } else {
    msg_str_appendf(&f->text, "Its workers are busy with '%s'%s", e->busy_with,
                    e->busy_with_more ? " and other topics" : "");
    msg_str_append(&f->advice, "add workers, or give this topic its own");
    return "busy";
  }
  const char *cause = append_pace(e, &f->text);
  if (e->failed > 0)
    msg_str_appendf(&f->text, "; at least %lld failed and will be retried", (long long)e->failed);
  if (e->java.is_working)
    msg_str_append(&f->advice,
                   "capture its traffic with the script msg_traffic.sql: if no job ends, a handler "
                   "hangs, and if more come in than go out, add workers");
  else if (e->samples.span_ms == 0 && !e->lacks_records)
    msg_str_append(&f->advice, "to measure the rates, run this twice, some seconds apart: "
                               "SELECT msg_sample();");
  else if (strcmp(cause, "draining") != 0)
    msg_str_append(&f->advice, "check that its workers make progress, and add more if they do");
  return cause;
}

typedef struct receiver {
  msg_diagnosis_fn fn;
  void *arg;
} receiver;

static int diagnose(void *arg, const msg_evidence *e) {
  const receiver *to = arg;
  finding f = {0};
  const char *cause;
  if (!(cause = stale_claim(e, &f)) && !(cause = paused(e, &f)) && !(cause = unknown_task(e, &f)) &&
      !(cause = no_recipient(e, &f)) && !(cause = expiring(e, &f)) && !(cause = unclaimed(e, &f)) &&
      !(cause = failing(e, &f)) && !(cause = limited(e, &f)))
    cause = slow(e, &f);
  if (e->first.group)
    append_first_of_group(&e->first, &f.text);
  if (cause != UNKNOWN_TASK && e->unknown_tasks.jobs > 0)
    append_unknown_tasks(e, &f.text, "; also, at least");
  if (cause != NO_RECIPIENT && e->absent.jobs > 0)
    append_absent(e, &f.text, "; also, at least");
  if (e->policy.high_water > 0 && e->count.depth - e->count.marked >= e->policy.high_water)
    msg_str_appendf(&f.text, "; it is also full, at high_water = %lld",
                    (long long)e->policy.high_water);
  msg_str_append(&f.text, ".");
  const msg_diagnosis diagnosis = {e->count.name, cause, f.text.s, f.advice.s, f.stalled};
  int rc = f.text.nomem || f.advice.nomem ? MSG_NOMEM : to->fn(to->arg, &diagnosis);
  msg_str_clear(&f.text);
  msg_str_clear(&f.advice);
  return rc;
}

int msg_diagnose(msg_session *session, const char *topic, msg_diagnosis_fn fn, void *arg,
                 msg_err *err) {
  return msg_evidence_list(session, topic, diagnose, &(receiver){fn, arg}, err);
}
