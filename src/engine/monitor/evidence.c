#include "engine/monitor/evidence.h"

#include <string.h>

#include "base/mem.h"
#include "engine/monitor/history.h"
#include "engine/monitor/subjects.h"
#include "engine/node/serving.h"
#include "model/unknown_task.h"

enum {
  OVERDUE_MS = 10000,
  RECENT_MS = 60000,
  STALE_MS = 60000,
  STALE_LOCK_MS = 600000,
  ROWS_MAX = MSG_SUBJECT_ROWS_MAX,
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
  msg_subjects topics;
  claim *claims;
  size_t claim_count, claim_cap;
  msg_participant *nodes; /* They have only `node`, `process` and `alive`. */
  size_t node_count, node_cap;
  msg_texts serving;
  msg_texts texts; /* The topics, the claims and the nodes borrow these. */
  bool has_silent_worker, has_java_node;
} survey;

static int optional(int rc) {
  return rc == MSG_AUTH || rc == MSG_CORRUPT ? MSG_OK : rc;
}

/* Returns a copy that lasts as long as the survey, or NULL if memory is out. */
static char *keep(survey *s, const char *text) {
  return msg_texts_add(&s->texts, text ? text : "") == MSG_OK ? s->texts.at[s->texts.n - 1] : NULL;
}

static msg_filter filter_of(enum msg_state state) {
  msg_filter filter;
  msg_filter_init(&filter);
  filter.states = 1U << (unsigned)state;
  filter.bare = filter.jobs = true;
  filter.unused = ~(MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(STATE) | MSG_FIELD_BIT(ATTEMPTS) |
                    MSG_FIELD_BIT(REASON) | MSG_FIELD_BIT(TIMESTAMP) | MSG_FIELD_BIT(ID) |
                    MSG_FIELD_BIT(DELIVER_AT) | MSG_FIELD_BIT(GROUP) | MSG_FIELD_BIT(TOKEN) |
                    MSG_FIELD_BIT(RECIPIENTS) | MSG_TERM_OF_CLAIM | MSG_FIELDS_OTHER);
  return filter;
}

static const msg_participant *find_node(const survey *s, const char *name) {
  for (size_t i = 0; i < s->node_count; i++)
    if (strcmp(s->nodes[i].node, name) == 0)
      return &s->nodes[i];
  return NULL;
}

static int64_t due_for_ms(const survey *s, const msg_message *job) {
  return s->now_ms -
         (job->deliver_at_ms > job->timestamp_ms ? job->deliver_at_ms : job->timestamp_ms);
}

/* ---- topics ---- */

static int add_topic(void *arg, const msg_count *count) {
  survey *s = arg;
  msg_evidence e = {.count = *count,
                    .oldest_age_ms = count->oldest_ms ? s->now_ms - count->oldest_ms : 0};
  e.count.ready -= count->broadcasts;
  e.count.name = keep(s, count->name);
  if (!e.count.name ||
      msg_grow(&s->topics.at, &s->topics.cap, s->topics.n + 1, sizeof *s->topics.at) != MSG_OK)
    return MSG_NOMEM;
  s->topics.at[s->topics.n++] = (msg_subject){.e = e, .survey = s};
  return MSG_OK;
}

static int read_topics(survey *s, msg_err *err) {
  int rc = s->session->ops->admin.topics(s->session, s->only_topic, add_topic, s, err);
  msg_subjects_sort(&s->topics);
  return rc;
}

static int ask(const survey *s, msg_question question, msg_err *err) {
  return msg_subjects_ask(&s->topics, s->session, &question, err);
}

/* ---- overdue jobs ---- */

/* Tells whether only a ready job can be the topic's oldest message. */
static bool has_only_ready(const msg_evidence *e) {
  return e->count.claimed + e->count.blocked + e->count.broadcasts + e->stale.jobs == 0;
}

static int64_t ready_if_old(const msg_subject *t) {
  return t->e.oldest_age_ms >= OVERDUE_MS && !t->e.ready_overdue ? t->e.count.ready : 0;
}

static int64_t blocked_if_old(const msg_subject *t) {
  return t->e.oldest_age_ms >= OVERDUE_MS && !t->e.ready_overdue ? t->e.count.blocked : 0;
}

static int64_t all_if_first_unknown(const msg_subject *t) {
  return t->follower.group && !t->e.first.group ? t->e.count.depth : 0;
}

static int keep_oldest(msg_message *oldest, const msg_message *job) {
  if (oldest->topic && oldest->timestamp_ms <= job->timestamp_ms)
    return MSG_OK;
  msg_message_clear(oldest);
  return msg_message_copy(oldest, job);
}

static int note_overdue(msg_subject *t, const msg_message *job) {
  (void)job;
  t->e.ready_overdue = true;
  return MSG_OK;
}

static int note_follower(msg_subject *t, const msg_message *job) {
  if (job->wait_for)
    return MSG_NOTFOUND;
  t->e.group_overdue = true;
  return keep_oldest(&t->follower, job);
}

static int note_first(msg_subject *t, const msg_message *job) {
  return keep_oldest(&t->e.first, job);
}

/* On the local store, only `get` reads which signal a job waits for. */
static int read_signal(const survey *s, msg_message *job, msg_err *err) {
  const msg_oid id = job->id;
  msg_message_clear(job);
  int rc = s->session->ops->get(s->session, &id, job, err);
  if (rc != MSG_OK)
    msg_message_init(job);
  return rc == MSG_NOTFOUND ? MSG_OK : optional(rc);
}

static int find_first_of_groups(const survey *s, msg_err *err) {
  msg_question q = {filter_of(MSG_STATE_READY), true, ROWS_MAX, all_if_first_unknown, note_first};
  q.filter.states |= 1U << (unsigned)MSG_STATE_CLAIMED | 1U << (unsigned)MSG_STATE_DELAYED;
  int rc = ask(s, q, err);
  if (rc != MSG_OK)
    return optional(rc);
  q.filter = filter_of(MSG_STATE_BLOCKED); /* The first job may wait for a set. */
  q.filter.order = MSG_ORDER_SEQ;
  q.filter.limit = q.most = 1;
  rc = optional(ask(s, q, err));
  for (size_t i = 0; rc == MSG_OK && i < s->topics.n; i++)
    if (s->topics.at[i].e.first.group && msg_session_is_local(s->session))
      rc = read_signal(s, &s->topics.at[i].e.first, err);
  return rc;
}

static int find_overdue(const survey *s, msg_err *err) {
  for (size_t i = 0; i < s->topics.n; i++)
    s->topics.at[i].e.ready_overdue =
        ready_if_old(&s->topics.at[i]) > 0 && has_only_ready(&s->topics.at[i].e);
  msg_filter filter = filter_of(MSG_STATE_READY);
  msg_value latest = msg_value_int(s->now_ms - OVERDUE_MS);
  msg_term terms[] = {
      {.field = MSG_FIELD_TIMESTAMP, .op = MSG_TERM_LE, .values = &latest, .n = 1},
      {.field = MSG_FIELD_DELIVER_AT, .op = MSG_TERM_LE, .values = &latest, .n = 1}};
  filter.terms = terms;
  filter.term_count = sizeof terms / sizeof *terms;
  int rc = ask(s, (msg_question){filter, false, 1, ready_if_old, note_overdue}, err);
  if (rc != MSG_OK)
    return rc;
  filter.states = 1U << (unsigned)MSG_STATE_BLOCKED;
  rc = ask(s, (msg_question){filter, false, ROWS_MAX, blocked_if_old, note_follower}, err);
  return rc == MSG_OK ? find_first_of_groups(s, err) : rc;
}

/* ---- failed and postponed jobs ---- */

static bool is_overdue(const msg_evidence *e) {
  return e->ready_overdue || e->group_overdue;
}

static int64_t all_delayed(const msg_subject *t) {
  return t->e.count.delayed;
}

static int64_t ready_if_overdue(const msg_subject *t) {
  return is_overdue(&t->e) ? t->e.count.ready : 0;
}

/* A few postponed jobs can hide among many that were scheduled for later. */
static int64_t delayed_if_hiding(const msg_subject *t) {
  return t->delayed.unknown_tasks == 0 && t->e.count.delayed > ROWS_MAX ? t->e.count.delayed : 0;
}

static int count_reason(msg_reasons *found, const msg_message *job) {
  if (!msg_reason_is_unknown_task(job->reason))
    found->failed += job->attempts > 0 && job->reason;
  else if (found->unknown_tasks++ == 0 || job->timestamp_ms < found->first_sent_ms)
    found->first_sent_ms = job->timestamp_ms;
  return MSG_OK;
}

static int note_delayed(msg_subject *t, const msg_message *job) {
  return count_reason(&t->delayed, job);
}

static bool lacks_recipient(const survey *s, const msg_message *job) {
  for (size_t i = 0; i < job->recipient_count; i++) {
    const msg_participant *node = find_node(s, job->recipients[i]);
    if (node && node->alive)
      return false;
  }
  return job->recipient_count > 0;
}

static void note_absent(msg_evidence *e, const msg_message *job, int64_t age_ms) {
  const msg_shown name = msg_show(job->recipients[0]);
  if (job->recipient_count > 1 ||
      (e->absent.jobs > 0 && strcmp(name.s, e->absent.recipient.s) != 0))
    e->absent.has_others = true;
  e->absent.jobs++;
  if (age_ms > e->absent.oldest_age_ms) {
    e->absent.oldest_age_ms = age_ms;
    e->absent.recipient = name;
  }
}

static int note_ready(msg_subject *t, const msg_message *job) {
  int64_t age_ms = due_for_ms(t->survey, job);
  t->e.expires_unrun |= age_ms >= OVERDUE_MS && job->delete_at_ms - t->survey->now_ms < age_ms / 4;
  if (age_ms >= OVERDUE_MS && lacks_recipient(t->survey, job))
    note_absent(&t->e, job, age_ms);
  else if (age_ms >= OVERDUE_MS)
    t->e.absent.has_other_backlog = true;
  return count_reason(&t->ready, job);
}

static int note_hidden(msg_subject *t, const msg_message *job) {
  return count_reason(&t->hidden, job);
}

static int count_reasons(const survey *s, msg_err *err) {
  msg_filter delayed = filter_of(MSG_STATE_DELAYED), ready = filter_of(MSG_STATE_READY);
  delayed.limit = ready.limit = ROWS_MAX;
  int rc = ask(s, (msg_question){delayed, false, ROWS_MAX, all_delayed, note_delayed}, err);
  if (rc != MSG_OK)
    return rc;
  rc = ask(s, (msg_question){ready, false, ROWS_MAX, ready_if_overdue, note_ready}, err);
  if (rc != MSG_OK)
    return rc;
  msg_value from = msg_value_text(MSG_REASON_UNKNOWN_TASK);
  msg_value to = msg_value_text(MSG_REASON_UNKNOWN_TASK_END);
  msg_term terms[] = {{.field = MSG_FIELD_REASON, .op = MSG_TERM_GE, .values = &from, .n = 1},
                      {.field = MSG_FIELD_REASON, .op = MSG_TERM_LT, .values = &to, .n = 1}};
  delayed.terms = terms;
  delayed.term_count = sizeof terms / sizeof *terms;
  return ask(s, (msg_question){delayed, false, ROWS_MAX, delayed_if_hiding, note_hidden}, err);
}

static int64_t extrapolate(int64_t counted, int64_t total) {
  return total > ROWS_MAX ? counted * total / ROWS_MAX : counted;
}

/* The reason of a ready job no longer holds it back, since a newer worker may be the next. */
static void weigh_reasons(msg_subject *t, int64_t now_ms) {
  msg_evidence *e = &t->e;
  int64_t retries = extrapolate(t->delayed.failed, e->count.delayed);
  int64_t due_retries = extrapolate(t->ready.failed, e->count.ready);
  int64_t postponed = extrapolate(t->delayed.unknown_tasks, e->count.delayed);
  e->failed = t->delayed.failed + t->ready.failed;
  /* Jobs that were only scheduled for later count on neither side. */
  e->mostly_failed =
      e->failed > 0 && retries + due_retries >= e->count.ready - due_retries + e->count.claimed;

  const msg_reasons *found = postponed > 0 ? &t->delayed : &t->hidden;
  if (found->unknown_tasks > 0) {
    e->unknown_tasks.jobs = found->unknown_tasks;
    e->unknown_tasks.oldest_age_ms = now_ms - found->first_sent_ms;
    e->unknown_tasks.dominate = !(is_overdue(e) || e->mostly_failed) ||
                                postponed > retries + e->count.ready + e->count.blocked;
  }
}

/* A topic without a backlog has neither a follower nor a first job, so it owns nothing. */
static int keep_backlogs(survey *s, msg_err *err) {
  size_t kept = 0;
  int rc;
  if ((rc = find_overdue(s, err)) != MSG_OK || (rc = count_reasons(s, err)) != MSG_OK)
    return rc;
  for (size_t i = 0; i < s->topics.n; i++) {
    const msg_evidence *e = &s->topics.at[i].e;
    weigh_reasons(&s->topics.at[i], s->now_ms);
    if (is_overdue(e) || e->mostly_failed || e->unknown_tasks.jobs > 0 || e->stale.jobs > 0)
      s->topics.at[kept++] = s->topics.at[i];
  }
  s->topics.n = kept;
  return MSG_OK;
}

/* ---- rates ---- */

static void note_run(msg_evidence *e, const msg_run *run, int64_t now_ms) {
  if (run->outcome == MSG_OUTCOME_CANCELLED)
    return;
  e->runs.done += run->outcome == MSG_OUTCOME_DONE;
  e->runs.dead += run->outcome == MSG_OUTCOME_DEAD;
  e->runs.lost += run->outcome == MSG_OUTCOME_LOST;
  /* After a few runs, the workers may have only just started, and one quick run is no rate. */
  bool few = ++e->runs.all < FEW_RUNS;
  int64_t span_ms = now_ms - (few && run->started_ms ? run->started_ms : run->finished_ms);
  int64_t shortest_ms = few ? SHORTEST_SPAN_MS : 1;
  e->runs.span_ms = span_ms > shortest_ms ? span_ms : shortest_ms;
}

/* Reads the newest runs of n topics. Only a server takes more than one. */
static int read_runs_of(const survey *s, char *const *names, size_t n, msg_err *err) {
  const msg_run_filter filter = {.topic = n == 1 ? *names : NULL,
                                 .topics = names,
                                 .topic_count = n == 1 ? 0 : n,
                                 .from_ms = s->now_ms - RECENT_MS,
                                 .to_ms = INT64_MAX,
                                 .newest_first = true,
                                 .unused = MSG_RUN_PAYLOAD,
                                 .batch = ROWS_MAX};
  msg_runs *runs;
  msg_run run;
  int rc = s->session->ops->history.find(s->session, &filter, &runs, err);
  if (rc != MSG_OK)
    return optional(rc);
  while (n > 0 && (rc = runs->ops->next(runs, &run, err)) == MSG_OK) {
    msg_subject *t = msg_subjects_find(&s->topics, run.topic);
    if (!t || t->wanted == 0)
      continue;
    note_run(&t->e, &run, s->now_ms);
    n -= --t->wanted == 0;
  }
  runs->ops->close(runs);
  return rc == MSG_NOTFOUND ? MSG_OK : optional(rc);
}

static int read_runs(const survey *s, msg_err *err) {
  char **names = msg_zalloc(s->topics.n * sizeof *names);
  if (!names)
    return MSG_NOMEM;
  for (size_t i = 0; i < s->topics.n; i++) {
    names[i] = s->topics.at[i].e.count.name;
    s->topics.at[i].wanted = ROWS_MAX;
  }
  size_t step = msg_session_is_local(s->session) ? 1 : s->topics.n;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < s->topics.n; i += step)
    rc = read_runs_of(s, names + i, step, err);
  msg_free(names);
  return rc;
}

/* A monitor that samples rarely is not late before two of its intervals have passed. */
static int add_sample(void *arg, const msg_sample *sample) {
  const survey *s = arg;
  int64_t age_ms = s->now_ms - sample->at_ms;
  if (sample->interval_ms == 0 || (age_ms > RECENT_MS && age_ms > 2 * sample->interval_ms))
    return MSG_OK;
  for (size_t i = 0; i < s->topics.n; i++) {
    msg_evidence *e = &s->topics.at[i].e;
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

static int64_t all_if_java(const msg_subject *t) {
  return t->e.java.takes_part ? t->e.count.depth : 0;
}

/* The jobs come newest first. A job has no time of its end, but all that were sent since this one
 * have also ended since then. Between two jobs a node holds no lock, so the newest one shows it at
 * work, unless that is long ago or the node has passed over an older job. */
static int note_processed(msg_subject *t, const msg_message *job) {
  if (!job->java_worker)
    return MSG_OK;
  const int64_t age_ms = due_for_ms(t->survey, job);
  const msg_participant *node = find_node(t->survey, job->java_worker);
  if (t->counted++ == 0 && node && node->alive && age_ms < STALE_LOCK_MS &&
      age_ms + OVERDUE_MS > t->e.oldest_age_ms)
    t->e.java.is_working = true;
  const double per_s =
      1000.0 * (double)t->counted / (double)(age_ms > OVERDUE_MS ? age_ms : OVERDUE_MS);
  t->e.java.ended_per_s = per_s > t->e.java.ended_per_s ? per_s : t->e.java.ended_per_s;
  return MSG_OK;
}

/* Only the younger half of the wait counts, so that an earlier burst is not taken for a rate. If
 * the question ends within that half, the span ends at its last job. */
static int note_arrival(msg_subject *t, const msg_message *job) {
  const int64_t age_ms = due_for_ms(t->survey, job), half_ms = t->e.oldest_age_ms / 2;
  if (age_ms < half_ms && half_ms > 0)
    t->e.java.sent_per_s =
        1000.0 * (double)++t->counted / (double)(t->wanted == 1 && age_ms > 0 ? age_ms : half_ms);
  return MSG_OK;
}

static int read_java_rates(const survey *s, msg_err *err) {
  msg_question q = {filter_of(MSG_STATE_READY), false, ROWS_MAX, all_if_java, note_arrival};
  q.filter.states |= 1U << (unsigned)MSG_STATE_CLAIMED | 1U << (unsigned)MSG_STATE_BLOCKED;
  q.filter.order = MSG_ORDER_SEQ;
  q.filter.descending = true;
  q.filter.limit = q.most;
  for (size_t i = 0; i < s->topics.n; i++)
    s->topics.at[i].e.java.takes_part = s->has_java_node || s->topics.at[i].e.count.locked > 0;
  const int rc = ask(s, q, err);
  for (size_t i = 0; i < s->topics.n; i++)
    s->topics.at[i].counted = 0;
  q.filter.states = 1U << (unsigned)MSG_STATE_PROCESSED;
  q.filter.jobs = false;
  q.filter.limit = q.most = MSG_SUBJECT_SHARED_MAX;
  q.note = note_processed;
  return rc == MSG_OK ? ask(s, q, err) : rc;
}

/* ---- workers ---- */

static int note_participant(void *arg, const msg_participant *node) {
  survey *s = arg;
  msg_participant copy = {
      .node = keep(s, node->node), .process = keep(s, node->process), .alive = node->alive};
  if (!copy.node || !copy.process ||
      msg_grow(&s->nodes, &s->node_cap, s->node_count + 1, sizeof copy) != MSG_OK)
    return MSG_NOMEM;
  s->nodes[s->node_count++] = copy;
  s->has_java_node |= node->alive && !copy.process[0] && !msg_session_is_local(s->session);
  return MSG_OK;
}

/* Returns 0 unless the claim is stale. Our own claims end with their lease, and a script may claim
 * in one process and acknowledge in another. A Java node's lock does not tell when it began, and
 * its node need not be listed. */
static enum msg_stale_owner stale_owner(const survey *s, const msg_message *job,
                                        const msg_participant *owner) {
  const bool is_lock = !job->token[0], lasts = job->until_ms - s->now_ms >= STALE_MS;
  const int64_t age_ms = due_for_ms(s, job);
  if (owner && !owner->alive)
    return is_lock || (lasts && age_ms >= STALE_MS) ? MSG_OWNER_DEAD : 0;
  if (!is_lock || age_ms < (owner ? STALE_LOCK_MS : STALE_MS))
    return 0;
  return owner ? MSG_OWNER_ALIVE : MSG_OWNER_UNLISTED;
}

static int add_claim(void *arg, const msg_message *job) {
  survey *s = arg;
  claim c = {.owner = keep(s, job->owner), .topic = keep(s, job->topic)};
  if (!c.owner || !c.topic ||
      msg_grow(&s->claims, &s->claim_cap, s->claim_count + 1, sizeof c) != MSG_OK)
    return MSG_NOMEM;
  s->claims[s->claim_count++] = c;
  msg_subject *topic = msg_subjects_find(&s->topics, c.topic);
  if (!topic)
    return MSG_OK;
  msg_evidence *e = &topic->e;
  const msg_participant *owner = find_node(s, c.owner);
  bool is_lock = !job->token[0], is_dead = owner && !owner->alive;
  /* A script may claim in one process and acknowledge in another, so it gets some time. */
  bool has_left = !is_lock && s->now_ms - job->since_ms >= STALE_MS && !owner;
  e->claims++;
  e->claims_of_dead_nodes += is_dead || has_left;
  const enum msg_stale_owner state = stale_owner(s, job, owner);
  const int64_t age_ms = due_for_ms(s, job);
  e->java.is_working |= is_lock && !is_dead;
  e->stale.jobs += state != 0;
  if (state > e->stale.state || (state && state == e->stale.state && age_ms > e->stale.age_ms))
    e->stale = (typeof(e->stale)){e->stale.jobs, job->id, c.owner,
                                  state,         age_ms,  job->until_ms - s->now_ms};
  return MSG_OK;
}

static int read_claims(survey *s, msg_err *err) {
  const msg_filter claimed = filter_of(MSG_STATE_CLAIMED);
  int rc = s->session->ops->membership.presence_list(s->session, note_participant, s, err);
  return rc == MSG_OK ? msg_each_job(s->session, &claimed, add_claim, s, err) : rc;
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
  for (size_t i = 0; i < s->topics.n; i++) {
    msg_evidence *e = &s->topics.at[i].e;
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

static int add_participant(survey *s, const msg_participant *node) {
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
  for (size_t i = 0; rc == MSG_OK && i < s->node_count; i++)
    rc = add_participant(s, &s->nodes[i]);
  return rc;
}

/* ---- all together ---- */

static int report(const survey *s, msg_evidence_fn fn, void *arg, msg_err *err) {
  msg_policies *policies = NULL;
  int loaded = msg_policies_load(s->session, &policies, err), rc = optional(loaded);
  for (size_t i = 0; rc == MSG_OK && i < s->topics.n; i++) {
    msg_evidence *e = &s->topics.at[i].e;
    e->policies = policies;
    e->policy = msg_policies_merge(policies, e->count.name, MSG_POLICY_RULES);
    e->lacks_records = loaded != MSG_OK;
    e->has_silent_worker = s->has_silent_worker;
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
  if ((rc = read_topics(&s, err)) != MSG_OK || (rc = read_claims(&s, err)) != MSG_OK ||
      (rc = keep_backlogs(&s, err)) != MSG_OK || s.topics.n == 0 ||
      (rc = read_workers(&s, err)) != MSG_OK || (rc = read_runs(&s, err)) != MSG_OK ||
      (rc = read_java_rates(&s, err)) != MSG_OK)
    goto done;
  rc = optional(msg_history_list(session, s.now_ms - RECENT_MS, add_sample, &s, err));
  if (rc == MSG_OK)
    rc = report(&s, fn, arg, err);
done:
  for (size_t i = 0; i < s.topics.n; i++) {
    msg_message_clear(&s.topics.at[i].e.first);
    msg_message_clear(&s.topics.at[i].follower);
  }
  msg_texts_clear(&s.serving);
  msg_texts_clear(&s.texts);
  msg_free(s.nodes);
  msg_free(s.claims);
  msg_free(s.topics.at);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
