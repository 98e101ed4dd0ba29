/* fail.h - classifies the driver's errors and maps them to ours. */
#ifndef MSG_MONGO_CLIENT_FAIL_H
#define MSG_MONGO_CLIENT_FAIL_H

#include "store/mongo/client/store.h"

enum { MSG_MONGO_UNAUTHORIZED = 13 }; /* The server's code for a user who lacks a right. */

/* Codes of the server after which a new run may help. */
enum {
  MSG_MONGO_WRITE_CONFLICT = 112,
  MSG_MONGO_INTERRUPTED = 11601 /* ended as left over (transaction_leftovers.h), unless committed */
};

/** Map a driver's error; `reply` may be NULL. Text: "<what>: <cause> (MongoDB at <hosts>)".
 *  Returns AUTH, UNAVAILABLE (err->retry: repeating is safe), EXISTS (11000), TOOBIG, UNSUPPORTED,
 *  else BACKEND. err->native is the server's or the driver's code. */
int msg_mongo_fail(const msg_mongo_store *store, const char *what, const bson_error_t *error,
                   const bson_t *reply, msg_err *err);
/** Returns whether the error is a duplicate `_id`, rather than a key of another unique index. */
bool msg_mongo_is_duplicate_id(const bson_error_t *error);
/** Is it a duplicate key (11000)? */
bool msg_mongo_is_duplicate(const bson_error_t *error, const bson_t *reply);
/** Is the outcome of the write unknown, or was it refused before it began: may an idempotent one
 *  be tried again? Network errors, stepdowns. */
bool msg_mongo_is_passing(const bson_error_t *error, const bson_t *reply);
/** Returns whether the server's code says that a transaction has met a rival. */
bool msg_mongo_is_conflict_code(int64_t code);
/** Returns the same for the result of a call. `err` may be NULL. */
bool msg_mongo_is_conflict(int rc, const msg_err *err);
bool msg_mongo_has_label(const bson_t *reply, const char *label);
/** Returns whether the server's code says that a collection was dropped or renamed during the
 *  command, as happens to lanes. A retry finds no collection, or a new one of that name. */
bool msg_mongo_is_gone(int64_t code);
#define MSG_MONGO_GONE_MAX 20 /* This many attempts are made after such errors. */

#endif
