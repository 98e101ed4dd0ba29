/* pattern_cover.c - finds the names and prefixes by which an index can serve a pattern. Where the
 * syntax is unusual, the cover is wider than necessary. */
#include <stdio.h>
#include <string.h>

#include "model/topic.h"

#define REPETITIONS "*+?{"

typedef struct covering {
  msg_texts *cover;
  char stem[MSG_PATTERN_MAX + 2]; /* Every match of the current branch begins with this text. */
} covering;

static bool is_one_of(char c, const char *set) {
  return c != '\0' && strchr(set, c);
}

static int add_stem(covering *c, size_t length, bool is_name) {
  memcpy(c->stem + length, is_name ? "\0" : "*", 2);
  return msg_texts_add(c->cover, c->stem);
}

/* Returns the '|', ')' or NUL that ends the branch at `at`, or NULL if that is not certain. */
static const char *branch_end(const char *at) {
  for (int depth = 0; *at && (depth > 0 || !is_one_of(*at, "|)")); at++) {
    depth += (*at == '(') - (*at == ')');
    if (*at == '\\') {
      if (*++at == 'Q')
        return NULL;
    } else if (*at == '[') {
      at += 1 + (at[1] == '^');
      at += *at == ']'; /* A ']' that comes first is a member. */
      at += strcspn(at, "[]");
      if (*at != ']')
        return NULL;
    }
  }
  return at;
}

/* Tells whether the topic must end at `at`. `anchored` says that it must end with the branch. */
static bool ends_topic(const char *at, bool anchored) {
  return is_one_of(*at, "|)") ? anchored : *at == '$' && !is_one_of(at[1], REPETITIONS);
}

/* Covers a branch that follows `length` bytes of the stem. branch_end has accepted its syntax. */
static int cover_branch(covering *c, size_t length, const char *at, bool anchored) {
  for (;;) {
    bool is_escaped = *at == '\\' && is_one_of(at[1], "\\^$.|?*+()[]{}-/:#&~ ");
    if (!is_escaped && (!*at || is_one_of(*at, "\\^$.|()[" REPETITIONS)))
      break;
    at += is_escaped;
    size_t bytes = 1;
    while ((at[bytes] & 0xC0) == 0x80) /* A repetition applies to a whole UTF-8 character. */
      bytes++;
    if (is_one_of(at[bytes], REPETITIONS))
      return add_stem(c, length, false);
    memcpy(c->stem + length, at, bytes);
    length += bytes;
    at += bytes;
  }
  if (*at != '(' || (at[1] == '?' && at[2] != ':'))
    return add_stem(c, length, ends_topic(at, anchored));

  at += at[1] == '?' ? 2 : 0;
  const char *close = at;
  do
    close = branch_end(close + 1);
  while (*close == '|');
  if (is_one_of(close[1], REPETITIONS))
    return add_stem(c, length, false);
  for (; at < close; at = branch_end(at + 1))
    if (cover_branch(c, length, at + 1, ends_topic(close + 1, anchored)) != MSG_OK)
      return MSG_NOMEM;
  return MSG_OK;
}

int msg_pattern_cover(const msg_pattern *p, msg_texts *cover) {
  const char *text = msg_pattern_text(p);
  covering c = {.cover = cover};
  if (msg_pattern_kind_of(p) != MSG_PATTERN_REGEX) {
    memcpy(c.stem, text, msg_pattern_prefix(p));
    return add_stem(&c, msg_pattern_prefix(p), msg_pattern_kind_of(p) == MSG_PATTERN_EXACT);
  }
  char regex[MSG_PATTERN_MAX];
  snprintf(regex, sizeof regex, "%.*s", (int)strlen(text) - 2, text + 1);
  for (const char *at = regex, *end;; at = end + 1) {
    end = branch_end(at);
    if (*at != '^' || !end || *end == ')' || strstr(regex, "(?i)"))
      return add_stem(&c, 0, false);
    int rc = cover_branch(&c, 0, at + 1, false);
    if (rc != MSG_OK || !*end)
      return rc;
  }
}
