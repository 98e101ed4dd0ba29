#include "model/topic_policy.h"

#include <string.h>

#include "base/real.h"
#include "base/str.h"
#include "model/coerce.h"
#include "model/fields.h"
#include "model/options.h"

#define COUNT_MAX INT64_C(1000000000000)
#define RATE_MIN  1e-6
#define RATE_MAX  1e9

/* A row that has no value in one of these columns inherits a limit or a rule. */
enum {
  LIMITS = (MSG_POLICY_RULES & ~(MSG_POLICY_FLOW | MSG_POLICY_PAUSED)) | MSG_POLICY_HIGH_WATER
};

const msg_topic_policy msg_topic_policy_none = {
    .high_water = MSG_POLICY_UNSET,
    .low_water = MSG_POLICY_UNSET,
    .wait_ms = MSG_POLICY_UNSET,
    .max_claimed = MSG_POLICY_UNSET,
    .rate_per_s = MSG_POLICY_UNSET,
    .max_attempts = MSG_POLICY_UNSET,
    .backoff_ms = MSG_POLICY_UNSET,
    .backoff_max_ms = MSG_POLICY_UNSET,
    .keep_ms = MSG_POLICY_UNSET,
};

static const char *const ON_FULL[] = {"reject", "wait", "drop_oldest"};

#define FIELD(name) #name, offsetof(msg_topic_policy, name)
static const struct column {
  const char *name;
  size_t offset;
  enum { INTEGER, BOOLEAN, ACTION, RATE } type;
  int64_t min, max;
} COLUMNS[MSG_POLICY_COLUMNS] = {
    {FIELD(high_water), INTEGER, 1, COUNT_MAX},
    {FIELD(low_water), INTEGER, 0, COUNT_MAX},
    {FIELD(on_full), ACTION, 0, MSG_ON_FULL_DROP_OLDEST},
    {FIELD(wait_ms), INTEGER, 0, MSG_DURATION_MAX_MS},
    {FIELD(fair), BOOLEAN, 0, 1},
    {FIELD(paused), BOOLEAN, 0, 1},
    {FIELD(max_claimed), INTEGER, 1, COUNT_MAX},
    {FIELD(rate_per_s), RATE, 0, 0},
    {FIELD(max_attempts), INTEGER, 1, INT32_MAX},
    {FIELD(backoff_ms), INTEGER, 0, MSG_DURATION_MAX_MS},
    {FIELD(backoff_max_ms), INTEGER, 0, MSG_DURATION_MAX_MS},
    {FIELD(keep_ms), INTEGER, 0, MSG_DURATION_MAX_MS},
    {FIELD(fair_groups), BOOLEAN, 0, 1},
};

static int64_t get_integer(const msg_topic_policy *policy, const struct column *c) {
  int64_t value;
  memcpy(&value, (const char *)policy + c->offset, sizeof value);
  return value;
}

/* Both setters return false and change nothing if the value is out of range. */
static bool set_integer(msg_topic_policy *policy, const struct column *c, int64_t value) {
  bool valid = value >= c->min && value <= c->max;
  if (valid)
    memcpy((char *)policy + c->offset, &value, sizeof value);
  return valid;
}

static bool set_rate(msg_topic_policy *policy, double rate) {
  bool valid = rate >= RATE_MIN && rate <= RATE_MAX;
  if (valid)
    policy->rate_per_s = rate;
  return valid;
}

/* Returns 0 for a value that is not a number. */
static double to_real(const msg_value *v) {
  if (v->type == MSG_TEXT) {
    char *end = NULL;
    double real = msg_real_parse(v->p, &end);
    return end == v->p + v->n ? real : 0;
  }
  if (v->type == MSG_INT)
    return (double)v->i;
  return v->type == MSG_REAL ? v->r : 0;
}

static int invalid(const char *topic, const char *column, const char *problem, msg_err *err) {
  return msg_err_set(err, MSG_INVALID, "policy '%s': %s %s", msg_show(topic).s, column, problem);
}

static int set_column(const char *topic, const struct column *c, msg_value v, msg_topic_policy *out,
                      msg_err *err) {
  if (v.type == MSG_TEXT && v.n == strlen("none") && strcmp(v.p, "none") == 0)
    return MSG_OK;
  switch (c->type) {
  case RATE:
    if (set_rate(out, to_real(&v)))
      return MSG_OK;
    return invalid(topic, c->name, "must be a number from 0.000001 to 1000000000, 'none' or NULL",
                   err);
  case ACTION:
    for (int64_t i = 0; v.type == MSG_TEXT && i <= MSG_ON_FULL_DROP_OLDEST; i++)
      if (v.n == strlen(ON_FULL[i]) && strcmp(v.p, ON_FULL[i]) == 0 && set_integer(out, c, i))
        return MSG_OK;
    return invalid(topic, c->name, "must be 'reject', 'wait' or 'drop_oldest'", err);
  case BOOLEAN: msg_coerce_bool(&v); break;
  case INTEGER: msg_coerce_int(c->name, &v); break;
  }
  if (v.type == MSG_INT && set_integer(out, c, v.i))
    return MSG_OK;
  const char *fault = msg_coerce_duration_fault(c->name, &v);
  if (fault)
    return msg_err_set(err, MSG_INVALID, "policy '%s': %s is '%s', %s", msg_show(topic).s, c->name,
                       msg_show(v.p).s, fault);
  return msg_err_set(err, MSG_INVALID,
                     "policy '%s': %s must be an integer from %lld to %lld, 'none' or NULL",
                     msg_show(topic).s, c->name, (long long)c->min, (long long)c->max);
}

int msg_topic_policy_from_row(const char *topic, const msg_value row[MSG_POLICY_COLUMNS],
                              msg_topic_policy *out, msg_err *err) {
  msg_topic_policy p = msg_topic_policy_none;
  for (int i = 0; i < MSG_POLICY_COLUMNS; i++) {
    if (msg_coerce_is_unset(&row[i]))
      continue;
    int rc = set_column(topic, &COLUMNS[i], row[i], &p, err);
    if (rc != MSG_OK)
      return rc;
    p.given |= 1U << i;
  }
  msg_topic_policy_set_paused(&p, p.paused);
  if (p.given & MSG_POLICY_KEEP && p.keep_ms == MSG_POLICY_UNSET)
    p.keep_ms = 0;
  if (p.given & MSG_POLICY_HIGH_WATER
          ? p.high_water < 0 && (p.low_water >= 0 || p.on_full != MSG_ON_FULL_REJECT || p.fair)
          : p.given & MSG_POLICY_FLOW)
    return invalid(topic, "high_water",
                   "is needed for low_water, on_full, wait_ms and fair: "
                   "set it in the same row, or set those to NULL",
                   err);
  if (p.high_water > 0 && p.low_water >= p.high_water)
    return invalid(topic, "low_water", "must be below high_water", err);
  if (p.backoff_max_ms >= 0 && p.backoff_max_ms < p.backoff_ms)
    return invalid(topic, "backoff_max_ms", "must not be below backoff_ms", err);
  *out = p;
  return MSG_OK;
}

int msg_topic_policy_column_named(const char *name, int *out, msg_err *err) {
  for (*out = 0; *out < MSG_POLICY_COLUMNS; ++*out)
    if (strcmp(name, COLUMNS[*out].name) == 0)
      return MSG_OK;
  return msg_err_set(err, MSG_INVALID,
                     "'%s' is not a policy: name a column of msg_policies, such as max_attempts",
                     msg_show(name).s);
}

msg_value msg_topic_policy_value(const msg_topic_policy *policy, int column) {
  const struct column *c = &COLUMNS[column];
  if (c->type == RATE)
    return (msg_value){.type = policy->rate_per_s > 0 ? MSG_REAL : MSG_NULL,
                       .r = policy->rate_per_s};
  if (c->type == ACTION)
    return msg_value_text(ON_FULL[policy->on_full]);
  int64_t value = get_integer(policy, c);
  return value == MSG_POLICY_UNSET ? (msg_value){0} : msg_value_int(value);
}

msg_value msg_topic_policy_column(const msg_topic_policy *policy, int column) {
  if (!((policy->given | MSG_POLICY_PAUSED) >> column & 1))
    return (msg_value){0};
  msg_value value = msg_topic_policy_value(policy, column);
  return value.type == MSG_NULL ? msg_value_text("none") : value;
}

void msg_topic_policy_copy(msg_topic_policy *to, const msg_topic_policy *from, unsigned columns) {
  for (const struct column *c = COLUMNS; columns; c++, columns >>= 1)
    if (columns & 1)
      memcpy((char *)to + c->offset, (const char *)from + c->offset, sizeof(int64_t));
}

bool msg_topic_policy_equal(const msg_topic_policy *a, const msg_topic_policy *b) {
  for (const struct column *c = COLUMNS; c < COLUMNS + MSG_POLICY_COLUMNS; c++)
    if (get_integer(a, c) != get_integer(b, c))
      return false;
  return a->given == b->given;
}

void msg_topic_policy_set_paused(msg_topic_policy *policy, bool paused) {
  policy->paused = paused;
  policy->given = (policy->given & ~(unsigned)MSG_POLICY_PAUSED) | (paused ? MSG_POLICY_PAUSED : 0);
}

static bool has_value(const msg_topic_policy *policy, const struct column *c) {
  return get_integer(policy, c) != get_integer(&msg_topic_policy_none, c);
}

void msg_topic_policy_append_dropped(msg_str *out, const msg_topic_policy *wider,
                                     const msg_topic_policy *policy) {
  for (int i = 0; i < MSG_POLICY_COLUMNS; i++)
    if (LIMITS >> i & 1 && has_value(wider, &COLUMNS[i]) && !has_value(policy, &COLUMNS[i]))
      msg_str_appendf(out, "%s%s", out->n ? ", " : "", COLUMNS[i].name);
}

char *msg_topic_policy_encode(const msg_topic_policy *policy) {
  msg_str body = MSG_STR_INIT;
  for (int i = 0; i < MSG_POLICY_COLUMNS; i++) {
    const struct column *c = &COLUMNS[i];
    if (!(policy->given >> i & 1))
      continue;
    if (c->type == RATE)
      msg_str_appendf(&body, "%s=%s ", c->name, msg_real_format(policy->rate_per_s).s);
    else
      msg_str_appendf(&body, "%s=%lld ", c->name, (long long)get_integer(policy, c));
  }
  msg_str_appendf(&body, "inherits=%d", !policy->is_legacy || (policy->given & LIMITS) != LIMITS);
  return msg_str_take(&body);
}

msg_topic_policy msg_topic_policy_decode(const char *body) {
  msg_topic_policy p = msg_topic_policy_none;
  /* Up to 0.8.0, a pause copied the limits of a wider row, and marked them with for_pause. */
  const bool has_copies = msg_fields_int(body, "for_pause", 0) == 1;
  for (int i = 0; i < MSG_POLICY_COLUMNS; i++) {
    const struct column *c = &COLUMNS[i];
    if (has_copies && !((MSG_POLICY_PAUSED | MSG_POLICY_KEEP) >> i & 1))
      continue;
    const int64_t value = msg_fields_int(body, c->name, INT64_MIN);
    if (value == MSG_POLICY_UNSET ||
        (c->type == RATE ? set_rate(&p, msg_fields_real(body, c->name, 0))
                         : set_integer(&p, c, value)))
      p.given |= 1U << i;
  }
  msg_topic_policy_set_paused(&p, p.paused);
  p.is_legacy = !msg_fields_int(body, "inherits", 0) && !has_copies && p.given != MSG_POLICY_KEEP;
  if (p.is_legacy)
    p.given |= LIMITS;
  return p;
}

size_t msg_topic_policy_specificity(const msg_pattern *pattern) {
  if (msg_pattern_kind_of(pattern) == MSG_PATTERN_EXACT)
    return SIZE_MAX;
  bool regex = msg_pattern_kind_of(pattern) == MSG_PATTERN_REGEX;
  const char *text = msg_pattern_text(pattern), *end = text + strlen(text) - regex;
  size_t literals = 0;
  for (const char *at = text + regex; at < end; at++) {
    if (*at == '[' || (regex && *at == '{')) {
      at += strcspn(at, *at == '[' ? "]" : "}");
    } else if (regex && *at == '\\') {
      at++;
      literals++;
    } else if (!strchr(regex ? "^$.*+?()|" : "*?", *at)) {
      literals++;
    }
  }
  /* Among equals, a pattern without '*' is narrower. */
  return 2 * literals + !strchr(text, '*');
}

static bool has_only_stars(const msg_pattern *pattern) {
  return msg_pattern_kind_of(pattern) != MSG_PATTERN_REGEX &&
         !strpbrk(msg_pattern_text(pattern), "?[");
}

/* "a?" matches the text "a*" but does not cover it, because only "*" stands for any wildcard. */
bool msg_topic_policy_covers(const msg_pattern *wide, const msg_pattern *narrow) {
  const char *text = msg_pattern_text(narrow);
  if (strcmp(msg_pattern_text(wide), "*") == 0 || strcmp(msg_pattern_text(wide), text) == 0)
    return true;
  bool comparable = msg_pattern_kind_of(narrow) == MSG_PATTERN_EXACT ||
                    (has_only_stars(wide) && has_only_stars(narrow));
  return comparable && msg_pattern_match(wide, text);
}
