#include "store/mongo/client/statement.h"

#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/format/query.h"

void msg_mongo_statement_append(bson_t *array, uint32_t index, msg_mongo_statement statement) {
  char buffer[16];
  const char *key;
  bson_t doc;
  bool many = statement.kind == MSG_MONGO_WRITE_MANY;
  bson_uint32_to_string(index, &key, buffer, sizeof buffer);
  BSON_APPEND_DOCUMENT_BEGIN(array, key, &doc);
  BSON_APPEND_DOCUMENT(&doc, "q", statement.filter);
  if (statement.change) {
    if (msg_mongo_is_pipeline(statement.change))
      BSON_APPEND_ARRAY(&doc, "u", statement.change);
    else
      BSON_APPEND_DOCUMENT(&doc, "u", statement.change);
    BSON_APPEND_BOOL(&doc, "multi", many);
    BSON_APPEND_BOOL(&doc, "upsert", statement.kind == MSG_MONGO_UPSERT);
  } else {
    BSON_APPEND_INT32(&doc, "limit", many ? 0 : 1);
  }
  if (statement.hint)
    BSON_APPEND_UTF8(&doc, "hint", statement.hint);
  bson_append_document_end(array, &doc);
}

bool msg_mongo_write_errors(const bson_t *reply, bson_iter_t *errors) {
  return msg_mongo_get_array(reply, "writeErrors", errors);
}

bool msg_mongo_next_write_error(bson_iter_t *errors, int64_t *index, bson_error_t *error) {
  bson_t doc;
  uint32_t len;
  const uint8_t *data;
  if (!bson_iter_next(errors) || !BSON_ITER_HOLDS_DOCUMENT(errors))
    return false;
  bson_iter_document(errors, &len, &data);
  if (!bson_init_static(&doc, data, len))
    return false;
  const char *text = msg_mongo_get_text(&doc, "errmsg");
  *index = msg_mongo_get_int(&doc, "index", -1);
  bson_set_error(error, MONGOC_ERROR_SERVER, (uint32_t)msg_mongo_get_int(&doc, "code", 0), "%s",
                 text ? text : "refused");
  return true;
}

enum msg_mongo_duplicate msg_mongo_duplicate_of(const bson_iter_t *errors) {
  bson_iter_t error, pattern;
  if (!bson_iter_recurse(errors, &error) || !bson_iter_find(&error, "keyPattern") ||
      !bson_iter_recurse(&error, &pattern))
    return MSG_MONGO_DUPLICATE_UNKNOWN;
  bson_iter_t field = pattern;
  if (bson_iter_find(&field, "_id"))
    return MSG_MONGO_DUPLICATE_ID;
  return bson_iter_find(&pattern, "sq.group") ? MSG_MONGO_DUPLICATE_HEAD
                                              : MSG_MONGO_DUPLICATE_OTHER;
}

/* The server reports the errors of single statements in a successful reply. */
static bool find_write_error(const bson_t *reply, bson_error_t *error) {
  bson_iter_t errors;
  int64_t index;
  bool found = false;
  if (!msg_mongo_write_errors(reply, &errors))
    return false;
  while (msg_mongo_next_write_error(&errors, &index, error)) {
    found = true;
    if (!msg_mongo_is_duplicate(error))
      break;
  }
  return found;
}

bool msg_mongo_run_write(msg_mongo_use *u, const char *database, const bson_t *command,
                         const bson_t *opts, bson_t *reply, bson_error_t *error) {
  msg_auto_bson *bound = msg_mongo_bind_now(u->store, command, false);
  return mongoc_client_write_command_with_opts(u->client, database, bound ? bound : command,
                                               msg_mongo_write_opts(u, opts), reply, error);
}

bool msg_mongo_statements_run(msg_mongo_use *u, const char *collection, bool deletes,
                              const bson_t *statements, const bson_t *opts, bson_t *reply,
                              bson_error_t *error) {
  bson_t command = BSON_INITIALIZER;
  BSON_APPEND_UTF8(&command, deletes ? "delete" : "update", collection);
  BSON_APPEND_BOOL(&command, "ordered", false);
  BSON_APPEND_ARRAY(&command, deletes ? "deletes" : "updates", statements);
  bool ok = msg_mongo_run_write(u, u->store->db, &command, opts, reply, error);
  bson_destroy(&command);
  return ok && !find_write_error(reply, error);
}
