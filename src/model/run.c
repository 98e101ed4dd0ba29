#include "model/run.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"

#define MARK_START "[truncated from "
#define MARK_END   " bytes]"
#define GAP        "\n[cut]\n"

/* The gap and a mark with 20 digits have this many bytes. */
enum { MARKS_MAX = sizeof(GAP MARK_START MARK_END) - 1 + 20 };

static const char *const OUTCOMES[] = {NULL, "done", "failed", "lost", "dead", "cancelled"};

const char *msg_run_member_name(int member) {
  static const char *const MEMBERS[] = {"id",      "topic",   "value",      "attempt",
                                        "node",    "sent_at", "started_at", "finished_at",
                                        "outcome", "result",  "error",      "detail"};
  return member >= 0 && member < MSG_RUN_KEY ? MEMBERS[member] : NULL;
}

const char *msg_outcome_name(enum msg_outcome outcome) {
  return (unsigned)outcome <= MSG_OUTCOME_CANCELLED ? OUTCOMES[outcome] : NULL;
}

enum msg_outcome msg_outcome_parse(const char *name) {
  for (int i = MSG_OUTCOME_DONE; name && i <= MSG_OUTCOME_CANCELLED; i++)
    if (strcmp(name, OUTCOMES[i]) == 0)
      return (enum msg_outcome)i;
  return MSG_OUTCOME_NONE;
}

static bool has_bytes(const msg_value *v) {
  return v->type == MSG_TEXT || v->type == MSG_BLOB;
}

/* Removes `suffix` from the first *n bytes of `text`, if they end with it. */
static bool strip_suffix(const char *text, size_t *n, const char *suffix) {
  size_t length = strlen(suffix);
  if (*n < length || memcmp(text + *n - length, suffix, length) != 0)
    return false;
  *n -= length;
  return true;
}

/* Returns the length of the mark with which a value ends, or 0. */
static size_t mark_length(const msg_value *v) {
  size_t n = v->n;
  if (!has_bytes(v) || !strip_suffix(v->p, &n, MARK_END))
    return 0;
  while (n > 0 && v->p[n - 1] >= '0' && v->p[n - 1] <= '9')
    n--;
  return strip_suffix(v->p, &n, MARK_START) ? v->n - n : 0;
}

bool msg_run_is_truncated(const msg_value *v) {
  return mark_length(v) > 0;
}

static bool is_inside_character(const msg_value *v, size_t at) {
  return v->type == MSG_TEXT && ((unsigned char)v->p[at] & 0xC0U) == 0x80;
}

/* Keeps the start of *v and, after a gap, the `tail` bytes before the offset `end`. */
static int cut(msg_value *v, size_t max, size_t tail, size_t end, msg_err *err) {
  for (int i = 0; i < 3 && tail > 0 && is_inside_character(v, end - tail); i++)
    tail--;
  char mark[64];
  size_t mark_n = (size_t)snprintf(mark, sizeof mark, MARK_START "%zu" MARK_END, v->n);
  size_t gap = tail > 0 ? strlen(GAP) : 0;
  size_t head = max - gap - tail - mark_n;
  for (int i = 0; i < 3 && is_inside_character(v, head); i++)
    head--;
  msg_value kept = {.type = v->type, .owned = true, .n = head + gap + tail + mark_n};
  kept.p = msg_alloc(kept.n + 1);
  if (!kept.p)
    return msg_err_nomem(err);
  memcpy(kept.p, v->p, head);
  memcpy(kept.p + head, GAP, gap);
  memcpy(kept.p + head + gap, v->p + end - tail, tail);
  memcpy(kept.p + kept.n - mark_n, mark, mark_n + 1);
  msg_value_clear(v);
  *v = kept;
  return MSG_OK;
}

int msg_run_truncate(msg_value *v, size_t max, msg_err *err) {
  return has_bytes(v) && v->n > max ? cut(v, max, 0, 0, err) : MSG_OK;
}

int msg_run_truncate_middle(msg_value *v, size_t max, msg_err *err) {
  if (!has_bytes(v) || v->n <= max)
    return MSG_OK;
  size_t end = v->n - mark_length(v); /* A store may cut again what the engine has cut. */
  size_t tail = (max - MARKS_MAX) / 2;
  return cut(v, max, tail < end ? tail : 0, end, err);
}

char *msg_run_expiry_reason(const char *last_error, const char *cause) {
  msg_str reason = MSG_STR_INIT;
  msg_str_append(&reason, MSG_RUN_EXPIRED_WITH);
  msg_str_append(&reason, last_error ? last_error : cause);
  return msg_str_take(&reason);
}
