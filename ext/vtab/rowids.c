#include "ext/vtab/rowids.h"

#include <string.h>

#include "base/err.h"
#include "base/mem.h"

int64_t msg_rowid_of(const msg_message *m, bool is_local) {
  if (is_local)
    return m->seq;
  const uint8_t *b = m->id.b;
  int64_t seconds = msg_oid_seconds(&m->id);
  int64_t counter = b[9] << 16 | b[10] << 8 | b[11];
  /* Here seq only repeats parts of the id. The remaining bytes choose an offset for the counter. */
  msg_oid process = {{0}};
  memcpy(process.b + 4, b + 4, 5);
  int64_t offset = (int64_t)(msg_oid_hash(&process) % ((1U << 31) - (1U << 24)));
  return seconds << 31 | (offset + counter);
}

/* The slot that holds `number`, or the empty one where it belongs. */
static msg_rowid *find_slot(const msg_rowids *l, int64_t number) {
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

msg_rowid *msg_rowids_assign(msg_rowids *l, const msg_message *m, bool is_local) {
  if (4 * l->n >= 3 * l->cap && grow(l) != MSG_OK)
    return NULL;
  int64_t number = msg_rowid_of(m, is_local);
  msg_rowid *slot = find_slot(l, number);
  for (uint64_t attempt = 1; slot->used && msg_oid_cmp(&slot->id, &m->id) != 0; attempt++) {
    number =
        -(msg_oid_seconds(&m->id) << 31 | (int64_t)((msg_oid_hash(&m->id) + attempt) & INT32_MAX));
    slot = find_slot(l, number);
  }
  if (!slot->used) {
    l->n++;
    *slot = (msg_rowid){.number = number, .id = m->id, .used = true};
  }
  return slot;
}

msg_rowid *msg_rowids_find(const msg_rowids *l, int64_t number) {
  msg_rowid *slot = l->n ? find_slot(l, number) : NULL;
  return slot && slot->used ? slot : NULL;
}

enum { LIST_MAX = 10000 }; /* A filter searches its ids one by one, so more would be slow. */

/* Returns the values of seq that the message with this rowid can have. */
static msg_range seq_range(int64_t number, bool is_local) {
  if (is_local)
    return (msg_range){number, number};
  const int64_t seconds = (int64_t)((number < 0 ? -(uint64_t)number : (uint64_t)number) >> 31);
  return (msg_range){seconds << 24, ((seconds + 1) << 24) - 1};
}

int msg_rowids_narrow(const msg_rowids *l, const msg_term *wanted, bool is_local, msg_filter *f) {
  if (wanted->n == 0 || f->id_count > 0)
    return MSG_OK;
  msg_range all = {INT64_MAX, INT64_MIN};
  bool knows_all = wanted->n <= LIST_MAX;
  for (size_t i = 0; i < wanted->n; i++) {
    const msg_rowid *row = msg_rowids_find(l, wanted->values[i].i);
    const msg_range one = seq_range(wanted->values[i].i, is_local);
    all = (msg_range){one.lo < all.lo ? one.lo : all.lo, one.hi > all.hi ? one.hi : all.hi};
    knows_all = knows_all && row;
    if (knows_all && msg_filter_add_id(f, &row->id) != MSG_OK)
      return MSG_NOMEM;
  }
  if (!knows_all) {
    f->id_count = 0;
    msg_range_cut(&f->seq, all.lo, all.hi);
    f->none = f->none || f->seq.lo > f->seq.hi;
  }
  return MSG_OK;
}

int msg_rowid_keep(msg_rowid *row, const msg_message *m) {
  msg_message_free(row->scanned);
  row->scanned = msg_message_new_without_value(m);
  return row->scanned ? MSG_OK : MSG_NOMEM;
}

void msg_rowids_clear(msg_rowids *l) {
  for (size_t i = 0; i < l->cap; i++) {
    msg_free(l->at[i].columns);
    msg_message_free(l->at[i].scanned);
  }
  msg_free(l->at);
  *l = (msg_rowids){0};
}
