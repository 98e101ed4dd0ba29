#include "store/mongo/client/updates.h"

#include "store/mongo/client/write.h"
#include "store/mongo/format/document.h"

/* This keeps a command below the server's limits of 16 MB and 100,000 statements. */
enum { COMMAND_BYTES = 4 * 1024 * 1024 };

void msg_mongo_updates_begin(msg_mongo_updates *updates, msg_mongo_txn *t, const char *collection,
                             const char *what) {
  *updates = (msg_mongo_updates){.t = t, .collection = collection, .what = what};
  bson_init(&updates->statements);
}

/* A caller may accept a duplicate key, so that error must not hide any other. */
static void consume_reply(msg_mongo_updates *updates, bool ok, bson_t *reply,
                          const bson_error_t *error) {
  if (!ok && (updates->failure.rc == MSG_OK || updates->failure.rc == MSG_EXISTS))
    msg_mongo_txn_fail(updates->t, updates->what, error, reply, &updates->failure);
  updates->matched += msg_mongo_get_int(reply, "n", 0);
  bson_destroy(reply);
}

static void send_statements(msg_mongo_updates *updates) {
  if (updates->count == 0)
    return;
  bson_t reply;
  bson_error_t error;
  bool ok = msg_mongo_statements_run(updates->t->u, updates->collection, false,
                                     &updates->statements, &updates->t->opts, &reply, &error);
  consume_reply(updates, ok, &reply, &error);
  bson_reinit(&updates->statements);
  updates->count = 0;
}

void msg_mongo_updates_add(msg_mongo_updates *updates, const bson_t *filter, const bson_t *change,
                           enum msg_mongo_write_kind kind) {
  /* PoppyDB needs the client to evaluate filters and pipelines, which our upserts do not have. */
  if (!change || (updates->t->u->store->plain && kind != MSG_MONGO_UPSERT)) {
    bson_t reply;
    bson_error_t error;
    bool ok = msg_mongo_write(updates->t->u, updates->collection, filter, change, &updates->t->opts,
                              &reply, &error);
    consume_reply(updates, ok, &reply, &error);
    return;
  }
  if (updates->statements.len + filter->len + change->len > COMMAND_BYTES)
    send_statements(updates);
  msg_mongo_statement statement = {filter, change, kind, msg_mongo_write_hint(filter)};
  msg_mongo_statement_append(&updates->statements, updates->count++, statement);
}

int msg_mongo_updates_finish(msg_mongo_updates *updates, msg_err *err) {
  send_statements(updates);
  bson_destroy(&updates->statements);
  if (updates->failure.rc != MSG_OK && err)
    *err = updates->failure;
  return updates->failure.rc;
}
