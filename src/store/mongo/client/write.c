#include "store/mongo/client/write.h"

#include "store/mongo/client/fail.h"
#include "store/mongo/client/plain_swap.h"
#include "store/mongo/format/query.h"

/* This keeps a command below the server's limits of 16 MB and 100,000 statements. */
enum { COMMAND_BYTES = 4 * 1024 * 1024 };

msg_mongo_bulk msg_mongo_bulk_begin(msg_mongo_use *u, const char *collection, const char *what) {
  return (msg_mongo_bulk){.u = u, .collection = collection, .what = what, .statements = bson_new()};
}

/* Sends the statement by itself, or the collected updates if it is NULL. PoppyDB needs the client
 * to evaluate the filters and pipelines, which only these kinds of statements have. */
static bool send_once(const msg_mongo_bulk *bulk, const msg_mongo_statement *one, bson_t *reply,
                      bson_error_t *error) {
  msg_auto_bson *opts = bulk->primary_only ? MSG_BSON({"writeConcern": {"w": 1}}) : NULL;
  if (!one)
    return msg_mongo_statements_run(bulk->u, bulk->collection, false, bulk->statements, opts, reply,
                                    error);
  if (bulk->u->store->plain &&
      (one->kind == MSG_MONGO_WRITE_MANY || msg_mongo_is_pipeline(one->change)))
    return msg_mongo_swap(bulk->u, bulk->collection, one->filter, one->change, reply, error);
  return msg_mongo_statement_run(bulk->u, bulk->collection, *one, opts, reply, error);
}

static void send_command(msg_mongo_bulk *bulk, const msg_mongo_statement *one) {
  const msg_mongo_retry retry = msg_mongo_retry_begin(&bulk->u->timeout);
  bson_error_t error;
  bson_t reply;
  const bool may_repeat = !bulk->once && !bulk->u->attempt.is_running;
  bool ok;
  while (!(ok = send_once(bulk, one, &reply, &error)) && may_repeat &&
         msg_mongo_classify(&error, &reply, MSG_MONGO_WRITE).repeat == MSG_MONGO_REPEAT_COMMAND &&
         msg_mongo_retry_after(&retry, MSG_MONGO_RETRY_MS))
    bson_destroy(&reply);
  /* A caller may accept a duplicate key, so that error must not hide any other. */
  if (!ok && (bulk->failure.rc == MSG_OK || bulk->failure.rc == MSG_EXISTS))
    msg_mongo_command_fail(bulk->u, bulk->what, &error, &reply, &bulk->failure);
  bulk->matched += msg_mongo_get_int(&reply, "n", 0);
  bson_destroy(&reply);
}

static void send_collected(msg_mongo_bulk *bulk) {
  if (bulk->count > 0)
    send_command(bulk, NULL);
  bson_reinit(bulk->statements);
  bulk->count = 0;
}

void msg_mongo_bulk_add(msg_mongo_bulk *bulk, const bson_t *filter, const bson_t *change,
                        enum msg_mongo_write_kind kind) {
  /* Without a hint, the server tries up to seven plans for a list of ids, and takes an index of
   * Morphium's that the write itself changes. */
  const msg_mongo_statement statement = {filter, change, kind,
                                         bson_has_field(filter, "_id.$in") ? "_id_" : NULL};
  if (!change || (bulk->u->store->plain && kind != MSG_MONGO_UPSERT)) {
    send_command(bulk, &statement);
    return;
  }
  if (bulk->statements->len + filter->len + change->len > COMMAND_BYTES)
    send_collected(bulk);
  msg_mongo_statement_append(bulk->statements, bulk->count++, statement);
}

int msg_mongo_bulk_finish(msg_mongo_bulk *bulk, msg_err *err) {
  send_collected(bulk);
  bson_destroy(bulk->statements);
  if (bulk->failure.rc != MSG_OK && err)
    *err = bulk->failure;
  return bulk->failure.rc;
}

void msg_mongo_bulk_discard(msg_mongo_bulk *bulk) {
  bson_destroy(bulk->statements);
}

int msg_mongo_update(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *filter, const bson_t *change, int64_t *matched, msg_err *err) {
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, collection, what);
  msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_WRITE_MANY);
  const int rc = msg_mongo_bulk_finish(&bulk, err);
  if (matched)
    *matched = rc == MSG_OK ? bulk.matched : 0;
  return rc;
}

int msg_mongo_insert(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *const *docs, size_t n, bson_error_t *cause, msg_err *err) {
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  bson_error_t error = {0};
  bson_t reply;
  int rc = MSG_OK;
  if (!mongoc_collection_insert_many(c, (const bson_t **)docs, n, msg_mongo_write_opts(u, NULL),
                                     &reply, &error))
    rc = msg_mongo_command_fail(u, what, &error, &reply, err);
  if (cause)
    *cause = error;
  bson_destroy(&reply);
  mongoc_collection_destroy(c);
  return rc;
}

int msg_mongo_write_command(msg_mongo_use *u, const char *database, const char *what,
                            const bson_t *command, bson_t *reply, msg_err *err) {
  bson_error_t error;
  bson_t unwanted, *answer = reply ? reply : &unwanted;
  int rc = MSG_OK;
  if (!mongoc_client_write_command_with_opts(u->client, database, command,
                                             msg_mongo_write_opts(u, NULL), answer, &error))
    rc = msg_mongo_command_fail(u, what, &error, answer, err);
  if (!reply)
    bson_destroy(answer);
  return rc;
}
