/* regex_syntax.h - translates our regular expressions into the syntax of PCRE2. They are POSIX
 * extended regular expressions as glibc reads them in the locale C.UTF-8, with some additions from
 * Perl. docs/reference/limits.md describes them. */
#ifndef MSG_MODEL_REGEX_SYNTAX_H
#define MSG_MODEL_REGEX_SYNTAX_H

#include "base/err.h"
#include "base/str.h"

typedef struct msg_regex_translation {
  msg_str pcre;              /* It has callouts, which let the caller count the work of a search. */
  unsigned long most_copies; /* This is the largest n of any {n} or {n,m}. */
} msg_regex_translation;

/** Translate `source`, which must be valid UTF-8. An escaped letter that has no meaning is refused
 *  if `strict`, and otherwise stands for itself. PCRE2 finds the remaining syntax errors.
 *  Owns:   the caller clears out->pcre, also after a failure.
 *  Errors: MSG_INVALID, with only the reason as its text; MSG_NOMEM. */
int msg_regex_translate(const char *source, bool strict, msg_regex_translation *out, msg_err *err);

#endif
