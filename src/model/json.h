/* json.h - reads standard JSON in place, and tells whether one value contains another.
 *
 * SQLite's functions cannot do that for us: they round numbers, and what they accept depends on the
 * host's version. All functions after the first take a position in a text that it has accepted. */
#ifndef MSG_MODEL_JSON_H
#define MSG_MODEL_JSON_H

#include <stddef.h>
#include <stdint.h>

enum {
  MSG_JSON_DEPTH_MAX = 1000,
  MSG_JSON_END = -1,           /* A string or a number has no more characters. */
  MSG_JSON_NOT_UTF8 = 0x110000 /* This is added to a byte that is not part of a character. */
};

/** Returns where the value of a terminated text begins, or NULL if its `n` bytes are not JSON. */
const char *msg_json_parse(const char *text, size_t n);

/* A member of an object, or an element of an array. */
typedef struct msg_json_item {
  const char *key; /* This is NULL for an element. */
  const char *value;
} msg_json_item;

/** Moves to the next item of an object or array, or returns false. The item must start zeroed. */
bool msg_json_next(const char *container, msg_json_item *item);
/** Returns the value of the object's last member with this key, or NULL. */
const char *msg_json_member(const char *object, const char *key);
/** Reads the next code point of a string. *at starts behind the opening quote. */
int32_t msg_json_char(const char **at);

/* A number has these digits between its leading and trailing zeros, perhaps with a decimal point
 * among them. */
typedef struct msg_json_number {
  const char *digits, *end;
  int64_t exponent; /* The number is 0.digits times ten to this power. */
  bool is_negative;
} msg_json_number;

msg_json_number msg_json_read_number(const char *at);

/** Applies the rule of PostgreSQL's @> to an object, or to what is nested in one. */
bool msg_json_contains(const char *whole, const char *part);

#endif
