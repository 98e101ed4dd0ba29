#include "ext/vtab/rowids.h"

#include <stdlib.h>

#include "base/err.h"
#include "base/mem.h"

int msg_rowids_add(msg_rowids *l, int64_t number, const msg_oid *id) {
  if (l->sorted)
    msg_rowids_clear(l);
  if (msg_grow(&l->at, &l->cap, l->n + 1, sizeof *l->at) != MSG_OK)
    return MSG_NOMEM;
  l->at[l->n++] = (struct msg_rowid){number, *id};
  return MSG_OK;
}

static int by_number(const void *pa, const void *pb) {
  const struct msg_rowid *a = pa, *b = pb;
  return (a->number > b->number) - (a->number < b->number);
}

const msg_oid *msg_rowids_find(msg_rowids *l, int64_t number) {
  if (l->n == 0)
    return NULL;
  if (!l->sorted)
    qsort(l->at, l->n, sizeof *l->at, by_number);
  l->sorted = true;
  const struct msg_rowid key = {.number = number};
  const struct msg_rowid *first = bsearch(&key, l->at, l->n, sizeof key, by_number);
  if (!first)
    return NULL;
  while (first > l->at && first[-1].number == number)
    first--;
  for (const struct msg_rowid *r = first; r < l->at + l->n && r->number == number; r++)
    if (msg_oid_cmp(&r->id, &first->id) != 0)
      return NULL;
  return &first->id;
}

void msg_rowids_clear(msg_rowids *l) {
  msg_free(l->at);
  *l = (msg_rowids){0};
}
