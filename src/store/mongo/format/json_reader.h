/* json_reader.h - the JSON parser of document_json.c, for template.c and document_types.c. */
#ifndef MSG_MONGO_JSON_READER_H
#define MSG_MONGO_JSON_READER_H

#include "base/str.h"
#include "store/mongo/format/driver.h"

/* The object or array that is being filled. An item is a member or an element. */
typedef struct msg_json_container {
  bson_t *doc;
  bool is_array;
  uint32_t n; /* This is the index of an array's next element. */
  int depth;
} msg_json_container;

/* A key or a string, which is not terminated. It points into the input unless it has escapes. */
typedef struct msg_json_string {
  const char *s;
  int n;
  char digits[16];   /* These hold the key of an array's element. */
  msg_str unescaped; /* The caller clears this. */
} msg_json_string;

typedef struct msg_json_reader {
  const char *at;
  /* This reads one item. */
  void (*read_item)(struct msg_json_reader *r, msg_json_container *to);
  bool failed, nomem;
  const char *problem; /* This says why well-formed JSON was refused, or is NULL. */
} msg_json_reader;

/** Skips white space, and returns the next character. */
static inline char msg_mongo_json_peek(msg_json_reader *r) {
  while (*r->at == ' ' || *r->at == '\t' || *r->at == '\n' || *r->at == '\r')
    r->at++;
  return *r->at;
}

/** If `c` is that character, this skips it too and returns true. */
static inline bool msg_mongo_json_take(msg_json_reader *r, char c) {
  const bool is_next = msg_mongo_json_peek(r) == c;
  r->at += is_next;
  return is_next;
}

/** Ends the reading of well-formed JSON. `problem` is a static text that follows "has". */
static inline void msg_mongo_json_refuse(msg_json_reader *r, const char *problem) {
  if (!r->failed)
    r->problem = problem;
  r->failed = true;
}

bool msg_mongo_json_take_word(msg_json_reader *r, const char *word);
/** Reads an object or an array, whichever `to` is, and adds its items to `to`. */
void msg_mongo_json_read_items(msg_json_reader *r, msg_json_container *to);
/** Reads a member's key and colon, or numbers an element. *key must be zeroed. */
void msg_mongo_json_read_key(msg_json_reader *r, msg_json_container *to, msg_json_string *key);
void msg_mongo_json_read_value(msg_json_reader *r, msg_json_container *to,
                               const msg_json_string *key);

#endif
