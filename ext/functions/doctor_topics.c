/* One count of the topics finds the candidates. Messages are read only for the few topics that get
 * a row about a long claim, and by the diagnosis of backlogs. */
#include "ext/functions/doctor_topics.h"

#include <stdio.h>
#include <string.h>

#include "base/str.h"
#include "base/texts.h"
#include "engine/flow/level.h"
#include "engine/monitor/diagnosis.h"

enum { ROWS_MAX = 10, MINUTE_MS = 60000, LONG_CLAIM_MS = 60 * MINUTE_MS, TEXT_MAX = 400 };
enum finding { FULL, PAUSED, DROPS_LIMITS, LONG_CLAIM, FINDINGS };

static const struct {
  const char *item, *full_list;
} KINDS[FINDINGS] = {
    [FULL] = {"full topic", "msg_flow lists them all"},
    [PAUSED] = {"paused topic", "msg_policies and msg_topics list them all"},
    [DROPS_LIMITS] = {"policy drops limits", NULL},
    [LONG_CLAIM] = {"long claim", "msg_locks lists all claims"},
};

typedef struct examination {
  msg_node *node;
  msg_session *session;
  msg_doctor_fn fn;
  void *arg;
  msg_policies *policies;
  msg_texts pausing; /* These policies pause a topic that has messages. */
  msg_texts stalled; /* These are the first topics that have a long claim. */
  bool limited;      /* A topic that has messages also has a high_water. */
  size_t found[FINDINGS];
} examination;

static int report(examination *x, enum finding kind, const char *value, const char *advice) {
  return x->found[kind]++ < ROWS_MAX ? x->fn(x->arg, KINDS[kind].item, value, advice) : MSG_OK;
}

static int report_omitted(const examination *x, enum finding kind) {
  char text[TEXT_MAX];
  if (x->found[kind] <= ROWS_MAX)
    return MSG_OK;
  snprintf(text, sizeof text, "and %zu more", x->found[kind] - ROWS_MAX);
  return x->fn(x->arg, KINDS[kind].item, text, KINDS[kind].full_list);
}

/* ---- paused topics ---- */

static int report_policy_pause(examination *x, const msg_count *topic, const char *policy) {
  char text[TEXT_MAX];
  snprintf(text, sizeof text, "%s: %lld ready, paused by the policy '%s'%s",
           msg_show(topic->name).s, (long long)topic->ready, msg_show(policy).s,
           topic->locked > 0 ? ", but " MSG_JAVA_IGNORES_PAUSE : "");
  msg_str advice = MSG_STR_INIT;
  msg_advise_resuming(&advice, policy);
  int rc = advice.nomem ? MSG_NOMEM : report(x, PAUSED, text, advice.s);
  msg_str_clear(&advice);
  return rc;
}

static int check_pauses(examination *x, const msg_count *topic) {
  const char *policy = msg_policies_source(x->policies, topic->name, MSG_POLICY_PAUSED);
  if (!policy)
    return MSG_OK;
  int rc = msg_texts_note(&x->pausing, policy);
  return rc == MSG_OK ? report_policy_pause(x, topic, policy) : rc;
}

/* A forgotten pause will hold up the next job, so it is named even while nothing waits. */
static int check_idle_pauses(examination *x) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && x->policies && i < x->policies->n; i++) {
    const char *policy = msg_pattern_text(x->policies->rows[i].pattern);
    if (x->policies->rows[i].policy.paused && !msg_texts_have(&x->pausing, policy))
      rc = report_policy_pause(x, &(msg_count){.name = (char *)policy}, policy);
  }
  return rc;
}

/* ---- overridden limits ---- */

/* Returns the policy whose limits would apply without the one at `index`, or NULL. */
static const struct msg_policy_row *find_wider(const msg_policies *set, size_t index) {
  for (size_t i = index < set->names ? set->names : index + 1; i < set->n; i++)
    if (set->rows[i].columns & MSG_POLICY_RULES & ~(unsigned)MSG_POLICY_PAUSED &&
        msg_topic_policy_covers(set->rows[i].pattern, set->rows[index].pattern))
      return &set->rows[i];
  return NULL;
}

/* A row of an earlier release inherits no limits. That can be intended, so there is no advice. */
static int check_dropped_limits(examination *x) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && x->policies && i < x->policies->n; i++) {
    const struct msg_policy_row *row = &x->policies->rows[i];
    const struct msg_policy_row *wider = row->policy.is_legacy ? find_wider(x->policies, i) : NULL;
    msg_str dropped = MSG_STR_INIT;
    if (wider)
      msg_topic_policy_append_dropped(&dropped, &wider->policy, &row->policy);
    if (dropped.nomem) {
      rc = MSG_NOMEM;
    } else if (wider && dropped.n > 0) {
      char text[2 * TEXT_MAX];
      snprintf(text, sizeof text, "%s: it overrides the policy '%s', but does not set %s",
               msg_show(msg_pattern_text(row->pattern)).s,
               msg_show(msg_pattern_text(wider->pattern)).s, dropped.s);
      rc = report(x, DROPS_LIMITS, text, NULL);
    }
    msg_str_clear(&dropped);
  }
  return rc;
}

/* ---- full topics ---- */

static int check_level(void *arg, const msg_level_row *level) {
  static const char *const ADVICE[] = {
      [MSG_ON_FULL_REJECT] = "sends are refused until it drains: add workers, or raise high_water",
      [MSG_ON_FULL_WAIT] = "sends wait until it drains: add workers, or raise high_water",
      [MSG_ON_FULL_DROP_OLDEST] =
          "each send drops the oldest message: add workers, or raise high_water"};
  char text[TEXT_MAX];
  if (!level->full)
    return MSG_OK;
  const msg_topic_policy *policy = &level->policy;
  snprintf(text, sizeof text, "%s: depth %lld, high_water %lld in the policy '%s'",
           msg_show(level->topic).s, (long long)level->depth, (long long)policy->high_water,
           msg_show(level->policy_name).s);
  return report(arg, FULL, text, ADVICE[policy->on_full]);
}

/* ---- long claims ---- */

/* Returns 0 unless a claim that began at this time is a long one. */
static int64_t long_claim_minutes(const examination *x, int64_t since_ms) {
  int64_t held_ms = x->session->ops->records.now_ms(x->session) - since_ms;
  return since_ms > 0 && held_ms > LONG_CLAIM_MS ? held_ms / MINUTE_MS : 0;
}

/* The first long claim ends the listing. */
static int report_claim(void *arg, const msg_message *job) {
  const examination *x = arg;
  const int64_t minutes = long_claim_minutes(x, job->since_ms);
  if (minutes == 0)
    return MSG_OK;
  char text[TEXT_MAX], advice[TEXT_MAX], id[MSG_OID_HEX + 1];
  msg_oid_hex(&job->id, id);
  snprintf(text, sizeof text, "%s: job %s, claimed by %s for %lld minutes", msg_show(job->topic).s,
           id, msg_show(job->owner).s, (long long)minutes);
  snprintf(advice, sizeof advice,
           "if its worker hangs or is gone, stop that worker and free the job with "
           "DELETE FROM msg_locks WHERE id = '%s';",
           id);
  const int rc = x->fn(x->arg, KINDS[LONG_CLAIM].item, text, advice);
  return rc == MSG_OK ? MSG_NOTFOUND : rc;
}

/* Names one job of the topic, unless its long claims have ended since they were counted. */
static int check_claims(examination *x, const char *topic, msg_err *err) {
  msg_filter filter;
  msg_filter_init(&filter);
  filter.states = 1u << MSG_STATE_CLAIMED;
  filter.bare = true;
  int rc = msg_filter_add_topic(&filter, topic);
  if (rc == MSG_OK)
    rc = msg_each_job(x->session, &filter, report_claim, x, err);
  msg_filter_clear(&filter);
  return rc;
}

/* ---- backlogs ---- */

/* Advice makes a finding a warning. Other backlogs can be normal, and a pause has its own item. */
static int report_backlog(void *arg, const msg_diagnosis *d) {
  const examination *x = arg;
  msg_str text = MSG_STR_INIT;
  msg_str_appendf(&text, "%s: %.*s", d->topic, (int)strlen(d->explanation) - 1, d->explanation);
  if (!text.nomem)
    msg_utf8_repair(text.s);
  int rc = text.nomem ? MSG_NOMEM
                      : x->fn(x->arg, d->stalled ? "stalled topic" : "backlog", text.s,
                              d->stalled ? d->advice : NULL);
  msg_str_clear(&text);
  return rc;
}

/* ---- all topics ---- */

/* A claim that finds only broadcasts will never find anything. */
static int check_claimed_in_vain(const examination *x, const msg_count *topic) {
  if (!msg_node_claimed_in_vain(x->node, topic->name) || topic->ready == 0 ||
      topic->broadcasts != topic->ready)
    return MSG_OK;
  return x->fn(x->arg, "claimed in vain", topic->name,
               "only broadcasts wait on this topic, which msg_await takes: send with msg_enqueue, "
               "or await");
}

static int check_topic(void *arg, const msg_count *topic) {
  examination *x = arg;
  x->limited =
      x->limited || msg_policies_merge(x->policies, topic->name, MSG_POLICY_FLOW).high_water > 0;
  if (long_claim_minutes(x, topic->claimed_since_ms) > 0 && x->found[LONG_CLAIM]++ < ROWS_MAX &&
      msg_texts_add(&x->stalled, topic->name) != MSG_OK)
    return MSG_NOMEM;
  int rc = check_claimed_in_vain(x, topic);
  return rc == MSG_OK ? check_pauses(x, topic) : rc;
}

/* The other checks are still useful to a user who may not read the policies. */
static int load_policies(examination *x, msg_err *err) {
  msg_err why = MSG_ERR_INIT;
  int rc = msg_policies_load(x->session, &x->policies, &why);
  if (rc == MSG_AUTH || rc == MSG_CORRUPT)
    return x->fn(x->arg, "policies", "not readable", why.text);
  if (rc != MSG_OK && err)
    *err = why;
  return rc;
}

int msg_doctor_topics(msg_node *node, msg_session *session, msg_doctor_fn fn, void *arg,
                      msg_err *err) {
  examination x = {.node = node, .session = session, .fn = fn, .arg = arg};
  int rc;
  if ((rc = load_policies(&x, err)) != MSG_OK ||
      (rc = session->ops->admin.topics(session, NULL, check_topic, &x, err)) != MSG_OK ||
      (rc = check_idle_pauses(&x)) != MSG_OK || (rc = check_dropped_limits(&x)) != MSG_OK ||
      (x.limited && (rc = msg_level_list(session, check_level, &x, err)) != MSG_OK))
    goto done;
  for (size_t i = 0; rc == MSG_OK && i < x.stalled.n; i++)
    rc = check_claims(&x, x.stalled.at[i], err);
  for (enum finding kind = 0; rc == MSG_OK && kind < FINDINGS; kind++)
    rc = report_omitted(&x, kind);
  if (rc == MSG_OK)
    rc = msg_diagnose(session, NULL, report_backlog, &x, err);
done:
  msg_texts_clear(&x.stalled);
  msg_texts_clear(&x.pausing);
  msg_policies_release(x.policies);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
