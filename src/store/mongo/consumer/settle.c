/* settle.c - what an owner does with a claim. Nothing is deleted: what is done keeps its token and
 * goes by delete_at. Each call leaves its mark, which tells the outcome of each item. A second run
 * leaves alone what the first one did: that may be another's by then. */
#include "store/mongo/consumer/settle.h"

#include "base/mem.h"
#include "store/mongo/catalog/settle_split.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/consumer/consumer.h"
#include "store/mongo/consumer/lapsed.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/lease.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/mongo/lifecycle/sets.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"

static const char *const WHAT[] = {[MSG_SETTLE_ACK] = "ack",
                                   [MSG_SETTLE_RELEASE] = "release",
                                   [MSG_SETTLE_EXTEND] = "extend",
                                   [MSG_SETTLE_REJECT] = "reject",
                                   [MSG_SETTLE_FREE] = "free"};

struct settling {
  msg_mongo_session *s;
  msg_mongo_use *u;
  const msg_actor *actor;
  const msg_settle *how;
  msg_mongo_parts parts;
  bson_t *change;
  int64_t matched; /* by the last run */
  char mark[MSG_OID_HEX + 1];
};

/* ---- the update ---- */

/* All parts by one command. */
static int run(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct settling *w = arg;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, WHAT[w->how->verb]);
  for (size_t i = 0; i < w->parts.n; i++) {
    bson_t filter = BSON_INITIALIZER;
    msg_mongo_append_theirs(&filter, &w->parts, &w->parts.at[i], w->actor->node, w->how->verb);
    msg_mongo_bulk_add(&bulk, &filter, w->change, MSG_MONGO_WRITE_MANY);
    bson_destroy(&filter);
  }
  int rc = msg_mongo_bulk_finish(&bulk, err);
  w->matched = bulk.matched;
  return rc;
}

static int update_with_history(struct settling *w, msg_err *err) {
  const msg_mongo_parts *p = &w->parts;
  msg_mongo_ending *endings = msg_alloc(p->n * sizeof *endings);
  if (!endings)
    return msg_err_nomem(err);
  for (size_t i = 0; i < p->n; i++) {
    bson_t *filter = bson_new();
    msg_mongo_append_theirs(filter, p, &p->at[i], w->actor->node, w->how->verb);
    endings[i] = msg_mongo_ending_of(p, &p->at[i], w->how);
    endings[i].what = WHAT[w->how->verb];
    endings[i].filter = filter;
    endings[i].change = w->change;
    endings[i].mark = w->mark;
    endings[i].policies = w->actor->policies;
  }
  int rc = msg_mongo_end_each(w->s, w->u, endings, p->n, &w->matched, err);
  for (size_t i = 0; i < p->n; i++)
    bson_destroy((bson_t *)endings[i].filter);
  msg_free(endings);
  return rc;
}

static int update(struct settling *w, msg_err *err) {
  const char *what = WHAT[w->how->verb];
  w->change =
      msg_mongo_change_of(w->how, w->mark, w->actor->node, w->actor->settings->max_attempts);
  int rc = w->how->verb != MSG_SETTLE_EXTEND && msg_policies_keep_history(w->actor->policies)
               ? update_with_history(w, err)
               : msg_mongo_write_batch(w->s, w->u, what, w->parts.item_count, run, w, err);
  bson_destroy(w->change);
  return rc;
}

/* ---- leases ---- */

struct breaking {
  const struct settling *w;
  bool plain;
};

static int break_leases(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct breaking *b = arg;
  const msg_mongo_parts *p = &b->w->parts;
  return msg_mongo_leases_break_ids(s, u, WHAT[b->w->how->verb], p->ids, p->item_count, &b->plain,
                                    err);
}

/* Those that are left out because they are of a lease that goes on; others may break it, too. */
static int update_leased(struct settling *w, msg_err *err) {
  struct breaking b = {.w = w};
  int rc = msg_mongo_alone(w->s, w->u, break_leases, &b, err);
  return rc == MSG_OK && b.plain ? update(w, err) : rc;
}

/* ---- whose was done ---- */

static int note_done(void *arg, const bson_t *doc, msg_err *err) {
  struct settling *w = arg;
  msg_oid id;
  (void)err;
  if (!msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  for (size_t i = 0; i < w->parts.item_count; i++) {
    msg_settle_item *item = w->parts.items[i];
    if (msg_oid_cmp(&item->id, &id) != 0)
      continue;
    item->done = true;
    break;
  }
  return MSG_OK;
}

static int find_done(struct settling *w, msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  bson_t *opts = BCON_NEW("projection", "{", "_id", BCON_INT32(1), "}");
  msg_mongo_append_ids(&filter, "_id", "$in", w->parts.ids, w->parts.item_count);
  BSON_APPEND_UTF8(&filter, "sq.mark", w->mark);
  int rc = msg_mongo_each(w->u, w->s->names.messages, WHAT[w->how->verb], &filter, opts, note_done,
                          w, err);
  bson_destroy(opts);
  bson_destroy(&filter);
  return rc;
}

static bool any_done(const struct settling *w) {
  size_t i = 0;
  while (i < w->parts.item_count && !w->parts.items[i]->done)
    i++;
  return i < w->parts.item_count;
}

/* ---- an operator frees what a Java node holds ---- */

struct freeing {
  msg_mongo_ids ids, freed;
};

static int free_work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct freeing *f = arg;
  return msg_mongo_locks_free(s, u, WHAT[MSG_SETTLE_FREE], &f->ids, &f->freed, err);
}

static int free_locks(struct settling *w, msg_err *err) {
  struct freeing f = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < w->parts.item_count; i++)
    if (!w->parts.items[i]->done && msg_mongo_ids_add(&f.ids, &w->parts.items[i]->id) != MSG_OK)
      rc = msg_err_nomem(err);
  if (rc == MSG_OK && f.ids.n)
    rc = msg_mongo_transact(w->s, w->u, WHAT[MSG_SETTLE_FREE], free_work, &f, err);
  for (size_t i = 0; rc == MSG_OK && i < w->parts.item_count; i++)
    if (msg_mongo_ids_have(&f.freed, &w->parts.items[i]->id))
      w->parts.items[i]->done = true;
  msg_mongo_ids_clear(&f.freed);
  msg_mongo_ids_clear(&f.ids);
  return rc;
}

/* ---- the verb ---- */

static int settle(struct settling *w, msg_err *err) {
  int rc = update(w, err);
  if (rc == MSG_OK && w->matched < (int64_t)w->parts.item_count)
    rc = update_leased(w, err);
  if (rc != MSG_OK)
    return rc;
  bool all = w->matched == (int64_t)w->parts.item_count;
  for (size_t i = 0; all && i < w->parts.item_count; i++)
    w->parts.items[i]->done = true;
  if (!all)
    rc = find_done(w, err);
  if (rc == MSG_OK && !all && w->how->verb == MSG_SETTLE_FREE)
    rc = free_locks(w, err);
  if (rc == MSG_OK && !all && w->how->verb == MSG_SETTLE_EXTEND && w->how->allow_lapsed)
    rc = msg_mongo_lapsed_extend(w->s, w->u, w->actor, w->how, w->mark, w->parts.items,
                                 w->parts.item_count, err);
  /* They are settled, whatever comes of this: the sweeper promotes too. */
  if (rc == MSG_OK && any_done(w) && w->how->verb != MSG_SETTLE_EXTEND &&
      msg_mongo_is_grouped(w->s))
    msg_mongo_groups_after(w->s, w->u, w->parts.ids, w->parts.item_count, NULL);
  if (rc == MSG_OK && any_done(w) && w->how->verb != MSG_SETTLE_EXTEND)
    msg_mongo_sets_after_ending(w->s, w->u, w->parts.ids, w->parts.item_count);
  return rc;
}

static int settle_at(msg_mongo_session *at, msg_mongo_use *u, const msg_actor *actor,
                     const msg_settle *how, msg_mongo_piece *piece, msg_err *err) {
  struct settling w = {.s = at, .u = u, .actor = actor, .how = how};
  msg_oid mark = msg_oid_new();
  msg_oid_hex(&mark, w.mark);
  int rc = msg_mongo_parts_of(piece->items, piece->n, &w.parts, err);
  if (rc == MSG_OK)
    rc = settle(&w, err);
  msg_mongo_parts_clear(&w.parts);
  return rc;
}

int msg_mongo_settle(msg_session *base, const msg_actor *actor, const msg_settle *how,
                     msg_settle_item *items, size_t n, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_split split = {0};
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, WHAT[how->verb], &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_split_of(s, &u, items, n, &split, err);
  for (size_t i = 0; rc == MSG_OK && i < split.n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, split.at[i].place);
    rc = settle_at(&at, &u, actor, how, &split.at[i], err);
  }
  msg_mongo_give(&u);
  msg_mongo_split_done(&split, items, n);
  if (rc == MSG_OK)
    msg_mongo_note_settled(s, how->verb, items, n);
  msg_mongo_split_clear(&split);
  if (rc == MSG_OK)
    msg_mongo_note_settle_due(s, how);
  return rc;
}
