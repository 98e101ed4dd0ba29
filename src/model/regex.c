#include "model/regex.h"

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>
#include <stdint.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "model/regex_syntax.h"

/* The limits of one search. A step is a callout, or a scan over BYTES_PER_STEP bytes. */
enum {
  BYTES_PER_STEP = 32,
  VALUE_STEPS = 10 * 1000 * 1000,
  VALUE_STEPS_PER_BYTE = 32,
  TOPIC_BACKTRACKING_STEPS = 10 * 1000,
  TOPIC_DFA_STEPS = 1000 * 1000,
  DFA_WORKSPACE_INTS = 12 * 1000, /* PCRE2 needs six for each path that it follows at once. */
  DEPTH_LIMIT = 500 * 1000,
  HEAP_LIMIT_KIB = 64 * 1024
};

struct msg_regex {
  pcre2_code *code;
  uint64_t callout_steps; /* No callout sees the scan of an x{n} that fails, so each pays for it. */
};

typedef struct search {
  const msg_regex *regex;
  int *dfa_workspace; /* NULL selects the backtracking algorithm. */
  uint64_t steps, max_steps;
  size_t position; /* The previous callout was at this offset. */
} search;

static int compile(const msg_regex_translation *translation, msg_regex *regex, msg_err *err) {
  /* In POSIX, '.' matches a newline, and '$' does not match before one. */
  const uint32_t options = PCRE2_UTF | PCRE2_DOTALL | PCRE2_DOLLAR_ENDONLY | PCRE2_NO_AUTO_CAPTURE |
                           PCRE2_ALLOW_EMPTY_CLASS;
  int error;
  PCRE2_SIZE offset;
  regex->callout_steps = 1 + translation->most_copies / BYTES_PER_STEP;
  regex->code = pcre2_compile((PCRE2_SPTR)translation->pcre.s, translation->pcre.n, options, &error,
                              &offset, NULL);
  if (regex->code)
    return MSG_OK;
  if (error == PCRE2_ERROR_HEAP_FAILED)
    return msg_err_nomem(err);
  PCRE2_UCHAR reason[128] = "";
  pcre2_get_error_message(error, reason, sizeof reason);
  return msg_err_set(err, MSG_INVALID, "%s", (const char *)reason);
}

int msg_regex_new(const char *source, bool strict, msg_regex **out, msg_err *err) {
  msg_regex *regex = msg_zalloc(sizeof *regex);
  if (!regex)
    return msg_err_nomem(err);
  msg_regex_translation translation;
  int rc = msg_regex_translate(source, strict, &translation, err);
  if (rc == MSG_OK)
    rc = compile(&translation, regex, err);
  msg_str_clear(&translation.pcre);
  if (rc != MSG_OK) {
    msg_free(regex);
    return rc;
  }
  *out = regex;
  return MSG_OK;
}

void msg_regex_free(msg_regex *regex) {
  if (regex)
    pcre2_code_free(regex->code);
  msg_free(regex);
}

/* The match limit of PCRE2 starts again at each offset of the text and ignores scans, so it allows
 * quadratic time. This callout applies the limit to the whole search. */
static int count_steps(pcre2_callout_block *callout, void *arg) {
  search *s = arg;
  s->steps += s->regex->callout_steps;
  if (callout->current_position > s->position)
    s->steps += (callout->current_position - s->position) / BYTES_PER_STEP;
  s->position = callout->current_position;
  return s->steps > s->max_steps ? PCRE2_ERROR_MATCHLIMIT : 0;
}

/* Returns the number of bytes before the first NUL or malformed sequence. */
static size_t valid_length(const char *text, size_t n) {
  size_t at = 0;
  for (size_t length = 1; at < n && length > 0; at += length) {
    uint8_t first = (uint8_t)text[at];
    length = first > 0 && first < 0x80 ? 1 : msg_utf8_sequence(text + at, n - at);
  }
  return at;
}

/* Searches each valid part of the text by itself. PCRE2_MATCH_INVALID_UTF would do the same, but
 * neither at a NUL nor for pcre2_dfa_match. */
static enum msg_regex_result search_text(search *s, const char *text, size_t n) {
  int rc = PCRE2_ERROR_NOMEMORY;
  pcre2_match_data *data = pcre2_match_data_create(1, NULL);
  pcre2_match_context *context = pcre2_match_context_create(NULL);
  if (!data || !context)
    goto done;
  pcre2_set_callout(context, count_steps, s);
  pcre2_set_match_limit(context, s->max_steps < UINT32_MAX ? (uint32_t)s->max_steps : UINT32_MAX);
  pcre2_set_depth_limit(context, DEPTH_LIMIT);
  pcre2_set_heap_limit(context, HEAP_LIMIT_KIB);

  rc = PCRE2_ERROR_NOMATCH;
  for (size_t start = 0, length; rc == PCRE2_ERROR_NOMATCH && start <= n; start += length + 1) {
    PCRE2_SPTR part = (PCRE2_SPTR)text + start;
    length = valid_length(text + start, n - start);
    uint32_t options = PCRE2_NO_UTF_CHECK | (start > 0 ? PCRE2_NOTBOL : 0) |
                       (start + length < n ? PCRE2_NOTEOL : 0);
    if (s->dfa_workspace)
      rc = pcre2_dfa_match(s->regex->code, part, length, 0, options | PCRE2_DFA_SHORTEST, data,
                           context, s->dfa_workspace, DFA_WORKSPACE_INTS);
    else
      rc = pcre2_match(s->regex->code, part, length, 0, options, data, context);
  }
done:
  pcre2_match_context_free(context);
  pcre2_match_data_free(data);
  if (rc >= 0)
    return MSG_REGEX_MATCH;
  return rc == PCRE2_ERROR_NOMATCH ? MSG_REGEX_NO_MATCH : MSG_REGEX_UNDECIDED;
}

enum msg_regex_result msg_regex_search_value(const msg_regex *regex, const char *text, size_t n) {
  search s = {.regex = regex, .max_steps = VALUE_STEPS + (uint64_t)n * VALUE_STEPS_PER_BYTE};
  return search_text(&s, text, n);
}

enum msg_regex_result msg_regex_search_topic(const msg_regex *regex, const char *topic) {
  search s = {.regex = regex, .max_steps = TOPIC_BACKTRACKING_STEPS};
  enum msg_regex_result result = search_text(&s, topic, strlen(topic));
  if (result != MSG_REGEX_UNDECIDED)
    return result;
  s = (search){.regex = regex,
               .dfa_workspace = msg_alloc(DFA_WORKSPACE_INTS * sizeof(int)),
               .max_steps = TOPIC_DFA_STEPS};
  if (s.dfa_workspace)
    result = search_text(&s, topic, strlen(topic));
  msg_free(s.dfa_workspace);
  return result;
}
