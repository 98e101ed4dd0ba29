#include "ext/vtab/rowids.h"

#include <string.h>

#include "base/err.h"
#include "base/mem.h"

int64_t msg_rowid_of(const msg_message *m) {
  const uint8_t *b = m->id.b;
  int64_t seconds = (int64_t)b[0] << 24 | b[1] << 16 | b[2] << 8 | b[3];
  int64_t counter = b[9] << 16 | b[10] << 8 | b[11];
  if (m->seq != 0 && m->seq != (seconds << 24 | counter))
    return m->seq;
  /* This seq only repeats parts of the id. The remaining bytes choose an offset for the counter. */
  msg_oid process = {{0}};
  memcpy(process.b + 4, b + 4, 5);
  int64_t offset = (int64_t)(msg_oid_hash(&process) % ((1U << 31) - (1U << 24)));
  int64_t rowid = seconds << 31 | (offset + counter);
  /* A DELETE goes by rowid. It must remove a waiting job before the members, or that would run. */
  return m->wait_for ? -rowid : rowid;
}

/* The slot that holds `number`, or the empty one where it belongs. */
static struct msg_rowid *find_slot(const msg_rowids *l, int64_t number) {
  size_t i = (size_t)((uint64_t)number * UINT64_C(0x9E3779B97F4A7C15) >> 32) & (l->cap - 1);
  while (l->at[i].used && l->at[i].number != number)
    i = (i + 1) & (l->cap - 1);
  return &l->at[i];
}

static int grow(msg_rowids *l) {
  msg_rowids next = {.n = l->n, .cap = l->cap ? 2 * l->cap : 16};
  next.at = msg_zalloc(next.cap * sizeof *next.at);
  if (!next.at)
    return MSG_NOMEM;
  for (size_t i = 0; i < l->cap; i++)
    if (l->at[i].used)
      *find_slot(&next, l->at[i].number) = l->at[i];
  msg_free(l->at);
  *l = next;
  return MSG_OK;
}

int msg_rowids_assign(msg_rowids *l, const msg_message *m, int64_t *out) {
  if (4 * l->n >= 3 * l->cap && grow(l) != MSG_OK)
    return MSG_NOMEM;
  int64_t number = msg_rowid_of(m);
  struct msg_rowid *slot = find_slot(l, number);
  for (int64_t attempt = 1; slot->used && msg_oid_cmp(&slot->id, &m->id) != 0; attempt++) {
    number = -(int64_t)(msg_oid_hash(&m->id) >> 2) - attempt;
    slot = find_slot(l, number);
  }
  l->n += !slot->used;
  *slot = (struct msg_rowid){number, m->id, msg_expect_of(m), true};
  *out = number;
  return MSG_OK;
}

const struct msg_rowid *msg_rowids_find(const msg_rowids *l, int64_t number) {
  const struct msg_rowid *slot = l->n ? find_slot(l, number) : NULL;
  return slot && slot->used ? slot : NULL;
}

void msg_rowids_clear(msg_rowids *l) {
  msg_free(l->at);
  *l = (msg_rowids){0};
}
