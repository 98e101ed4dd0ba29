/* statement.h - builds and sends update and delete commands for write.c.
 *
 * libmongoc's functions for those, and its bulk operations, cannot carry a maxTimeMS. The driver
 * does not retry the commands that replace them here, so that is left to the caller. */
#ifndef MSG_MONGO_CLIENT_STATEMENT_H
#define MSG_MONGO_CLIENT_STATEMENT_H

#include "store/mongo/client/pool.h"

enum msg_mongo_write_kind { MSG_MONGO_WRITE_MANY, MSG_MONGO_WRITE_ONE, MSG_MONGO_UPSERT };

typedef struct msg_mongo_statement {
  const bson_t *filter;
  const bson_t *change; /* These are modifiers or a pipeline. NULL deletes the documents. */
  enum msg_mongo_write_kind kind;
  const char *hint; /* This names the index to use, or is NULL. */
} msg_mongo_statement;

/** Sends any write command once. `opts` may be NULL, and the caller destroys the reply. */
bool msg_mongo_run_write(msg_mongo_use *u, const char *database, const bson_t *command,
                         const bson_t *opts, bson_t *reply, bson_error_t *error);

void msg_mongo_statement_append(bson_t *array, uint32_t index, msg_mongo_statement statement);
/** Send an array of updates, or of deletes, as one unordered command. `opts` may be NULL. The
 *  caller destroys the reply, whose `n` counts the matched documents. *error is a duplicate key
 *  only if there was no other error. */
bool msg_mongo_statements_run(msg_mongo_use *u, const char *collection, bool deletes,
                              const bson_t *statements, const bson_t *opts, bson_t *reply,
                              bson_error_t *error);

/** Start iterating over a reply's writeErrors. Returns false if it has no such array. */
bool msg_mongo_write_errors(const bson_t *reply, bson_iter_t *errors);
/** Read the next error, which belongs to the statement or document *index. */
bool msg_mongo_next_write_error(bson_iter_t *errors, int64_t *index, bson_error_t *error);

enum msg_mongo_duplicate {
  MSG_MONGO_DUPLICATE_UNKNOWN, /* PoppyDB names only the index on _id, in an unordered insert. */
  MSG_MONGO_DUPLICATE_ID,
  MSG_MONGO_DUPLICATE_HEAD, /* The job's group has a head already. */
  MSG_MONGO_DUPLICATE_OTHER
};

/** Tells which unique index has caused the error that was read last. */
enum msg_mongo_duplicate msg_mongo_duplicate_of(const bson_iter_t *errors);

#endif
