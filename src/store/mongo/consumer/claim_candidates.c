/* claim_candidates.c - steps 1 and 2 of a claim: what is ready, by sq_claim, less what is locked.
 */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/read.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/format/query.h"
#include "store/mongo/format/search_query.h"
#include "store/mongo/lifecycle/dead_letters.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/quarantine.h"

#define PAGE_MIN 32
#define PAGES    64
#define JAVA_MS  60000

#define SELECTION_BATCH 256 /* documents in one reply to a claim with a selector */
/* With a search, the server may have to read hundreds of documents for each one of the reply. */
#define SEARCH_BATCH 64

/* ---- 1. candidates ---- */

void msg_mongo_append_ready(bson_t *filter, const msg_mongo_claiming *c, char *const *topics,
                            size_t n) {
  const bool offers = c->among_offers, unnamed = !offers && msg_mongo_is_unnamed(c->s);
  const bool takes_empty = c->s->place->kind == MSG_MONGO_TOPIC;
  if (unnamed)
    msg_mongo_append_topics(filter, topics, n);
  MSG_BSON_APPEND(filter, {
    If(offers) "_id": {"$in": ObjectIds(c->claim->offered, c->claim->offered_count)},
    If(!unnamed) "topic": {"$in": [...Texts(topics, n), If(offers) null]},
    "exclusive": true,
    If(!offers) "_id": {"$type": "objectId"},
    "processed_by": {"$in": [null, []]},
    "recipients": {"$in": [Text(c->actor->node), null, If(takes_empty) []]}});
  msg_mongo_append_alive(filter, c->now_ms);
  msg_mongo_append_not_skipped(filter, c->s);
}

msg_mongo_candidate msg_mongo_candidate_of(const bson_t *doc) {
  msg_mongo_candidate x = {.priority = msg_mongo_get_int(doc, "priority", MSG_PRIORITY_DEFAULT),
                           .at_ms = msg_mongo_get_int(doc, "timestamp", 0),
                           .is_new = msg_mongo_get_int(doc, "sq.attempts", 0) == 0 &&
                                     !msg_mongo_get_text(doc, "sq.group")};
  (void)msg_mongo_get_oid(doc, "_id", &x.id);
  return x;
}

static int read_sharing(const msg_mongo_claiming *c, const bson_t *doc, msg_mongo_candidate *x,
                        msg_err *err) {
  msg_message job;
  const int rc = msg_mongo_message(doc, c->now_ms, true, &job, err);
  if (rc != MSG_OK)
    return rc;
  x->sharing = msg_claim_batch_sharing(c->claim->batch, &job);
  x->bytes = msg_mongo_document_bytes(doc);
  msg_message_clear(&job);
  return MSG_OK;
}

static int note_candidate(void *arg, const bson_t *doc, msg_err *err) {
  msg_mongo_claiming *c = arg;
  msg_mongo_candidate x = msg_mongo_candidate_of(doc);
  if (c->claim->max_priority && x.priority > *c->claim->max_priority)
    return MSG_OK;
  c->seen++;
  if (!msg_mongo_get_oid(doc, "_id", &(msg_oid){0}))
    return MSG_OK;
  if (msg_mongo_get_text(doc, "sq.group"))
    msg_mongo_note_grouped(c->s);
  bson_iter_t life;
  if (bson_iter_init_find(&life, doc, "delete_at") && !BSON_ITER_HOLDS_NULL(&life)) {
    int rc = MSG_OK;
    c->mortal = true;
    /* The mark would never match this document. As a candidate it forces another round. */
    if (!BSON_ITER_HOLDS_DATE_TIME(&life))
      rc = msg_mongo_quarantine(c->s, c->u, &x.id, "delete_at is not a date", err);
    if (rc != MSG_OK)
      return rc;
  }
  if (!c->peeks &&
      msg_mongo_get_int(doc, "sq.attempts", 0) >=
          msg_mongo_get_int(doc, "sq.max_attempts", c->actor->settings->max_attempts)) {
    c->moves_dying |= msg_mongo_sender_deletes(doc);
    return msg_mongo_ids_add(&c->dying, &x.id) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  }
  if (msg_grow(&c->at, &c->cap, c->n + 1, sizeof *c->at) != MSG_OK)
    return msg_err_nomem(err);
  const int rc = msg_mongo_claim_may_be_cut(c->claim) ? read_sharing(c, doc, &x, err) : MSG_OK;
  c->at[c->n++] = x;
  return rc;
}

/* One page of a claim with a selector. The client skips and limits, because only it can test. */
struct selection {
  msg_mongo_claiming *c;
  int64_t skip, limit;
};

/* MSG_NOTFOUND ends the query when the page is full. */
static int note_selected(void *arg, const bson_t *doc, msg_err *err) {
  struct selection *page = arg;
  const msg_selector *selector = &page->c->claim->selector;
  msg_message m;
  bool passes = false;
  int rc = msg_mongo_message(doc, page->c->now_ms, true, &m, err);
  if (rc != MSG_OK)
    return rc;
  rc = selector->test(selector->arg, &m, &passes, err);
  msg_message_clear(&m);
  if (rc != MSG_OK || !passes || page->skip-- > 0)
    return rc;
  rc = note_candidate(page->c, doc, err);
  return rc == MSG_OK && --page->limit == 0 ? MSG_NOTFOUND : rc;
}

static int query_candidates(msg_mongo_claiming *c, char *const *topics, size_t n, int64_t skip,
                            int64_t limit, msg_err *err) {
  const char *messages = c->s->names.messages;
  msg_auto_bson *filter = bson_new();
  msg_mongo_append_ready(filter, c, topics, n);
  msg_auto_bson *opts = MSG_BSON({"sort": {"priority": 1, "timestamp": 1, "_id": 1},
                                  "hint": Name(c->among_offers ? "_id_" : "sq_claim")});
  c->seen = 0;
  if (c->claim->selector.test) {
    struct selection page = {c, skip, limit};
    msg_auto_bson *search =
        msg_mongo_search_query(c->claim->selector.search, "sq.type", !c->s->store->poppydb);
    MSG_BSON_APPEND(filter, {If(search) "$and": [Doc(search)]});
    BSON_APPEND_INT32(opts, "batchSize", search ? SEARCH_BATCH : SELECTION_BATCH);
    return msg_mongo_each(c->u, messages, "claim", filter, opts, note_selected, &page, err);
  }
  const bool cuts = msg_mongo_claim_may_be_cut(c->claim);
  const bool sizes = cuts && c->claim->batch->n + c->claim->count > c->claim->batch->slots;
  MSG_BSON_APPEND(opts, {"projection": {
    "priority": 1, "timestamp": 1, "sq.attempts": 1, "sq.max_attempts": 1, "sq.group": 1,
    "delete_at": 1, "timing_out": 1, "sq.own": 1,
    If(cuts) ...{"topic": 1, "name": 1, "exclusive": 1, "sq.lapsed.attempts": 1,
                 "delete_after_processing": 1, "map_value._call": 1},
    If(sizes) "sq_bytes": {"$bsonSize": "$$ROOT"}}});
  msg_mongo_append_limit(opts, limit);
  if (skip)
    BSON_APPEND_INT64(opts, "skip", skip);
  return msg_mongo_each(c->u, messages, "claim", filter, opts, note_candidate, c, err);
}

int msg_mongo_candidate_cmp(const void *a, const void *b) {
  const msg_mongo_candidate *x = a, *y = b;
  if (x->priority != y->priority)
    return x->priority < y->priority ? -1 : 1;
  if (x->at_ms != y->at_ms)
    return x->at_ms < y->at_ms ? -1 : 1;
  return msg_oid_cmp(&x->id, &y->id);
}

/* One page over all topics, in order. Few topics go into one query; of many the best of each
 * part. */
static int page(msg_mongo_claiming *c, int64_t skip, int64_t limit, msg_err *err) {
  int rc = MSG_OK;
  size_t most = 0;
  c->n = 0;
  if (c->among_offers)
    return query_candidates(c, c->topics.at, c->topics.n, skip, limit, err);
  for (size_t i = 0; rc == MSG_OK && i < c->topics.n; i += MSG_MONGO_TOPICS_MAX) {
    size_t n = c->topics.n - i;
    n = n < MSG_MONGO_TOPICS_MAX ? n : MSG_MONGO_TOPICS_MAX;
    rc = query_candidates(c, c->topics.at + i, n, skip, limit, err);
    most = c->seen > most ? c->seen : most;
  }
  c->seen = most;
  if (c->n > 1 && c->topics.n > MSG_MONGO_TOPICS_MAX)
    qsort(c->at, c->n, sizeof *c->at, msg_mongo_candidate_cmp);
  return rc;
}

/* ---- 2. locks ---- */

void msg_mongo_note_locked(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  s->place->locked_at_ms = msg_clock_mono_ms();
  msg_mutex_unlock(s->store->mtx);
}

int msg_mongo_read_locks(msg_mongo_claiming *c, const msg_mongo_ids *ids, msg_mongo_ids *locked,
                         msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids->at, ids->n)}});
  msg_mongo_append_alive(filter, c->now_ms);
  msg_auto_bson *opts = MSG_BSON({"projection": {"_id": 1}});
  msg_mongo_ids_clear(locked);
  int rc = msg_mongo_each(c->u, c->s->names.locks, "claim", filter, opts, msg_mongo_note_id, locked,
                          err);
  if (locked->n)
    msg_mongo_note_locked(c->s);
  return rc;
}

bool msg_mongo_meets_locks(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  int64_t at_ms = s->place->locked_at_ms;
  msg_mutex_unlock(s->store->mtx);
  return at_ms && msg_clock_mono_ms() - at_ms < JAVA_MS;
}

/* The first `count` of the page that nobody has locked go to c->ids. */
static int choose(msg_mongo_claiming *c, size_t count, msg_err *err) {
  msg_mongo_ids all = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < c->n; i++)
    rc = msg_mongo_ids_add(&all, &c->at[i].id);
  if (rc != MSG_OK)
    rc = msg_err_nomem(err);
  else if (all.n && msg_mongo_meets_locks(c->s)) /* Otherwise the read after the mark suffices. */
    rc = msg_mongo_read_locks(c, &all, &c->locked, err);
  for (size_t i = 0; rc == MSG_OK && i < all.n && c->ids.n < count; i++)
    if (!msg_mongo_ids_have(&c->locked, &all.at[i]) &&
        msg_mongo_ids_add(&c->ids, &all.at[i]) != MSG_OK)
      rc = msg_err_nomem(err);
  msg_mongo_ids_clear(&all);
  return rc;
}

/* Pages on while everything is locked. */
int msg_mongo_find_free(msg_mongo_claiming *c, size_t count, msg_err *err) {
  int64_t skip = 0;
  int64_t limit = count > INT32_MAX ? INT32_MAX : (int64_t)count;
  for (int i = 0; i < PAGES; i++) {
    int rc = page(c, skip, limit, err);
    if (rc == MSG_OK)
      rc = choose(c, count, err);
    if (rc != MSG_OK || c->ids.n || c->dying.n || (int64_t)c->seen < limit)
      return rc;
    skip += limit;
    limit = limit < PAGE_MIN ? PAGE_MIN : 4 * limit;
  }
  return MSG_OK;
}
