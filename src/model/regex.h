/* regex.h - regular expressions on PCRE2, with limits on the time and the memory of a search. */
#ifndef MSG_MODEL_REGEX_H
#define MSG_MODEL_REGEX_H

#include <stddef.h>

#include "base/err.h"

/* A compiled expression never changes, so threads can share it. */
typedef struct msg_regex msg_regex;

enum msg_regex_result {
  MSG_REGEX_NO_MATCH,
  MSG_REGEX_MATCH,
  MSG_REGEX_UNDECIDED /* The search exceeded a limit, or memory ran out. */
};

/** Compile `source`. The arguments and errors are those of msg_regex_translate. */
int msg_regex_new(const char *source, bool strict, msg_regex **out, msg_err *err);
void msg_regex_free(msg_regex *regex);

/** Search n bytes. No match includes a NUL or a byte that is not valid UTF-8. */
enum msg_regex_result msg_regex_search_value(const msg_regex *regex, const char *text, size_t n);
/** Search a topic. If backtracking takes long, an algorithm without backtracking decides. */
enum msg_regex_result msg_regex_search_topic(const msg_regex *regex, const char *topic);

#endif
