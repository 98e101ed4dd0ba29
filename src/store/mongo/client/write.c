#include "store/mongo/client/write.h"

#include "store/mongo/client/fail.h"
#include "store/mongo/format/query.h"

/* This keeps a command below the server's limits of 16 MB and 100,000 statements. */
enum { COMMAND_BYTES = 4 * 1024 * 1024 };

msg_mongo_bulk msg_mongo_bulk_begin(msg_mongo_use *u, const char *collection, const char *what) {
  return (msg_mongo_bulk){.u = u, .collection = collection, .what = what, .statements = bson_new()};
}

static void send_command(msg_mongo_bulk *bulk, bool deletes, const bson_t *statements) {
  msg_auto_bson *opts = bulk->primary_only ? MSG_BSON({"writeConcern": {"w": 1}}) : NULL;
  const msg_mongo_retry retry = msg_mongo_retry_begin(&bulk->u->timeout);
  bson_error_t error;
  bson_t reply;
  const bool may_repeat = !bulk->once && !bulk->u->attempt.is_running;
  bool ok;
  while (!(ok = msg_mongo_statements_run(bulk->u, bulk->collection, deletes, statements, opts,
                                         &reply, &error)) &&
         may_repeat &&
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
    send_command(bulk, false, bulk->statements);
  bson_reinit(bulk->statements);
  bulk->count = 0;
}

void msg_mongo_bulk_add(msg_mongo_bulk *bulk, const bson_t *filter, const bson_t *change,
                        enum msg_mongo_write_kind kind) {
  /* Without a hint, the server tries up to seven plans for a list of ids, and takes an index of
   * Morphium's that the write itself changes. */
  const msg_mongo_statement statement = {filter, change, kind,
                                         bson_has_field(filter, "_id.$in") ? "_id_" : NULL};
  if (!change) {
    msg_auto_bson *deletes = bson_new();
    msg_mongo_statement_append(deletes, 0, statement);
    send_command(bulk, true, deletes);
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

/* If an ordered insert has a duplicate id, PoppyDB stores nothing and blames the first document. */
int msg_mongo_insert(msg_mongo_use *u, const char *collection, const char *what,
                     const bson_t *const *docs, size_t n, bson_t *reply, msg_err *err) {
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  msg_auto_bson *opts = u->attempt.session ? NULL : MSG_BSON({"ordered": false});
  bson_error_t error = {0};
  bson_t unwanted, *answer = reply ? reply : &unwanted;
  int rc = MSG_OK;
  if (!mongoc_collection_insert_many(c, (const bson_t **)docs, n, msg_mongo_write_opts(u, opts),
                                     answer, &error))
    rc = msg_mongo_command_fail(u, what, &error, answer, err);
  if (!reply)
    bson_destroy(answer);
  mongoc_collection_destroy(c);
  return rc;
}

int msg_mongo_write_command(msg_mongo_use *u, const char *database, const char *what,
                            const bson_t *command, bson_t *reply, msg_err *err) {
  bson_error_t error;
  bson_t unwanted, *answer = reply ? reply : &unwanted;
  int rc = MSG_OK;
  if (!msg_mongo_run_write(u, database, command, NULL, answer, &error))
    rc = msg_mongo_command_fail(u, what, &error, answer, err);
  if (!reply)
    bson_destroy(answer);
  return rc;
}
