#include "model/term.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"

int msg_term_add(msg_term *t, msg_value v) {
  if (msg_grow(&t->values, &t->cap, t->n + 1, sizeof *t->values) != MSG_OK ||
      msg_value_copy(&t->values[t->n], &v) != MSG_OK)
    return MSG_NOMEM;
  t->n++;
  return MSG_OK;
}

static int compare(const void *left, const void *right) {
  const msg_value *a = left, *b = right;
  return a->type == MSG_TEXT ? strcmp(a->p, b->p) : (a->i > b->i) - (a->i < b->i);
}

void msg_term_sort(msg_term *t) {
  if (t->n > 1)
    qsort(t->values, t->n, sizeof *t->values, compare);
}

void msg_term_clear(msg_term *t) {
  for (size_t i = 0; i < t->n; i++)
    msg_value_clear(&t->values[i]);
  msg_free(t->values);
  *t = (msg_term){0};
}

bool msg_term_admits(const msg_term *t, msg_value v) {
  if (v.type == MSG_NULL)
    return t->op == MSG_TERM_IS_NULL;
  switch (t->op) {
  case MSG_TERM_IN: return bsearch(&v, t->values, t->n, sizeof v, compare) != NULL;
  case MSG_TERM_NE: return compare(&v, t->values) != 0;
  case MSG_TERM_LT: return compare(&v, t->values) < 0;
  case MSG_TERM_LE: return compare(&v, t->values) <= 0;
  case MSG_TERM_GT: return compare(&v, t->values) > 0;
  case MSG_TERM_GE: return compare(&v, t->values) >= 0;
  default: return t->op == MSG_TERM_NOT_NULL;
  }
}
