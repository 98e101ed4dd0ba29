#include "engine/monitor/evidence.h"

#include <string.h>

#include "base/mem.h"
#include "base/sort.h"
#include "engine/monitor/history.h"
#include "engine/node/serving.h"
#include "model/unknown_task.h"

enum {
  OVERDUE_MS = 10000,
  RECENT_MS = 60000,
  STALE_MS = 60000,
  ROWS_MAX = 200, /* The failures of a topic are estimated from this many jobs or runs. */
  FEW_RUNS = 10,
  SHORTEST_SPAN_MS = 10000
};

typedef struct claim {
  const char *owner, *topic;
} claim;

typedef struct survey {
  msg_session *session;
  int64_t now_ms;
  const char *only_topic; /* This is NULL if all topics are examined. */
  msg_evidence *topics;
  size_t n, cap;
  claim *claims;
  size_t claim_count, claim_cap;
  msg_texts serving;
  msg_texts listed, dead; /* These are all participants, and those that are not alive. */
  msg_texts texts;        /* The topics and the claims borrow these. */
  bool has_silent_worker;
} survey;

static int optional(int rc) {
  return rc == MSG_AUTH || rc == MSG_CORRUPT ? MSG_OK : rc;
}

/* ---- jobs ---- */

/* Passes the jobs that match to `fn`, which can return MSG_NOTFOUND to end the listing. */
static int each_job(const survey *s, const msg_filter *filter,
                    int (*fn)(void *arg, const msg_message *job), void *arg, msg_err *err) {
  msg_find *find;
  msg_message job;
  int rc = s->session->ops->admin.find(s->session, filter, &find, err);
  if (rc != MSG_OK)
    return rc;
  while (rc == MSG_OK && (rc = find->ops->find_next(find, &job, err)) == MSG_OK) {
    rc = fn(arg, &job);
    msg_message_clear(&job);
  }
  find->ops->find_close(find);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* The filter borrows `topic`, which may be NULL, and must not be cleared. */
static msg_filter filter_of(char **topic, enum msg_state state) {
  msg_filter filter;
  msg_filter_init(&filter);
  filter.topics = topic;
  filter.topic_count = topic != NULL;
  filter.states = 1U << (unsigned)state;
  filter.bare = filter.jobs = true;
  filter.unused = ~(MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(STATE) | MSG_FIELD_BIT(ATTEMPTS) |
                    MSG_FIELD_BIT(REASON) | MSG_FIELD_BIT(TIMESTAMP) | MSG_FIELD_BIT(ID) |
                    MSG_FIELD_BIT(DELIVER_AT) | MSG_FIELD_BIT(GROUP) | MSG_FIELD_BIT(TOKEN) |
                    MSG_TERM_OF_CLAIM);
  return filter;
}

static int note_found(void *found, const msg_message *job) {
  (void)job;
  *(bool *)found = true;
  return MSG_NOTFOUND;
}

/* This finds the job that was sent first, among the first ROWS_MAX that are examined. */
typedef struct oldest_job {
  bool follows; /* It looks only at the jobs that nothing but their group holds back. */
  int examined;
  msg_message job;
} oldest_job;

static int note_oldest(void *arg, const msg_message *job) {
  oldest_job *o = arg;
  if (o->follows && job->wait_for)
    return MSG_OK;
  if (o->examined++ == 0 || job->timestamp_ms < o->job.timestamp_ms) {
    msg_message_clear(&o->job);
    if (msg_message_copy(&o->job, job) != MSG_OK)
      return MSG_NOMEM;
  }
  return o->examined < ROWS_MAX ? MSG_OK : MSG_NOTFOUND;
}

static int find_first_of_group(const survey *s, msg_evidence *e, const char *group, msg_err *err) {
  oldest_job first = {0};
  msg_filter filter = filter_of(&e->count.name, MSG_STATE_READY);
  msg_value name = msg_value_text(group);
  filter.terms = &(msg_term){.field = MSG_FIELD_GROUP, .op = MSG_TERM_IN, .values = &name, .n = 1};
  filter.term_count = 1;
  filter.states |= 1U << (unsigned)MSG_STATE_CLAIMED | 1U << (unsigned)MSG_STATE_DELAYED;
  int rc = each_job(s, &filter, note_oldest, &first, err);
  if (rc == MSG_OK && first.examined == 0) { /* The first job may wait for a set. */
    filter.states = 1U << (unsigned)MSG_STATE_BLOCKED;
    filter.order = MSG_ORDER_SEQ;
    filter.limit = 1;
    rc = each_job(s, &filter, note_oldest, &first, err);
  }
  if (rc == MSG_OK && first.examined > 0) /* Only this operation reads what a job waits for. */
    rc = s->session->ops->get(s->session, &first.job.id, &e->first, err);
  msg_message_clear(&first.job);
  if (rc != MSG_OK)
    msg_message_init(&e->first);
  return rc == MSG_NOTFOUND ? MSG_OK : optional(rc);
}

static int find_overdue(const survey *s, msg_evidence *e, msg_err *err) {
  if (e->oldest_age_ms < OVERDUE_MS)
    return MSG_OK;
  if (e->count.claimed + e->count.blocked + e->count.broadcasts + e->stale.jobs == 0) {
    e->ready_overdue = e->count.ready > 0; /* No other kind of message can be the oldest. */
    return MSG_OK;
  }
  msg_filter filter = filter_of(&e->count.name, MSG_STATE_READY);
  msg_value latest = msg_value_int(s->now_ms - OVERDUE_MS);
  msg_term terms[] = {
      {.field = MSG_FIELD_TIMESTAMP, .op = MSG_TERM_LE, .values = &latest, .n = 1},
      {.field = MSG_FIELD_DELIVER_AT, .op = MSG_TERM_LE, .values = &latest, .n = 1}};
  filter.terms = terms;
  filter.term_count = sizeof terms / sizeof *terms;
  int rc = e->count.ready > 0 ? each_job(s, &filter, note_found, &e->ready_overdue, err) : MSG_OK;
  if (rc != MSG_OK || e->ready_overdue || e->count.blocked == 0)
    return rc;
  filter.states = 1U << (unsigned)MSG_STATE_BLOCKED;
  oldest_job blocked = {.follows = true};
  rc = each_job(s, &filter, note_oldest, &blocked, err);
  e->group_overdue = blocked.examined > 0;
  if (rc == MSG_OK && blocked.job.group)
    rc = find_first_of_group(s, e, blocked.job.group, err);
  msg_message_clear(&blocked.job);
  return rc;
}

typedef struct reasons {
  int64_t failed, unknown_tasks;
  int64_t first_sent_ms; /* This is the earliest send among the unknown tasks. */
} reasons;

static int note_reason(void *arg, const msg_message *job) {
  reasons *found = arg;
  if (!msg_reason_is_unknown_task(job->reason))
    found->failed += job->attempts > 0 && job->reason;
  else if (found->unknown_tasks++ == 0 || job->timestamp_ms < found->first_sent_ms)
    found->first_sent_ms = job->timestamp_ms;
  return found->unknown_tasks < ROWS_MAX ? MSG_OK : MSG_NOTFOUND;
}

/* Counts the reasons of the first jobs of the `total` in a state. */
static int count_reasons(const survey *s, msg_evidence *e, enum msg_state state, int64_t total,
                         reasons *out, msg_err *err) {
  msg_filter filter = filter_of(&e->count.name, state);
  filter.limit = ROWS_MAX;
  return total > 0 ? each_job(s, &filter, note_reason, out, err) : MSG_OK;
}

static int64_t extrapolate(int64_t counted, int64_t total) {
  return total > ROWS_MAX ? counted * total / ROWS_MAX : counted;
}

/* A few postponed jobs can hide among many that were scheduled for later. */
static int find_unknown_tasks(const survey *s, msg_evidence *e, reasons *out, msg_err *err) {
  msg_filter filter = filter_of(&e->count.name, MSG_STATE_DELAYED);
  msg_value from = msg_value_text(MSG_REASON_UNKNOWN_TASK);
  msg_value to = msg_value_text(MSG_REASON_UNKNOWN_TASK_END);
  msg_term terms[] = {{.field = MSG_FIELD_REASON, .op = MSG_TERM_GE, .values = &from, .n = 1},
                      {.field = MSG_FIELD_REASON, .op = MSG_TERM_LT, .values = &to, .n = 1}};
  filter.terms = terms;
  filter.term_count = sizeof terms / sizeof *terms;
  return each_job(s, &filter, note_reason, out, err);
}

/* The reason of a ready job no longer holds it back, since a newer worker may be the next. */
static int weigh_reasons(const survey *s, msg_evidence *e, bool overdue, msg_err *err) {
  reasons delayed = {0}, ready = {0};
  int rc = count_reasons(s, e, MSG_STATE_DELAYED, e->count.delayed, &delayed, err);
  if (rc == MSG_OK && overdue)
    rc = count_reasons(s, e, MSG_STATE_READY, e->count.ready, &ready, err);
  int64_t retries = extrapolate(delayed.failed, e->count.delayed);
  int64_t due_retries = extrapolate(ready.failed, e->count.ready);
  int64_t postponed = extrapolate(delayed.unknown_tasks, e->count.delayed);
  e->failed = delayed.failed + ready.failed;
  /* Jobs that were only scheduled for later count on neither side. */
  e->mostly_failed =
      e->failed > 0 && retries + due_retries >= e->count.ready - due_retries + e->count.claimed;

  if (rc == MSG_OK && postponed == 0 && e->count.delayed > ROWS_MAX)
    rc = find_unknown_tasks(s, e, &delayed, err);
  if (delayed.unknown_tasks > 0) {
    e->unknown_tasks.jobs = delayed.unknown_tasks;
    e->unknown_tasks.oldest_age_ms = s->now_ms - delayed.first_sent_ms;
    e->unknown_tasks.dominate =
        !(overdue || e->mostly_failed) || postponed > retries + e->count.ready + e->count.blocked;
  }
  return rc;
}

static int add_topic(void *arg, const msg_count *count) {
  survey *s = arg;
  msg_evidence e = {.count = *count,
                    .oldest_age_ms = count->oldest_ms ? s->now_ms - count->oldest_ms : 0};
  e.count.ready -= count->broadcasts;
  e.count.name = msg_texts_keep(&s->texts, count->name);
  if (!e.count.name || msg_grow(&s->topics, &s->cap, s->n + 1, sizeof e) != MSG_OK)
    return MSG_NOMEM;
  s->topics[s->n++] = e;
  return MSG_OK;
}

static int compare_topics(const void *a, const void *b) {
  return strcmp(((const msg_evidence *)a)->count.name, ((const msg_evidence *)b)->count.name);
}

static int keep_backlogs(survey *s, msg_err *err) {
  size_t kept = 0;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < s->n; i++) {
    msg_evidence e = s->topics[i];
    rc = find_overdue(s, &e, err);
    bool overdue = e.ready_overdue || e.group_overdue;
    if (rc == MSG_OK)
      rc = weigh_reasons(s, &e, overdue, err);
    if (overdue || e.mostly_failed || e.unknown_tasks.jobs > 0 || e.stale.jobs > 0)
      s->topics[kept++] = e;
  }
  s->n = kept;
  msg_sort(s->topics, s->n, sizeof *s->topics, compare_topics);
  return rc;
}

/* ---- rates ---- */

static int read_runs(const survey *s, msg_evidence *e, msg_err *err) {
  const msg_run_filter filter = {.topic = e->count.name,
                                 .from_ms = s->now_ms - RECENT_MS,
                                 .to_ms = INT64_MAX,
                                 .newest_first = true};
  msg_runs *runs;
  msg_run run;
  int rc = s->session->ops->history.find(s->session, &filter, &runs, err);
  if (rc != MSG_OK)
    return rc;
  for (int i = 0; i < ROWS_MAX && (rc = runs->ops->next(runs, &run, err)) == MSG_OK; i++) {
    if (run.outcome == MSG_OUTCOME_CANCELLED)
      continue;
    e->runs.done += run.outcome == MSG_OUTCOME_DONE;
    e->runs.dead += run.outcome == MSG_OUTCOME_DEAD;
    e->runs.lost += run.outcome == MSG_OUTCOME_LOST;
    /* After a few runs, the workers may have only just started, and one quick run is no rate. */
    bool few = ++e->runs.all < FEW_RUNS;
    int64_t span_ms = s->now_ms - (few && run.started_ms ? run.started_ms : run.finished_ms);
    int64_t shortest_ms = few ? SHORTEST_SPAN_MS : 1;
    e->runs.span_ms = span_ms > shortest_ms ? span_ms : shortest_ms;
  }
  runs->ops->close(runs);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* A monitor that samples rarely is not late before two of its intervals have passed. */
static int add_sample(void *arg, const msg_sample *sample) {
  const survey *s = arg;
  int64_t age_ms = s->now_ms - sample->at_ms;
  if (sample->interval_ms == 0 || (age_ms > RECENT_MS && age_ms > 2 * sample->interval_ms))
    return MSG_OK;
  for (msg_evidence *e = s->topics; e < s->topics + s->n; e++) {
    const msg_tally_row *row = msg_tally_find(&sample->topics, e->count.name);
    if (!row)
      continue;
    e->samples.sent += row->figure[MSG_FIGURE_SENT];
    e->samples.acked += row->figure[MSG_FIGURE_ACKED];
    e->samples.dead += row->figure[MSG_FIGURE_DEAD_LETTERED];
    e->samples.span_ms += sample->interval_ms;
  }
  return MSG_OK;
}

/* ---- workers ---- */

static int note_participant(void *arg, const msg_participant *node) {
  survey *s = arg;
  int rc = msg_texts_add(&s->listed, node->node);
  return rc == MSG_OK && !node->alive ? msg_texts_add(&s->dead, node->node) : rc;
}

static void note_stale(msg_evidence *e, const claim *c, const msg_message *job, int64_t age_ms,
                       int64_t now_ms) {
  if (e->stale.jobs < MSG_STALE_IDS_MAX)
    e->stale.ids[e->stale.jobs] = job->id;
  e->stale.jobs++;
  if (age_ms <= e->stale.age_ms)
    return;
  e->stale.owner = c->owner;
  e->stale.age_ms = age_ms;
  e->stale.left_ms = job->until_ms - now_ms;
  e->stale.has_dead_owner = job->token[0] != '\0';
}

static int add_claim(void *arg, const msg_message *job) {
  survey *s = arg;
  claim c = {.owner = msg_texts_keep(&s->texts, job->owner ? job->owner : ""),
             .topic = msg_texts_keep(&s->texts, job->topic ? job->topic : "")};
  if (!c.owner || !c.topic ||
      msg_grow(&s->claims, &s->claim_cap, s->claim_count + 1, sizeof c) != MSG_OK)
    return MSG_NOMEM;
  s->claims[s->claim_count++] = c;
  if (s->only_topic && strcmp(s->only_topic, c.topic) != 0)
    return MSG_OK;
  size_t i = 0;
  while (i < s->n && strcmp(s->topics[i].count.name, c.topic) != 0)
    i++;
  /* The counts leave out a job that a Java node has marked as processed but still locks. */
  if (i == s->n && add_topic(s, &(msg_count){.name = (char *)c.topic}) != MSG_OK)
    return MSG_NOMEM;
  msg_evidence *e = &s->topics[i];
  bool is_lock = !job->token[0], is_dead = msg_texts_have(&s->dead, c.owner);
  /* A script may claim in one process and acknowledge in another, so it gets some time. */
  bool has_left =
      !is_lock && s->now_ms - job->since_ms >= STALE_MS && !msg_texts_have(&s->listed, c.owner);
  e->claims++;
  e->claims_of_dead_nodes += is_dead || has_left;
  int64_t age_ms =
      s->now_ms - (job->deliver_at_ms > job->timestamp_ms ? job->deliver_at_ms : job->timestamp_ms);
  if ((is_lock || is_dead) && age_ms >= STALE_MS && job->until_ms - s->now_ms >= STALE_MS)
    note_stale(e, &c, job, age_ms, s->now_ms);
  return MSG_OK;
}

static int read_claims(survey *s, msg_err *err) {
  const msg_filter claimed = filter_of(NULL, MSG_STATE_CLAIMED);
  int rc = s->session->ops->membership.presence_list(s->session, note_participant, s, err);
  return rc == MSG_OK ? each_job(s, &claimed, add_claim, s, err) : rc;
}

/* Keeps the first of the topics in byte order, and notes whether they differ. */
static void note_busy(const char **first, bool *several, const char *topic) {
  int order = *first ? strcmp(topic, *first) : 0;
  *several = *several || order != 0;
  if (order <= 0)
    *first = topic;
}

static int add_served(const survey *s, const char *text, const char *running, bool runs_more) {
  msg_pattern *pattern;
  int rc = msg_pattern_new(text, &pattern, NULL);
  if (rc != MSG_OK) /* A pattern that only another version accepts matches nothing. */
    return rc == MSG_NOMEM ? rc : MSG_OK;
  for (msg_evidence *e = s->topics; e < s->topics + s->n; e++) {
    if (!msg_pattern_match(pattern, e->count.name))
      continue;
    e->served = true;
    e->busy_with_more = e->busy_with_more || runs_more;
    if (running)
      note_busy(&e->busy_with, &e->busy_with_more, running);
    else
      e->has_idle_worker = true;
  }
  msg_pattern_free(pattern);
  return MSG_OK;
}

static int add_participant(void *arg, const msg_participant *node) {
  survey *s = arg;
  const char *running = NULL;
  bool runs_more = false, serves = false;
  if (!node->alive)
    return MSG_OK;
  for (size_t i = 0; i < s->claim_count; i++)
    if (strcmp(s->claims[i].owner, node->node) == 0)
      note_busy(&running, &runs_more, s->claims[i].topic);
  for (size_t i = 0; i < s->serving.n; i++) {
    const char *pattern = msg_serving_pattern(s->serving.at[i], node);
    if (pattern && add_served(s, pattern, running, runs_more) != MSG_OK)
      return MSG_NOMEM;
    serves = serves || pattern;
  }
  s->has_silent_worker = s->has_silent_worker || (running && !serves);
  return MSG_OK;
}

static int read_workers(survey *s, msg_err *err) {
  int rc = optional(msg_serving_load(s->session, &s->serving, err));
  if (rc != MSG_OK)
    return rc;
  return s->session->ops->membership.presence_list(s->session, add_participant, s, err);
}

/* ---- all together ---- */

static int report(const survey *s, msg_evidence_fn fn, void *arg, msg_err *err) {
  msg_policies *policies = NULL;
  int loaded = msg_policies_load(s->session, &policies, err), rc = optional(loaded);
  for (msg_evidence *e = s->topics; rc == MSG_OK && e < s->topics + s->n; e++) {
    const struct msg_policy_row *row = msg_policies_match(policies, e->count.name);
    e->policy = row ? &row->policy : &msg_topic_policy_none;
    e->policy_name = row ? msg_pattern_text(row->pattern) : NULL;
    e->lacks_records = loaded != MSG_OK;
    e->has_silent_worker = s->has_silent_worker;
    if ((rc = optional(read_runs(s, e, err))) == MSG_OK)
      rc = fn(arg, e);
  }
  msg_policies_release(policies);
  return rc;
}

int msg_evidence_list(msg_session *session, const char *topic, msg_evidence_fn fn, void *arg,
                      msg_err *err) {
  survey s = {
      .session = session, .only_topic = topic, .now_ms = session->ops->records.now_ms(session)};
  int rc;
  if ((rc = session->ops->admin.topics(session, topic, add_topic, &s, err)) != MSG_OK ||
      (rc = read_claims(&s, err)) != MSG_OK || (rc = keep_backlogs(&s, err)) != MSG_OK ||
      s.n == 0 || (rc = read_workers(&s, err)) != MSG_OK)
    goto done;
  rc = optional(msg_history_list(session, s.now_ms - RECENT_MS, add_sample, &s, err));
  if (rc == MSG_OK)
    rc = report(&s, fn, arg, err);
done:
  for (size_t i = 0; i < s.n; i++)
    msg_message_clear(&s.topics[i].first);
  msg_texts_clear(&s.listed);
  msg_texts_clear(&s.dead);
  msg_texts_clear(&s.serving);
  msg_texts_clear(&s.texts);
  msg_free(s.claims);
  msg_free(s.topics);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
