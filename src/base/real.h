/* real.h - converts doubles to text and back exactly, whatever locale the host has set. */
#ifndef MSG_BASE_REAL_H
#define MSG_BASE_REAL_H

typedef struct msg_real_text {
  char s[32];
} msg_real_text;

/** Return a JSON number of at most 17 digits that parses to the same double. It always has a
 *  fraction or an exponent. Infinity is 9e999, as in SQLite, and NaN is null. */
msg_real_text msg_real_format(double value);

/** Parse a number as strtod does in the "C" locale. `end` may be NULL. */
double msg_real_parse(const char *text, char **end);

#endif
