#include "store/mongo/consumer/settle_unit.h"

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/write.h"
#include "store/mongo/consumer/settle.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/lease.h"
#include "store/mongo/lifecycle/locks.h"

#define WHAT       "commit"
#define RECLAIM_MS 10000 /* A late acknowledgement is applied under a lease of this length. */

/* The jobs of one settlement that have the same token and collection. */
typedef struct claim {
  const struct msg_unit_settle *settle;
  const msg_mongo_parts *parts;
  const msg_mongo_part *part;
} claim;

typedef struct settling {
  msg_mongo_session *s;
  msg_mongo_use *u;
  const msg_unit *unit;
  size_t *found;              /* This counts, for each settlement, the jobs that were located. */
  char mark[MSG_OID_HEX + 1]; /* Released and freed jobs get this mark. */
  /* These claims wait for the next bulk write. Each has the ending with the same index. */
  claim claims[MSG_MONGO_BULK_ENDINGS];
  msg_mongo_ending endings[MSG_MONGO_BULK_ENDINGS];
  size_t n;
} settling;

static const msg_oid *ids_of(const claim *c) {
  return c->parts->ids + c->part->first;
}

/* Matches the jobs that have the claim's token, whether or not its lease has ended. */
static void append_same_token(bson_t *filter, const claim *c) {
  msg_mongo_append_theirs(filter, c->parts, c->part, c->settle->node, MSG_SETTLE_FREE);
  BSON_APPEND_UTF8(filter, "sq.token", c->part->token);
}

/* --- claims that have ended ------------------------------------------------------------------ */

static int claims_ended(const claim *claims, size_t n, size_t ended, size_t jobs, msg_err *err) {
  char hex[MSG_OID_HEX + 1], which[128] = "";
  msg_oid_hex(ids_of(claims), hex);
  if (n == 1) /* The reply to a bulk write does not say which statement has matched nothing. */
    bson_snprintf(which, sizeof which, " of token '%s', such as message %s,", claims->part->token,
                  hex);
  return msg_err_set(err, MSG_LOCKED,
                     "commit: %zu of %zu claims%s have ended since they were settled in this "
                     "transaction: claim again, with a longer lease",
                     ended, jobs, which);
}

/* Takes the jobs back under their old token, whoever has them now, unless they are done. A message
 * that was sent later than they were merely reuses an id, and is left alone. The time of the ack
 * cannot tell that, because a sender's clock may be ahead. */
static void add_reclaim(msg_mongo_bulk *bulk, const claim *c) {
  int64_t later_ms = msg_clock_add(c->settle->last_sent_ms, 1); /* A stored time may be a double. */
  bson_t *filter =
      BCON_NEW("exclusive", BCON_BOOL(true), "sq.state", "{", "$ne", "done", "}", "$or", "[", "{",
               "sq.sent", "{", "$lt", BCON_INT64(later_ms), "}", "}", "{", "sq.sent", BCON_NULL,
               "timestamp", "{", "$lt", BCON_INT64(later_ms), "}", "}", "]");
  bson_t *change = msg_mongo_change_claim(c->settle->node, c->part->token, RECLAIM_MS,
                                          c->settle->max_attempts, true);
  msg_mongo_append_ids(filter, "_id", "$in", ids_of(c), c->part->n);
  msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_WRITE_MANY);
  bson_destroy(change);
  bson_destroy(filter);
}

/* The host has committed the work, so an ack from the outbox holds even after its lease has ended.
 * On a slow link, the new lease too can end while the jobs are read for their runs. */
static int acknowledge_late(settling *w, size_t first, size_t n, msg_err *err) {
  msg_mongo_ending acks[MSG_MONGO_BULK_ENDINGS];
  size_t count = 0;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(w->u, w->s->names.messages, "relay");
  for (size_t i = first; i < first + n; i++) {
    if (w->endings[i].how->verb != MSG_SETTLE_ACK)
      continue;
    add_reclaim(&bulk, &w->claims[i]);
    bson_t *filter = (bson_t *)w->endings[i].filter;
    bson_reinit(filter);
    append_same_token(filter, &w->claims[i]);
    acks[count++] = w->endings[i];
  }
  int64_t matched = 0;
  int rc = msg_mongo_bulk_finish(&bulk, err);
  return rc == MSG_OK && count > 0 ? msg_mongo_end_bulk(w->s, w->u, acks, count, &matched, err)
                                   : rc;
}

/* --- bulk writes ----------------------------------------------------------------------------- */

/* A settled job matches none of the later writes here, so it is counted once and gets one run. */
static int write_bulk(settling *w, size_t first, size_t n, msg_err *err) {
  msg_mongo_ids ids = {0};
  int64_t matched = 0;
  bool repeats = false;
  int rc = MSG_OK;
  for (const claim *c = &w->claims[first]; c < &w->claims[first + n]; c++)
    for (size_t i = 0; rc == MSG_OK && i < c->part->n; i++)
      rc = msg_mongo_ids_add(&ids, &ids_of(c)[i]);
  rc = rc == MSG_OK ? msg_mongo_end_bulk(w->s, w->u, &w->endings[first], n, &matched, err)
                    : msg_err_nomem(err);
  if (rc == MSG_OK && matched < (int64_t)ids.n)
    rc = msg_mongo_leases_break_ids(w->s, w->u, WHAT, ids.at, ids.n, &repeats, err);
  if (rc == MSG_OK && repeats)
    rc = msg_mongo_end_bulk(w->s, w->u, &w->endings[first], n, &matched, err);
  if (rc == MSG_OK && matched < (int64_t)ids.n)
    rc = w->unit->receipt ? acknowledge_late(w, first, n, err)
                          : claims_ended(&w->claims[first], n, ids.n - (size_t)matched, ids.n, err);
  msg_mongo_ids_clear(&ids);
  return rc;
}

static void clear_claims(settling *w) {
  for (; w->n > 0; w->n--) {
    bson_destroy((bson_t *)w->endings[w->n - 1].filter);
    bson_destroy((bson_t *)w->endings[w->n - 1].change);
  }
}

static int flush_claims(settling *w, msg_err *err) {
  int rc = MSG_OK;
  for (size_t first = 0, n = 0; rc == MSG_OK && first < w->n; first += n) {
    n = msg_mongo_bulk_length(&w->endings[first], w->n - first);
    rc = write_bulk(w, first, n, err);
  }
  clear_claims(w);
  return rc;
}

static int add_claim(settling *w, claim c, msg_err *err) {
  const msg_settle *how = &c.settle->how;
  bson_t *filter = bson_new();
  if (how->verb == MSG_SETTLE_FREE && w->unit->receipt) /* This spares a later claim. */
    append_same_token(filter, &c);
  else
    msg_mongo_append_theirs(filter, c.parts, c.part, c.settle->node, how->verb);
  msg_mongo_ending *e = &w->endings[w->n];
  *e = msg_mongo_ending_of(c.parts, c.part, how);
  e->what = WHAT;
  e->filter = filter;
  /* An acknowledgement or a rejection is marked with its token, by which it can be undone. */
  e->mark = how->verb == MSG_SETTLE_ACK || how->verb == MSG_SETTLE_REJECT ? c.part->token : w->mark;
  e->change = msg_mongo_change_of(how, e->mark, c.settle->node, c.settle->max_attempts);
  w->claims[w->n++] = c;
  return w->n == MSG_MONGO_BULK_ENDINGS ? flush_claims(w, err) : MSG_OK;
}

/* A claim without a token is the lock of a Java node. It does not matter if that is gone. */
static int free_locks(settling *w, claim c, msg_err *err) {
  const msg_mongo_ids ids = {.at = c.parts->ids + c.part->first, .n = c.part->n};
  msg_mongo_ids freed = {0};
  int rc = flush_claims(w, err);
  if (rc == MSG_OK)
    rc = msg_mongo_locks_free(w->s, w->u, WHAT, &ids, &freed, err);
  msg_mongo_ids_clear(&freed);
  return rc;
}

/* --- the unit -------------------------------------------------------------------------------- */

/* The piece has its items in the order of the settlements. */
static int settle_piece(settling *w, const msg_mongo_piece *piece, msg_err *err) {
  const msg_unit *unit = w->unit;
  msg_mongo_parts *parts = msg_zalloc(unit->settle_count * sizeof *parts);
  if (!parts)
    return msg_err_nomem(err);
  int rc = MSG_OK;
  for (size_t i = 0, next = 0, numbered = 0; rc == MSG_OK && i < unit->settle_count; i++) {
    size_t first = next;
    numbered += unit->settles[i].n;
    while (next < piece->n && piece->from[next] < numbered)
      next++;
    w->found[i] += next - first;
    if (next > first)
      rc = msg_mongo_parts_of(piece->items + first, next - first, &parts[i], err);
    for (size_t k = 0; rc == MSG_OK && k < parts[i].n; k++) {
      claim c = {&unit->settles[i], &parts[i], &parts[i].at[k]};
      rc = c.part->token[0] ? add_claim(w, c, err) : free_locks(w, c, err);
    }
  }
  if (rc == MSG_OK)
    rc = flush_claims(w, err);
  clear_claims(w);
  for (size_t i = 0; i < unit->settle_count; i++)
    msg_mongo_parts_clear(&parts[i]);
  msg_free(parts);
  return rc;
}

int msg_mongo_settle_unit(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                          const msg_mongo_split *split, msg_err *err) {
  if (unit->settle_count == 0)
    return MSG_OK;
  settling w = {
      .s = s, .u = u, .unit = unit, .found = msg_zalloc(unit->settle_count * sizeof *w.found)};
  if (!w.found)
    return msg_err_nomem(err);
  msg_oid mark = msg_oid_new();
  msg_oid_hex(&mark, w.mark);
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < split->n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, split->at[i].place);
    w.s = &at;
    rc = settle_piece(&w, &split->at[i], err);
  }
  for (size_t i = 0; rc == MSG_OK && !unit->receipt && i < unit->settle_count; i++) {
    const struct msg_unit_settle *settle = &unit->settles[i];
    if (w.found[i] < settle->n && settle->how.verb != MSG_SETTLE_FREE)
      rc = msg_err_set(err, MSG_LOCKED,
                       "commit: %zu of %zu messages that were settled in this transaction are gone",
                       settle->n - w.found[i], settle->n);
  }
  msg_free(w.found);
  return rc;
}
