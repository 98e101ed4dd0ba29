#include "model/run.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"

#define MARK_START "[truncated from "
#define MARK_END   " bytes]"

static const char *const OUTCOMES[] = {NULL, "done", "failed", "lost", "dead", "cancelled"};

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

int msg_run_truncate(msg_value *v, size_t max, msg_err *err) {
  if (!has_bytes(v) || v->n <= max)
    return MSG_OK;
  char mark[64];
  size_t mark_n = (size_t)snprintf(mark, sizeof mark, MARK_START "%zu" MARK_END, v->n);
  size_t kept = max - mark_n;
  /* A text is not cut inside a UTF-8 character. */
  for (int i = 0; v->type == MSG_TEXT && i < 3 && ((unsigned char)v->p[kept] & 0xC0U) == 0x80; i++)
    kept--;
  msg_value cut = {.type = v->type, .owned = true, .n = kept + mark_n};
  cut.p = msg_alloc(cut.n + 1);
  if (!cut.p)
    return msg_err_nomem(err);
  memcpy(cut.p, v->p, kept);
  memcpy(cut.p + kept, mark, mark_n + 1);
  msg_value_clear(v);
  *v = cut;
  return MSG_OK;
}

/* Removes `suffix` from the first *n bytes of `text`, if they end with it. */
static bool strip_suffix(const char *text, size_t *n, const char *suffix) {
  size_t length = strlen(suffix);
  if (*n < length || memcmp(text + *n - length, suffix, length) != 0)
    return false;
  *n -= length;
  return true;
}

bool msg_run_is_truncated(const msg_value *v) {
  size_t n = v->n;
  if (!has_bytes(v) || !strip_suffix(v->p, &n, MARK_END))
    return false;
  while (n > 0 && v->p[n - 1] >= '0' && v->p[n - 1] <= '9')
    n--;
  return strip_suffix(v->p, &n, MARK_START);
}
