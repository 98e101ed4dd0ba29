/* edit_check.c - refuses an edit in its statement, before it can commit and block the outbox. */
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/update.h"
#include "store/mongo/admin/update_content.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/transaction.h"

typedef struct probe {
  const msg_edit *edit;
  int64_t matched;
} probe;

/* The server tests the user's right also for a write that matches nothing. */
static int probe_right(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  const bool removes = ((const probe *)arg)->edit->removes;
  const msg_oid nobody = msg_oid_new();
  msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&nobody)});
  msg_auto_bson *change = removes ? NULL : MSG_BSON([{"$set": {"priority": 0}}]);
  const int rc = msg_mongo_update(u, at->names.messages, removes ? "delete" : "update", filter,
                                  change, NULL, err);
  if (rc == MSG_OK)
    *(removes ? &at->queue->removes : &at->queue->updates) = true;
  return rc;
}

/* MSG_NOTFOUND aborts the transaction, so the job keeps its topic. */
static int try_topic(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  probe *p = arg;
  msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&p->edit->id)});
  msg_auto_bson *change = MSG_BSON([{"$set": {"topic": Literal(p->edit->update.content->topic)}}]);
  const int rc =
      msg_mongo_update(u, at->names.messages, "update", filter, change, &p->matched, err);
  return rc == MSG_OK ? MSG_NOTFOUND : rc;
}

/* Not every user may read the shard keys, so the server is asked to make the change. */
static int probe_topic(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  const probe *p = arg;
  const int rc = msg_mongo_transact(at, u, "update", try_topic, arg, err);
  if (rc == MSG_NOTFOUND && p->matched > 0)
    at->queue->changes_topics = true;
  return msg_mongo_content_explain(at->store, &p->edit->update, rc, err);
}

int msg_mongo_check_edit(msg_session *base, const msg_edit *edit, const msg_message *scanned,
                         msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_target target = {.s = s, .given = &edit->update, .m = *scanned};
  int rc = edit->removes ? MSG_OK : msg_mongo_target_prepare(&target, err);
  const bool may_be_shard_key = s->store->sharded && !s->queue->changes_topics &&
                                edit->update.content_fields & MSG_FIELD_BIT(TOPIC);
  const bool has_right = edit->removes ? s->queue->removes : s->queue->updates;
  if (rc != MSG_OK || (has_right && !may_be_shard_key))
    return rc;
  msg_mongo_use u;
  if ((rc = msg_mongo_take_bounded(s, edit->removes ? "delete" : "update", &u, err)) != MSG_OK)
    return rc;
  rc = msg_mongo_where_each(s, &u, &edit->id, may_be_shard_key ? probe_topic : probe_right,
                            &(probe){.edit = edit}, err);
  msg_mongo_give(&u);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}
