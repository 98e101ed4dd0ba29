#include "store/policy_set.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "store/session.h"

/* A row has this bit in place of MSG_POLICY_KEEP if any other row's keep_ms overrides its own. */
enum { KEEP_BY_DEFAULT = 1 << MSG_POLICY_COLUMNS };

/* --- the rows of tasks, which are marked only by their spelling ------------------------------ */

/* Returns the row that all tasks of Python or of Django share, if the text has their prefix. */
static const char *shared_row(const char *text) {
  static const char *const ROWS[] = {"tasks.**", "django.**"};
  for (size_t i = 0; i < sizeof ROWS / sizeof *ROWS; i++)
    if (strncmp(text, ROWS[i], strcspn(ROWS[i], "*")) == 0)
      return ROWS[i];
  return NULL;
}

static const char *after_first_character(const char *text) {
  const char *end = text + 1;
  while ((*end & 0xC0) == 0x80) /* These bytes continue a character. */
    end++;
  return end;
}

char *msg_policies_own_row(const char *topic) {
  const char *rest = after_first_character(topic);
  msg_str name = MSG_STR_INIT;
  msg_str_appendf(&name, "[%.*s]%s", (int)(rest - topic), topic, rest);
  return msg_str_take(&name);
}

char *msg_policies_history_row(const char *topic) {
  return shared_row(topic) ? msg_strdup(shared_row(topic)) : msg_policies_own_row(topic);
}

/* With another keep_ms, a row of such a spelling is the application's own. */
static bool is_task_default(const char *name, int64_t keep_ms) {
  if (keep_ms != MSG_TASK_KEEP_MS)
    return false;
  if (name[0] != '[' || !name[1])
    return shared_row(name) && strcmp(name, shared_row(name)) == 0;
  const char *end = after_first_character(name + 1);
  return *end == ']' && !strpbrk(end, "*?[");
}

/* --- the set --------------------------------------------------------------------------------- */

void msg_policies_release(msg_policies *set) {
  if (!set || --set->refs > 0)
    return;
  for (size_t i = 0; i < set->n; i++)
    msg_pattern_free(set->rows[i].pattern);
  msg_free(set->rows);
  msg_free(set);
}

int msg_policies_add_record(void *set_out, const msg_named_record *record, msg_err *err) {
  msg_policies **out = set_out;
  if (!*out)
    *out = msg_zalloc(sizeof **out);
  msg_policies *set = *out;
  if (!set)
    return msg_err_nomem(err);
  set->refs = 1;
  if (msg_grow(&set->rows, &set->cap, set->n + 1, sizeof *set->rows) != MSG_OK)
    return msg_err_nomem(err);
  struct msg_policy_row row = {.policy = msg_topic_policy_decode(record->body)};
  int rc = msg_pattern_new(record->name, &row.pattern, NULL);
  if (rc != MSG_OK) /* A pattern that only another version accepts matches nothing. */
    return rc == MSG_NOMEM ? msg_err_nomem(err) : MSG_OK;
  if (row.policy.paused)
    msg_pattern_include_undecided(row.pattern);
  row.columns = row.policy.given & ~(unsigned)MSG_POLICY_FLOW;
  if (row.policy.given & MSG_POLICY_HIGH_WATER)
    row.columns |= MSG_POLICY_FLOW;
  if (is_task_default(record->name, row.policy.keep_ms))
    row.columns ^= MSG_POLICY_KEEP | KEEP_BY_DEFAULT;
  set->columns |= row.columns;
  set->rows[set->n++] = row;
  set->names += msg_pattern_kind_of(row.pattern) == MSG_PATTERN_EXACT;
  set->pauses |= row.policy.paused != 0;
  set->limits_claims |= row.policy.max_claimed > 0 || row.policy.rate_per_s > 0;
  set->has_fair_groups |= row.policy.fair_groups != 0;
  set->keeps_history |= row.policy.keep_ms > 0;
  return MSG_OK;
}

static int compare_name(const void *topic, const void *row) {
  return strcmp(topic, msg_pattern_text(((const struct msg_policy_row *)row)->pattern));
}

static int compare_precedence(const void *a, const void *b) {
  const struct msg_policy_row *x = a, *y = b;
  size_t rank_x = msg_topic_policy_specificity(x->pattern);
  size_t rank_y = msg_topic_policy_specificity(y->pattern);
  if (rank_x != rank_y)
    return rank_x > rank_y ? -1 : 1;
  return compare_name(msg_pattern_text(x->pattern), y);
}

void msg_policies_sort(msg_policies *set) {
  if (set)
    qsort(set->rows, set->n, sizeof *set->rows, compare_precedence);
}

int msg_policies_load(msg_session *session, msg_policies **out, msg_err *err) {
  const msg_record_range all = {.kind = MSG_POLICY_KIND};
  msg_policies *set = NULL;
  int rc = session->ops->records.list(session, &all, msg_policies_add_record, &set, err);
  if (rc != MSG_OK) {
    msg_policies_release(set);
    return rc;
  }
  msg_policies_sort(set);
  *out = set;
  return MSG_OK;
}

/* Returns the next row by precedence that matches the topic and decides one of the columns. */
static const struct msg_policy_row *next_match(const msg_policies *set, const char *topic,
                                               unsigned columns,
                                               const struct msg_policy_row *after) {
  if (!set || !topic || !(set->columns & columns))
    return NULL;
  const struct msg_policy_row *patterns = set->rows + set->names;
  const struct msg_policy_row *row =
      after ? NULL : bsearch(topic, set->rows, set->names, sizeof *set->rows, compare_name);
  if (row && row->columns & columns)
    return row;
  for (row = after && after >= patterns ? after + 1 : patterns; row < set->rows + set->n; row++)
    if (row->columns & columns && msg_pattern_match(row->pattern, topic))
      return row;
  return NULL;
}

msg_topic_policy msg_policies_merge(const msg_policies *set, const char *topic, unsigned columns) {
  msg_topic_policy merged = msg_topic_policy_none;
  const struct msg_policy_row *row = NULL;
  while ((row = next_match(set, topic, columns, row))) {
    msg_topic_policy_copy(&merged, &row->policy, columns & row->columns);
    columns &= ~row->columns;
  }
  if (columns & MSG_POLICY_KEEP && (row = next_match(set, topic, KEEP_BY_DEFAULT, NULL)))
    merged.keep_ms = row->policy.keep_ms;
  /* If a cache notice were refused or dropped, its readers would keep stale rows. */
  if (merged.high_water > 0 && msg_topic_is_cache_notice(topic))
    msg_topic_policy_copy(&merged, &msg_topic_policy_none, MSG_POLICY_FLOW);
  return merged;
}

const char *msg_policies_source(const msg_policies *set, const char *topic, unsigned columns) {
  const struct msg_policy_row *row = next_match(set, topic, columns, NULL);
  return row ? msg_pattern_text(row->pattern) : NULL;
}

bool msg_policies_decide_keep(const msg_policies *set, const char *topic) {
  return next_match(set, topic, MSG_POLICY_KEEP | KEEP_BY_DEFAULT, NULL) != NULL;
}

int64_t msg_policies_max_attempts(const msg_policies *set, const char *topic, int64_t otherwise) {
  const int64_t limit = msg_policies_merge(set, topic, MSG_POLICY_MAX_ATTEMPTS).max_attempts;
  return limit == MSG_POLICY_UNSET ? otherwise : limit;
}

int64_t msg_policies_keep_ms(const msg_policies *set, const char *topic) {
  const int64_t keep_ms =
      msg_policies_keep_history(set) ? msg_policies_merge(set, topic, MSG_POLICY_KEEP).keep_ms : 0;
  return keep_ms > 0 ? keep_ms : 0;
}
