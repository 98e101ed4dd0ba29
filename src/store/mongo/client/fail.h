/* fail.h - classifies the driver's errors and maps them to ours. */
#ifndef MSG_MONGO_CLIENT_FAIL_H
#define MSG_MONGO_CLIENT_FAIL_H

#include "store/mongo/client/pool.h"

/* These are codes of the server. */
enum {
  MSG_MONGO_BAD_VALUE = 2,
  MSG_MONGO_UNAUTHORIZED = 13,
  MSG_MONGO_WRITE_CONFLICT = 112,
  MSG_MONGO_NO_SUCH_TRANSACTION = 251,
  MSG_MONGO_CACHE_FULL = 388,   /* TransactionTooLargeForCache */
  MSG_MONGO_ATLAS_ERROR = 8000, /* Atlas's small tiers give this code to all their refusals. */
  MSG_MONGO_INTERRUPTED = 11601 /* Somebody has killed it, perhaps as an orphaned transaction. */
};

/* The phase says what the command that has failed belongs to. */
enum msg_mongo_phase {
  MSG_MONGO_READ,        /* It is a query outside a transaction, before its first row. */
  MSG_MONGO_WRITE,       /* It is an idempotent write outside a work. */
  MSG_MONGO_WORK,        /* It is a part of a work without a transaction (work.h). */
  MSG_MONGO_TRANSACTION, /* It is a part of a transaction. */
  MSG_MONGO_COMMIT       /* It is the commit of a transaction. */
};

enum msg_mongo_repeat {
  MSG_MONGO_REPEAT_NOTHING,
  MSG_MONGO_REPEAT_NOW, /* Repeat the command without a pause, up to MSG_MONGO_GONE_MAX times. */
  MSG_MONGO_REPEAT_COMMAND, /* Repeat the command after a pause, until the retry deadline. */
  MSG_MONGO_REPEAT_WORK     /* Repeat the whole work or transaction in that way. */
};

typedef struct msg_mongo_verdict {
  int rc; /* This is AUTH, UNAVAILABLE, EXISTS, TOOBIG, INVALID, UNSUPPORTED or BACKEND. */
  bool is_transient;            /* This becomes msg_err.retry. */
  enum msg_mongo_repeat repeat; /* Only this member depends on the phase. */
} msg_mongo_verdict;

/** Decides what an error means, and what is repeated. Pass the server's reply, which has the
 *  labels. It is NULL only for an error that no command has caused. */
msg_mongo_verdict msg_mongo_classify(const bson_error_t *error, const bson_t *reply,
                                     enum msg_mongo_phase phase);

#define MSG_MONGO_RETRY_MS 50 /* This pause precedes a repeat outside a transaction. */

/** Does what msg_mongo_fail does, and notes in u->attempt whether its work is to be repeated. */
int msg_mongo_command_fail(msg_mongo_use *u, const char *what, const bson_error_t *error,
                           const bson_t *reply, msg_err *err);
/** Returns the error's classification, with the text "<what>: <cause> (MongoDB at <hosts>)".
 *  err->native is the server's or the driver's code. If the store's pools have logged in before,
 *  failed logins are MSG_UNAVAILABLE for a minute, and only then MSG_AUTH. */
int msg_mongo_fail(const msg_mongo_store *store, const char *what, const bson_error_t *error,
                   const bson_t *reply, msg_err *err);
/** Tells whether a command or a transaction has failed for its contents or its user. Such a
 *  transaction has certainly not committed. */
static inline bool msg_mongo_is_refusal(int rc) {
  return rc == MSG_AUTH || rc == MSG_BACKEND || rc == MSG_EXISTS || rc == MSG_INVALID ||
         rc == MSG_TOOBIG || rc == MSG_UNSUPPORTED;
}
/** Tells whether the user has logged in, but may not run the command. `err` may be NULL. */
static inline bool msg_mongo_lacks_right(int rc, const msg_err *err) {
  return rc == MSG_AUTH && err &&
         (err->native == MSG_MONGO_UNAUTHORIZED || err->native == MSG_MONGO_ATLAS_ERROR);
}
/** Is it a duplicate key (11000)? */
bool msg_mongo_is_duplicate(const bson_error_t *error);
/** Returns whether the server sheds load. `reply` may be NULL. */
bool msg_mongo_is_overload(uint32_t code, const bson_t *reply);
/** Returns whether the server's code says that a transaction has met a rival. */
bool msg_mongo_is_conflict_code(int64_t code);
/** Returns the same for the result of a call. `err` may be NULL. */
bool msg_mongo_is_conflict(int rc, const msg_err *err);
/** Did the server refuse a write because of the content of a stored document? */
bool msg_mongo_is_document_error(const msg_err *err);
/** Returns whether the server's code says that a collection was dropped or renamed during the
 *  command, as happens to lanes. A retry finds no collection, or a new one of that name. */
bool msg_mongo_is_gone(int64_t code);
#define MSG_MONGO_GONE_MAX 20 /* This many attempts are made after such errors. */

#endif
