/* claim_mark.c - step 3 of a claim: a guarded update marks the candidates.
 *
 * A server runs an update on one core, and for as long as it runs the secondaries fetch, apply and
 * journal it a few documents at a time, which costs as much as the documents do. So a large claim
 * is marked in two halves at once, each a majority write under the same token. */
#include "store/mongo/client/pool.h"
#include "store/mongo/client/run.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/format/change.h"
#include "store/mongo/lifecycle/lease.h"
#include "store/mongo/lifecycle/quarantine.h"

#define HALVES_MIN 32 /* messages: fewer are not worth a thread */

/* Some of a claim's candidates. One thread's until that is joined; *c is only read meanwhile. */
struct part {
  const msg_mongo_claiming *c;
  msg_mongo_use *u;
  size_t from, to; /* of c->ids */
  int rc;
  msg_err *err;
};

/* Idempotent: a second run finds them marked. One bad document ends the whole update, so the
 * part is then halved until that document is alone. */
static void mark_part(void *arg) {
  struct part *p = arg;
  const msg_mongo_claiming *c = p->c;
  bson_t filter = BSON_INITIALIZER;
  bson_t *change = msg_mongo_change_claim(c->actor->node, c->token, c->claim->lease_ms,
                                          c->actor->settings->max_attempts, c->mortal, c->leased);
  msg_mongo_append_ids(&filter, "_id", "$in", c->ids.at + p->from, p->to - p->from);
  msg_mongo_append_untaken(&filter);
  if (c->mortal)
    msg_mongo_append_alive_now(&filter);
  else
    BSON_APPEND_NULL(&filter, "delete_at");
  if (c->claim->offered_count) /* which was not looked at before */
    BCON_APPEND(&filter, "sq.attempts", "{", "$not", "{", "$gte",
                BCON_INT64(c->actor->settings->max_attempts), "}", "}");
  p->rc = msg_mongo_update(p->u, c->s->names.messages, "claim", &filter, change, NULL, p->err);
  bson_destroy(change);
  bson_destroy(&filter);
  if (p->rc == MSG_OK || !msg_mongo_is_document_error(p->err))
    return;
  if (p->to - p->from == 1) {
    msg_err cause = *p->err;
    p->rc = msg_mongo_quarantine(p->u, c->s->place, &c->ids.at[p->from], cause.text, p->err);
    return;
  }
  struct part half = *p;
  half.to = p->from + (p->to - p->from) / 2;
  mark_part(&half);
  if (half.rc == MSG_OK) {
    half.from = half.to;
    half.to = p->to;
    mark_part(&half);
  }
  p->rc = half.rc;
}

/* Without a spare client or a thread for the second half, the first is the whole. */
static int mark_all(const msg_mongo_claiming *c, msg_err *err) {
  msg_mongo_use spare = {0};
  msg_thread *helper = NULL;
  msg_err its = MSG_ERR_INIT;
  struct part first = {.c = c, .u = c->u, .to = c->ids.n, .err = err};
  struct part second = {.c = c, .u = &spare, .from = c->ids.n / 2, .to = c->ids.n, .err = &its};
  if (c->ids.n >= HALVES_MIN && c->s->store->replicated && msg_mongo_take_spare(c->u, &spare) &&
      msg_thread_start(&helper, "msg-claim", mark_part, &second, NULL) == MSG_OK)
    first.to = second.from;
  mark_part(&first);
  msg_thread_join(helper);
  msg_mongo_give(&spare);
  if (first.rc != MSG_OK || second.rc == MSG_OK)
    return first.rc;
  *err = its;
  return second.rc;
}

int msg_mongo_mark_claimed(msg_mongo_claiming *c, msg_err *err) {
  int rc = MSG_OK;
  msg_oid token = msg_oid_new();
  msg_oid_hex(&token, c->token);
  c->leased = !c->mortal && !c->claim->offered_count && msg_mongo_lease_fits(c->s, c->ids.n);
  if (c->leased)
    rc = msg_mongo_lease_begin(c->s, c->u, c->token, &c->ids, c->claim->lease_ms, err);
  return rc == MSG_OK ? mark_all(c, err) : rc;
}
