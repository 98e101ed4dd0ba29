#include "ext/vtab/row_numbers.h"

#include <string.h>

#include "base/mem.h"
#include "base/str.h"

struct msg_row_number {
  char *key;
  int64_t number;
};

int64_t msg_row_number(msg_row_numbers *numbers, const msg_value *first, const msg_value *second) {
  msg_str key = MSG_STR_INIT;
  const msg_value *parts[] = {first, second};
  for (int i = 0; i < 2; i++)
    msg_str_appendf(&key, "%lld %zu %s ", (long long)parts[i]->i, parts[i]->n,
                    parts[i]->p ? parts[i]->p : "");
  if (key.nomem ||
      msg_grow(&numbers->at, &numbers->cap, numbers->n + 1, sizeof *numbers->at) != MSG_OK) {
    msg_str_clear(&key);
    return 0;
  }
  size_t low = 0, high = numbers->n;
  while (low < high) {
    size_t middle = low + (high - low) / 2;
    if (strcmp(numbers->at[middle].key, key.s) < 0)
      low = middle + 1;
    else
      high = middle;
  }
  struct msg_row_number *row = &numbers->at[low];
  if (low == numbers->n || strcmp(row->key, key.s) != 0) {
    memmove(row + 1, row, (numbers->n - low) * sizeof *row);
    *row = (struct msg_row_number){msg_str_take(&key), (int64_t)++numbers->n};
  }
  msg_str_clear(&key);
  return row->number;
}

void msg_row_numbers_clear(msg_row_numbers *numbers) {
  for (size_t i = 0; i < numbers->n; i++)
    msg_free(numbers->at[i].key);
  msg_free(numbers->at);
  *numbers = (msg_row_numbers){0};
}
