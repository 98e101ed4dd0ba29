/* texts.h - a growable list of texts, copied. Owner thread only. */
#ifndef MSG_BASE_TEXTS_H
#define MSG_BASE_TEXTS_H

#include <stddef.h>

typedef struct msg_texts {
  char **at;
  size_t n, cap;
} msg_texts;
int msg_texts_add(msg_texts *l, const char *text); /* MSG_OK or MSG_NOMEM */
/** The same, unless it is there. */
int msg_texts_note(msg_texts *l, const char *text);
/** The same; its copy, or NULL when memory is out. */
char *msg_texts_keep(msg_texts *l, const char *text);
bool msg_texts_have(const msg_texts *l, const char *text);
/** Compares two pointers to texts by strcmp, for qsort and bsearch. */
int msg_texts_order(const void *a, const void *b);
/** Sort the texts by strcmp, and drop the duplicates. */
void msg_texts_sort_unique(msg_texts *l);
/** Return the index of a text among n that are sorted by strcmp, or n if it is missing. */
size_t msg_texts_search(const char *const *sorted, size_t n, const char *text);
void msg_texts_clear(msg_texts *l);

#endif
