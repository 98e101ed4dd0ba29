/* term.h - a comparison of one field of a message with constants, by the rules of SQL. */
#ifndef MSG_MODEL_TERM_H
#define MSG_MODEL_TERM_H

#include "model/message_field.h"

/* The stores can compare these fields with text, and these with integers. */
#define MSG_TERM_TEXTS                                                                             \
  (MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(SENDER) | MSG_FIELD_BIT(OWNER) | MSG_FIELD_BIT(KEY) |      \
   MSG_FIELD_BIT(GROUP) | MSG_FIELD_BIT(REASON))
#define MSG_TERM_INTEGERS                                                                          \
  (MSG_FIELD_BIT(EXCLUSIVE) | MSG_FIELD_BIT(PRIORITY) | MSG_FIELD_BIT(ATTEMPTS) | MSG_TERM_TIMES)
/* These fields are times in milliseconds since 1970. */
#define MSG_TERM_TIMES                                                                             \
  (MSG_FIELD_BIT(TIMESTAMP) | MSG_FIELD_BIT(DELIVER_AT) | MSG_FIELD_BIT(DELETE_AT) |               \
   MSG_FIELD_BIT(SINCE) | MSG_FIELD_BIT(UNTIL))
/* These fields are NULL unless the message is claimed. */
#define MSG_TERM_OF_CLAIM (MSG_FIELD_BIT(OWNER) | MSG_FIELD_BIT(SINCE) | MSG_FIELD_BIT(UNTIL))

enum msg_term_op {
  MSG_TERM_IN,
  MSG_TERM_NE,
  MSG_TERM_LT,
  MSG_TERM_LE,
  MSG_TERM_GT,
  MSG_TERM_GE,
  MSG_TERM_IS_NULL,
  MSG_TERM_NOT_NULL
};

/* IN has at least one value, the tests for NULL have none, and the other operators have one. */
typedef struct msg_term {
  enum msg_field field;
  enum msg_term_op op;
  msg_value *values; /* They have the type of the field. A text contains no NUL. */
  size_t n, cap;
} msg_term;

/** Appends a copy of a value. Errors: MSG_NOMEM. */
int msg_term_add(msg_term *t, msg_value v);
void msg_term_sort(msg_term *t);
void msg_term_clear(msg_term *t);
/** Tells whether a sorted term is true for this value of its field. */
bool msg_term_admits(const msg_term *t, msg_value v);

#endif
