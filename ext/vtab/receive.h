/* receive.h - the table forms that receive: what differs between them. */
#ifndef MSG_EXT_RECEIVE_H
#define MSG_EXT_RECEIVE_H

#include "ext/vtab/tables.h"

enum { MSG_RECEIVE_ARGS_MAX = 10 };

/* These are positions among the hidden columns of msg_claim. `was_lost` is a result, which stands
 * between the arguments because the position of an argument is fixed. */
enum { MSG_RECEIVE_RENEW = 7, MSG_RECEIVE_WAS_LOST, MSG_RECEIVE_RELEASE_ON_HANG };

typedef struct msg_receive_form msg_receive_form;

typedef struct msg_receive_table {
  msg_table table;
  const msg_receive_form *form;
  bool in_temp;
} msg_receive_table;

/* The rows for one set of arguments. */
typedef struct msg_receive_run {
  struct msg_receive_run *next;
  sqlite3_value *args[MSG_RECEIVE_ARGS_MAX]; /* owned; NULL: not given, or SQL NULL */
  int64_t limit;                             /* -1: none */
  bool brief; /* the statement reads none of what a brief claim leaves out (store/types.h) */
  msg_list rows;
  bool is_local;         /* The rows come from the local store. */
  msg_selector selector; /* of a claim; valid only during `start` */
  uint64_t conditions;   /* the hash of the conditions of the latest `start` */
  bool started;          /* A further `start` of a claim adds rows, up to its count. */
  int64_t node_serial;   /* This node has leased the rows of a claim. */
  bool *is_read;         /* It is owned, and tells for each row of a claim whether it was read. */
  size_t read_count, read_cap; /* It has this many elements, and room for this many. */
  size_t left;                 /* rows that an await may still look for, one by one */
} msg_receive_run;

struct msg_receive_form {
  const char *name;
  const char *args[MSG_RECEIVE_ARGS_MAX]; /* hidden columns */
  int arg_count;
  bool claims; /* its rows show token, attempts, until */
  /** The rows for the arguments, into r->rows. MSG_TIMEOUT: none. */
  int (*start)(msg_receive_table *t, msg_receive_run *r, msg_err *err);
  /** One row more, or MSG_TIMEOUT. NULL: never. */
  int (*more)(msg_receive_table *t, msg_receive_run *r, msg_err *err);
};

extern const msg_receive_form msg_receive_await, msg_receive_claim, msg_receive_request,
    msg_receive_answers;

#endif
