/* claim_mark.c - step 3 of a claim: a guarded update marks the candidates. */
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/quarantine.h"
#include "store/mongo/lifecycle/transaction.h"

/* Idempotent: a second run finds them marked. One bad document ends the whole update, so the
 * part is then halved until that document is alone. */
static int mark_part(const msg_mongo_claiming *c, const msg_oid *ids, size_t n, msg_err *err) {
  const int64_t max_attempts = c->actor->settings->max_attempts;
  /* An UPDATE may have moved a candidate to another topic. The topic also routes the write to its
   * shard, and spares a message with the same id on another. */
  const bool may_lack_topic = c->claim->offered_count > 0 || msg_mongo_is_unnamed(c->s);
  msg_auto_bson *filter = MSG_BSON({
    "_id": {"$in": ObjectIds(ids, n)},
    "topic": {"$in": [...Texts(c->topics.at, c->topics.n), If(may_lack_topic) null]},
    "processed_by": {"$in": [null, []]},
    If(!c->mortal) "delete_at": null});
  if (c->mortal)
    msg_mongo_append_alive_now(filter);
  if (c->claim->offered_count) /* No query has checked the attempts of an offered job. */
    MSG_BSON_APPEND(filter, {"$nor": [{"sq.max_attempts": null,
                                       "sq.attempts": {"$gte": Long(max_attempts)}}]});
  if (c->trusts_prediction) { /* The query was another claim's, and perhaps another node's. */
    msg_auto_bson *ready = MSG_BSON({"sq.attempts": {"$in": [null, 0]}, "sq.group": null});
    msg_mongo_append_ready(ready, c, c->topics.at, c->topics.n);
    MSG_BSON_APPEND(filter, {"$and": [Doc(ready)]});
  }
  msg_auto_bson *change =
      msg_mongo_change_claim(c->actor->node, c->token, c->claim->lease_ms, max_attempts, c->mortal);
  int rc = msg_mongo_update_batch(c->s, c->u, "claim", n, filter, change, NULL, err);
  if (rc == MSG_OK || !msg_mongo_is_document_error(err))
    return rc;
  if (n == 1) {
    msg_err cause = *err;
    return msg_mongo_quarantine(c->s, c->u, ids, cause.text, err);
  }
  rc = mark_part(c, ids, n / 2, err);
  return rc == MSG_OK ? mark_part(c, ids + n / 2, n - n / 2, err) : rc;
}

int msg_mongo_mark_claimed(msg_mongo_claiming *c, msg_err *err) {
  msg_oid token = msg_oid_new();
  msg_oid_hex(&token, c->token);
  return mark_part(c, c->ids.at, c->ids.n, err);
}
