#include "base/texts.h"

#include <stdlib.h>
#include <string.h>

#include "base/err.h"
#include "base/mem.h"
#include "base/sort.h"

int msg_texts_add(msg_texts *l, const char *text) {
  char *copy = msg_strdup(text);
  if (!copy || msg_grow(&l->at, &l->cap, l->n + 1, sizeof *l->at) != MSG_OK) {
    msg_free(copy);
    return MSG_NOMEM;
  }
  l->at[l->n++] = copy;
  return MSG_OK;
}

static char *find(const msg_texts *l, const char *text) {
  for (size_t i = 0; i < l->n; i++)
    if (strcmp(l->at[i], text) == 0)
      return l->at[i];
  return NULL;
}

bool msg_texts_have(const msg_texts *l, const char *text) {
  return find(l, text) != NULL;
}

char *msg_texts_keep(msg_texts *l, const char *text) {
  char *there = find(l, text);
  if (there)
    return there;
  return msg_texts_add(l, text) == MSG_OK ? l->at[l->n - 1] : NULL;
}

int msg_texts_note(msg_texts *l, const char *text) {
  return msg_texts_keep(l, text) ? MSG_OK : MSG_NOMEM;
}

int msg_texts_order(const void *a, const void *b) {
  return strcmp(*(const char *const *)a, *(const char *const *)b);
}

size_t msg_texts_search(const char *const *sorted, size_t n, const char *text) {
  const char *const *found =
      n > 0 ? bsearch(&text, sorted, n, sizeof *sorted, msg_texts_order) : NULL;
  return found ? (size_t)(found - sorted) : n;
}

void msg_texts_sort_unique(msg_texts *l) {
  msg_sort(l->at, l->n, sizeof *l->at, msg_texts_order);
  size_t kept = 0;
  for (size_t i = 0; i < l->n; i++) {
    if (kept > 0 && strcmp(l->at[kept - 1], l->at[i]) == 0)
      msg_free(l->at[i]);
    else
      l->at[kept++] = l->at[i];
  }
  l->n = kept;
}

void msg_texts_clear(msg_texts *l) {
  for (size_t i = 0; i < l->n; i++)
    msg_free(l->at[i]);
  msg_free(l->at);
  *l = (msg_texts){0};
}
