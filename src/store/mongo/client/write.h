/* write.h - runs writes on a borrowed client, and in its transaction if it has one.
 *
 * `what` begins the text of an error. Inside a work (work.h) each command is sent once, because the
 * work is repeated as a whole. Outside, an update or delete is repeated as msg_mongo_classify says,
 * so it must be idempotent unless it sets `once`. */
#ifndef MSG_MONGO_WRITE_H
#define MSG_MONGO_WRITE_H

#include "store/mongo/client/pool.h"
#include "store/mongo/client/statement.h"

/* A bulk write sends updates of one collection together, in any order. */
typedef struct msg_mongo_bulk {
  msg_mongo_use *u;
  const char *collection, *what;
  bool once;         /* The caller sets this if the commands must not be repeated. */
  bool primary_only; /* The caller sets this if the commands need not wait for a majority. */
  int64_t matched;   /* This counts the documents, and is complete after msg_mongo_bulk_finish. */
  /* The remaining fields are private. */
  bson_t *statements; /* This array holds the `count` updates that have not been sent yet. */
  uint32_t count;
  msg_err failure;
} msg_mongo_bulk;

/** The caller must call msg_mongo_bulk_finish or msg_mongo_bulk_discard. */
msg_mongo_bulk msg_mongo_bulk_begin(msg_mongo_use *u, const char *collection, const char *what);
/** Adds an update by operators or by a pipeline. Earlier ones are sent now if the command would
 *  become too large. A NULL `change` deletes the documents at once. */
void msg_mongo_bulk_add(msg_mongo_bulk *bulk, const bson_t *filter, const bson_t *change,
                        enum msg_mongo_write_kind kind);
/** Sends the remaining updates, and returns the first error. MSG_EXISTS means that duplicate keys
 *  were the only errors. */
int msg_mongo_bulk_finish(msg_mongo_bulk *bulk, msg_err *err);

/** Ends a bulk write without sending the remaining updates. */
void msg_mongo_bulk_discard(msg_mongo_bulk *bulk);

/** Runs a bulk write with one statement, which changes all matching documents, or deletes them if
 *  `change` is NULL. `matched` may be NULL, and is 0 after an error. */
int msg_mongo_update(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *filter, const bson_t *change, int64_t *matched, msg_err *err);

/* --- writes that only the driver repeats, because it can do so without applying them twice ---- */

/** Inserts the documents. Outside a transaction, a refused one does not stop the others. Unless
 *  `reply` is NULL, the caller destroys it, also after an error. */
int msg_mongo_insert(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *const *docs, size_t n, bson_t *reply, msg_err *err);
/** Runs another write command, such as findAndModify. Unless `reply` is NULL, the caller destroys
 *  it, also after an error. */
int msg_mongo_write_command(msg_mongo_use *u, const char *database, const char *what,
                            const bson_t *command, bson_t *reply, msg_err *err);

#endif
