/* plain_evaluate.h - MongoDB's aggregation expressions, as far as this room writes them: for
 * servers that cannot compute (plain.h). Private to store/mongo. Pure: no I/O. */
#ifndef MSG_MONGO_PLAIN_EVALUATE_H
#define MSG_MONGO_PLAIN_EVALUATE_H

#include "store/mongo/format/driver.h"

/* What expressions are about. */
typedef struct msg_mongo_scope {
  const bson_t *doc;
  const bson_t *vars; /* {name: value}; NULL none */
  int64_t now_ms;     /* $$NOW */
  char *unknown;      /* out, 32 bytes: what is not known here; untouched if all is */
} msg_mongo_scope;

/** Append the value of an expression to `out` as `key`; nothing where it is missing. */
void msg_mongo_evaluate(const msg_mongo_scope *s, const bson_iter_t *expr, const char *key,
                        bson_t *out);
/** Is it neither missing, null, false nor 0? */
bool msg_mongo_is_true(const msg_mongo_scope *s, const bson_iter_t *expr);
/** Note what is not known. */
void msg_mongo_unknown(const msg_mongo_scope *s, const char *name);

/** plain_operators.c: an operator that needs all its operands. args: {"0": value, ...}, n of them,
 *  less those that are missing. False: there is none of that name. */
bool msg_mongo_operate(const char *name, const bson_t *args, int n, const char *key, bson_t *out);

#endif
