#include "store/mongo/client/write.h"

#include "store/mongo/client/plain_swap.h"
#include "store/mongo/client/pool.h"

/* Messages named by a list of ids are found by the index of ids. Left to itself the server tries
 * up to seven plans, and takes an index of Morphium's that the write itself changes. */
static void append_hint(bson_t *opts, const bson_t *filter) {
  if (bson_has_field(filter, "_id.$in"))
    BSON_APPEND_UTF8(opts, "hint", "_id_");
}

bool msg_mongo_write(msg_mongo_use *u, const char *collection, const bson_t *filter,
                     const bson_t *change, const bson_t *opts, bson_t *reply, bson_error_t *error) {
  if (u->store->plain)
    return msg_mongo_swap(u, collection, filter, change, reply, error);
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  bson_t *all = opts ? bson_copy(opts) : bson_new();
  append_hint(all, filter);
  msg_mongo_bound(u);
  bool ok = change ? mongoc_collection_update_many(c, filter, change, all, reply, error)
                   : mongoc_collection_delete_many(c, filter, all, reply, error);
  bson_destroy(all);
  mongoc_collection_destroy(c);
  return ok;
}

void msg_mongo_updates_begin(msg_mongo_updates *l, msg_mongo_use *u, const char *collection,
                             const bson_t *session) {
  bson_t *opts = BCON_NEW("ordered", BCON_BOOL(false));
  if (session)
    bson_concat(opts, session);
  *l = (msg_mongo_updates){.u = u, .collection = collection};
  bson_init(&l->reply);
  l->c = msg_mongo_collection(u, collection);
  l->bulk = mongoc_collection_create_bulk_operation_with_opts(l->c, opts);
  bson_destroy(opts);
}

static void swap(msg_mongo_updates *l, const bson_t *filter, const bson_t *change) {
  bson_t reply;
  bson_error_t error;
  bson_iter_t it;
  bool ok = msg_mongo_swap(l->u, l->collection, filter, change, &reply, &error);
  if (ok && bson_iter_init_find(&it, &reply, "matchedCount"))
    l->matched += bson_iter_as_int64(&it);
  if (!ok && !l->failed) {
    l->failed = true;
    l->error = error;
    bson_destroy(&l->reply);
    bson_copy_to(&reply, &l->reply);
  }
  bson_destroy(&reply);
}

bool msg_mongo_updates_add(msg_mongo_updates *l, const bson_t *filter, const bson_t *change,
                           bool one, bson_error_t *error) {
  if (l->u->store->plain) {
    swap(l, filter, change);
    return true;
  }
  bson_t opts = BSON_INITIALIZER;
  append_hint(&opts, filter);
  bool ok =
      one ? mongoc_bulk_operation_update_one_with_opts(l->bulk, filter, change, &opts, error)
          : mongoc_bulk_operation_update_many_with_opts(l->bulk, filter, change, &opts, error);
  bson_destroy(&opts);
  return ok;
}

bool msg_mongo_updates_run(msg_mongo_updates *l, bson_t *reply, bson_error_t *error) {
  msg_mongo_bound(l->u);
  if (!l->u->store->plain)
    return mongoc_bulk_operation_execute(l->bulk, reply, error) != 0;
  bson_copy_to(&l->reply, reply);
  *error = l->error;
  if (!l->failed)
    BSON_APPEND_INT64(reply, "nMatched", l->matched);
  return !l->failed;
}

void msg_mongo_updates_end(msg_mongo_updates *l) {
  mongoc_bulk_operation_destroy(l->bulk);
  mongoc_collection_destroy(l->c);
  bson_destroy(&l->reply);
}
