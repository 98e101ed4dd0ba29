/* settled_items.h - lists the items of several settlements, so that one query can find them all. */
#ifndef MSG_STORE_SETTLED_ITEMS_H
#define MSG_STORE_SETTLED_ITEMS_H

#include "base/mem.h"
#include "store/types.h"

/** Returns *n shallow copies in order, or NULL when memory is out. The caller frees the array. */
static inline msg_settle_item *msg_settled_items(const struct msg_unit_settle *settles,
                                                 size_t count, size_t *n) {
  *n = 0;
  for (size_t i = 0; i < count; i++)
    *n += settles[i].n;
  msg_settle_item *items = msg_alloc(*n * sizeof *items), *next = items;
  for (size_t i = 0; items && i < count; i++)
    for (size_t k = 0; k < settles[i].n; k++)
      *next++ = settles[i].items[k];
  return items;
}

#endif
