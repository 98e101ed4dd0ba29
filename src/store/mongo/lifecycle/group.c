#include "store/mongo/lifecycle/group.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/locks.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/warnings.h"

#define WHAT       "look at groups"
#define REPAIR_MAX 256
#define SAMPLE     32 /* followers read to learn which groups have some */
#define SAMPLES    3  /* of one send */
#define REPAIR_MS  2000
#define AT_ONCE    100 /* groups whose next message one call looks for */

/* ---- the list ---- */

static int compare(const struct msg_mongo_group *a, const char *topic, const char *group) {
  int order = strcmp(a->topic, topic);
  return order ? order : strcmp(a->group, group);
}

/* Where it is, or belongs. */
static size_t position(const msg_mongo_groups *g, const char *topic, const char *group) {
  size_t from = 0, to = g->n;
  while (from < to) {
    size_t middle = from + (to - from) / 2;
    if (compare(&g->at[middle], topic, group) < 0)
      from = middle + 1;
    else
      to = middle;
  }
  return from;
}

struct msg_mongo_group *msg_mongo_groups_add(msg_mongo_groups *g, const char *topic,
                                             const char *group) {
  size_t i = position(g, topic, group);
  if (i < g->n && compare(&g->at[i], topic, group) == 0)
    return &g->at[i];
  struct msg_mongo_group one = {.topic = msg_strdup(topic), .group = msg_strdup(group)};
  if (!one.topic || !one.group || msg_grow(&g->at, &g->cap, g->n + 1, sizeof *g->at) != MSG_OK) {
    msg_free(one.topic);
    msg_free(one.group);
    return NULL;
  }
  memmove(&g->at[i + 1], &g->at[i], (g->n++ - i) * sizeof *g->at);
  g->at[i] = one;
  return &g->at[i];
}

void msg_mongo_groups_clear(msg_mongo_groups *g) {
  for (size_t i = 0; i < g->n; i++) {
    msg_free(g->at[i].topic);
    msg_free(g->at[i].group);
  }
  msg_free(g->at);
  *g = (msg_mongo_groups){0};
}

/* Finds or adds the group of a document. *out is NULL unless the document stands in one. */
static int group_of_document(msg_mongo_groups *groups, const bson_t *doc,
                             struct msg_mongo_group **out, msg_err *err) {
  const char *topic = msg_mongo_get_text(doc, "topic");
  const char *group = msg_mongo_get_text(doc, "sq.group");
  *out = topic && group ? msg_mongo_groups_add(groups, topic, group) : NULL;
  return *out || !topic || !group ? MSG_OK : msg_err_nomem(err);
}

int msg_mongo_groups_add_of(void *groups, const bson_t *doc, msg_err *err) {
  struct msg_mongo_group *added;
  return group_of_document(groups, doc, &added, err);
}

/* Matches the messages of the groups. The filter has a branch for each topic, because the server
 * takes seconds with one for each of 1,000 groups. `also` stands in each branch, or no partial
 * index would serve it. */
static bson_t *in_groups(const msg_mongo_groups *g, const bson_t *also) {
  char **names = bson_malloc(g->n * sizeof *names);
  msg_auto_bson *branches = bson_new();
  uint32_t count = 0;
  for (size_t i = 0; i < g->n;) {
    const char *topic = g->at[i].topic;
    size_t n = 0;
    for (; i < g->n && strcmp(g->at[i].topic, topic) == 0; i++)
      names[n++] = g->at[i].group;
    msg_mongo_append_item(
        branches, &count,
        MSG_BSON({"topic": Text(topic), "sq.group": {"$in": Texts(names, n)}, ...Doc(also)}));
  }
  bson_free(names);
  return MSG_BSON({"$or": [...Doc(branches)]});
}

static bson_t *heads_of(const msg_mongo_groups *g) {
  msg_auto_bson *head = MSG_BSON({"sq.head": true});
  return in_groups(g, head);
}

/* ---- which have a head ---- */

static int note_head(void *arg, const bson_t *doc, msg_err *err) {
  struct msg_mongo_group *g;
  int rc = group_of_document(arg, doc, &g, err);
  if (g)
    g->head = true;
  return rc;
}

/* Sets `head` of a list that is not empty. */
static int find_heads(msg_mongo_session *s, msg_mongo_use *u, void *groups, msg_err *err) {
  msg_auto_bson *filter = heads_of(groups);
  msg_auto_bson *opts = MSG_BSON({"projection": {"topic": 1, "sq.group": 1}});
  return msg_mongo_each(u, s->names.messages, WHAT, filter, opts, note_head, groups, err);
}

static int copy_headless(const msg_mongo_groups *g, msg_mongo_groups *out, msg_err *err) {
  for (size_t i = 0; i < g->n; i++)
    if (!g->at[i].head && !msg_mongo_groups_add(out, g->at[i].topic, g->at[i].group))
      return msg_err_nomem(err);
  return MSG_OK;
}

static bson_t *new_follower_filter(const msg_mongo_session *s) {
  bson_t *waits = MSG_BSON({"sq.state": "blocked"});
  msg_mongo_append_alive(waits, msg_mongo_now_ms(s->store));
  return waits;
}

/* Sets `head` of some of the groups that have only followers. */
static int find_followed(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                         msg_err *err) {
  msg_mongo_groups headless = {0};
  int rc = copy_headless(g, &headless, err);
  if (rc == MSG_OK) {
    msg_auto_bson *waits = new_follower_filter(s), *filter = in_groups(&headless, waits);
    msg_auto_bson *opts =
        MSG_BSON({"projection": {"topic": 1, "sq.group": 1}, "limit": Long(SAMPLE)});
    rc = msg_mongo_each(u, s->names.messages, WHAT, filter, opts, note_head, g, err);
  }
  msg_mongo_groups_clear(&headless);
  return rc;
}

static size_t count_headless(const msg_mongo_groups *g) {
  size_t n = 0;
  for (size_t i = 0; i < g->n; i++)
    n += !g->at[i].head;
  return n;
}

/* Very many messages may wait in a group, so a sample may show only one. Mostly few groups are
 * between two heads. Where many are, all begin with a follower, which is never wrong. */
int msg_mongo_groups_occupied(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                              msg_err *err) {
  int rc = find_heads(s, u, g, err);
  for (int i = 0; rc == MSG_OK && i < SAMPLES; i++) {
    size_t before = count_headless(g);
    if (before > 0)
      rc = find_followed(s, u, g, err);
    if (count_headless(g) == before)
      return rc;
  }
  for (size_t i = 0; i < g->n; i++)
    g->at[i].head = true;
  return rc;
}

/* ---- the first or last message of each group ---- */

enum { OLDEST = 1, NEWEST = -1 };

/* Selects, in each group, the oldest or the newest of the messages that match `filter`. */
struct end_query {
  const char *collection;
  const msg_mongo_groups *groups;
  const bson_t *filter;
  int direction;
};

/* These stages use sq_group, so their cost does not depend on the length of the group. */
static msg_mongo_source read_end(const void *query, size_t i) {
  const struct end_query *q = query;
  bson_t *stages = MSG_BSON([
    {"$match": Take(in_groups(&(msg_mongo_groups){.at = &q->groups->at[i], .n = 1}, q->filter))},
    {"$sort": {"sq.sent": Int32(q->direction), "sq.turn": Int32(q->direction),
               "_id": Int32(q->direction)}},
    {"$limit": 1},
    {"$project": {"topic": 1, "sq.group": 1, "sq.sent": 1}}]);
  return (msg_mongo_source){q->collection, stages};
}

static int query_ends(msg_mongo_use *u, const struct end_query *q, msg_mongo_row_fn row, void *arg,
                      msg_err *err) {
  /* PoppyDB would read the whole collection for each $unionWith. */
  const size_t most = u->store->poppydb ? 1 : AT_ONCE;
  int rc = MSG_OK;
  for (size_t from = 0; rc == MSG_OK && from < q->groups->n; from += most) {
    msg_auto_bson *pipeline =
        msg_mongo_unite(read_end, q, from, BSON_MIN(from + most, q->groups->n)).stages;
    rc = msg_mongo_each(u, q->collection, WHAT, pipeline, NULL, row, arg, err);
  }
  return rc;
}

static int note_newest(void *arg, const bson_t *doc, msg_err *err) {
  struct msg_mongo_group *g;
  int rc = group_of_document(arg, doc, &g, err);
  if (g)
    g->not_before_ms = msg_clock_add(msg_mongo_get_int(doc, "sq.sent", 0), 1);
  return rc;
}

/* Dead letters and acknowledged messages count too, because both can return to their group. */
int msg_mongo_groups_find_ends(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                               int64_t from_ms, msg_err *err) {
  msg_auto_bson *later = MSG_BSON({"sq.sent": {"$gte": Long(from_ms)}});
  msg_auto_bson *filter = in_groups(g, later);
  const struct end_query newest = {s->names.messages, g, later, NEWEST};
  bool any = false;
  for (size_t i = 0; i < g->n; i++)
    g->at[i].not_before_ms = from_ms;
  const msg_mongo_attempt work = msg_mongo_suspend(u);
  /* While the clocks agree there is seldom a later message, and one query settles all groups. */
  int rc = msg_mongo_any(u, s->names.messages, WHAT, filter, NULL, &any, err);
  if (any)
    rc = query_ends(u, &newest, note_newest, g, err);
  u->attempt = work;
  return rc;
}

/* ---- promotion ---- */

/* The next job of each group, divided by whether its topic has fair_groups. */
struct promotion {
  msg_policies *policies;
  msg_mongo_ids plain, fair;
};

static int note_next(void *arg, const bson_t *doc, msg_err *err) {
  struct promotion *p = arg;
  bool fair =
      msg_policies_merge(p->policies, msg_mongo_get_text(doc, "topic"), MSG_POLICY_FAIR_GROUPS)
          .fair_groups;
  return msg_mongo_note_id(fair ? &p->fair : &p->plain, doc, err);
}

static void add_promotions(msg_mongo_bulk *bulk, const msg_mongo_ids *ids, bool fair) {
  msg_auto_bson *change = ids->n > 0 ? msg_mongo_change_promote(fair) : NULL;
  for (size_t i = 0; i < ids->n; i++) {
    msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&ids->at[i]), "sq.state": "blocked"});
    msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_WRITE_ONE);
  }
}

/* A group that has a head refuses a second one (11000). */
static int crown(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct promotion *p = arg;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, "promote in groups");
  add_promotions(&bulk, &p->plain, false);
  add_promotions(&bulk, &p->fair, true);
  const int rc = msg_mongo_bulk_finish(&bulk, err);
  return rc == MSG_EXISTS ? MSG_OK : rc;
}

/* The index sq_head alone would not do to keep out a second head: it may be lost, and could then
 * never be made again. */
int msg_mongo_groups_promote(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                             msg_err *err) {
  msg_mongo_groups headless = {0};
  struct promotion p = {0};
  int rc = g->n ? msg_mongo_alone(s, u, find_heads, g, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = copy_headless(g, &headless, err);
  if (rc == MSG_OK && headless.n > 0 && msg_store_may_have_fair_groups(&s->store->base))
    rc = msg_mongo_policies_load(s, u, &p.policies, err);
  msg_auto_bson *waits = new_follower_filter(s);
  const struct end_query oldest = {s->names.messages, &headless, waits, OLDEST};
  if (rc == MSG_OK)
    rc = query_ends(u, &oldest, note_next, &p, err);
  if (rc == MSG_OK && p.plain.n + p.fair.n > 0)
    rc = msg_mongo_alone(s, u, crown, &p, err);
  msg_mongo_ids_clear(&p.plain);
  msg_mongo_ids_clear(&p.fair);
  msg_policies_release(p.policies);
  msg_mongo_groups_clear(&headless);
  return rc;
}

/* ---- after a change ---- */

int msg_mongo_groups_find(msg_mongo_session *s, msg_mongo_use *u, const bson_t *filter,
                          msg_mongo_groups *g, msg_err *err) {
  msg_auto_bson *grouped = MSG_BSON({...Doc(filter), "sq.group": {"$exists": true}});
  msg_auto_bson *opts = MSG_BSON({"projection": {"topic": 1, "sq.group": 1}});
  return msg_mongo_each(u, s->names.messages, WHAT, grouped, opts, msg_mongo_groups_add_of, g, err);
}

int msg_mongo_groups_after(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *ids, size_t n,
                           msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids, n)}});
  msg_mongo_groups g = {0};
  int rc = msg_mongo_groups_find(s, u, filter, &g, err);
  if (rc == MSG_OK)
    rc = msg_mongo_groups_promote(s, u, &g, err);
  msg_mongo_groups_clear(&g);
  return rc;
}

/* A Java node may be at work on a head that bears no mark yet: only its lock tells. */
int msg_mongo_groups_reorder(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                             msg_err *err) {
  if (g->n == 0)
    return MSG_OK;
  msg_auto_bson *filter = heads_of(g), *change = msg_mongo_change_yield();
  msg_mongo_locks locks = {0};
  msg_mongo_places place = {&s->place, 1, 1};
  int rc = msg_mongo_locks_read(u, &place, NULL, msg_mongo_now_ms(s->store), &locks, err);
  msg_mongo_append_unlocked(filter, &locks);
  if (rc == MSG_OK)
    rc = msg_mongo_update(u, s->names.messages, "reorder groups", filter, change, NULL, err);
  msg_mongo_locks_clear(&locks);
  return rc == MSG_OK ? msg_mongo_groups_promote(s, u, g, err) : rc;
}

/* ---- heads that Java nodes took ---- */

struct passing {
  msg_mongo_ids ids;
  msg_mongo_ids held; /* still locked: at work */
};

/* A head with a mark and no state of ours. */
static bson_t *passed_heads(void) {
  return MSG_BSON({"sq.head": true, "sq.state": null, "processed_by.0": {"$exists": true}});
}

static int find_passed(msg_mongo_session *s, msg_mongo_use *u, struct passing *p, msg_err *err) {
  msg_auto_bson *filter = passed_heads();
  msg_auto_bson *opts =
      MSG_BSON({"projection": {"_id": 1}, "limit": Long(REPAIR_MAX), "hint": "sq_head"});
  int rc =
      msg_mongo_each(u, s->names.messages, WHAT, filter, opts, msg_mongo_note_id, &p->ids, err);
  if (rc != MSG_OK || p->ids.n == 0)
    return rc;
  msg_auto_bson *locks = MSG_BSON({"_id": {"$in": ObjectIds(p->ids.at, p->ids.n)}});
  msg_mongo_append_alive(locks, msg_mongo_now_ms(s->store));
  return msg_mongo_find_ids(u, s->names.locks, WHAT, locks, &p->held, err);
}

static int pass_on(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids, msg_err *err) {
  msg_auto_bson *filter =
      MSG_BSON({...Take(passed_heads()), "_id": {"$in": ObjectIds(ids->at, ids->n)}});
  msg_auto_bson *change = MSG_BSON({"$unset": {"sq.head": 1}});
  int rc = msg_mongo_update(u, s->names.messages, WHAT, filter, change, NULL, err);
  return rc == MSG_OK ? msg_mongo_groups_after(s, u, ids->at, ids->n, err) : rc;
}

int msg_mongo_groups_pass(msg_mongo_session *s, msg_mongo_use *u, int *moved, msg_err *err) {
  struct passing p = {0};
  msg_mongo_ids free_ = {0};
  int rc = find_passed(s, u, &p, err);
  for (size_t i = 0; rc == MSG_OK && i < p.ids.n; i++)
    if (!msg_mongo_ids_have(&p.held, &p.ids.at[i]) &&
        msg_mongo_ids_add(&free_, &p.ids.at[i]) != MSG_OK)
      rc = msg_err_nomem(err);
  if (rc == MSG_OK && free_.n)
    rc = pass_on(s, u, &free_, err);
  *moved = rc == MSG_OK ? (int)free_.n : 0;
  msg_mongo_ids_clear(&free_);
  msg_mongo_ids_clear(&p.ids);
  msg_mongo_ids_clear(&p.held);
  return rc;
}

/* ---- repair ---- */

/* A claim must learn of a lost index, because it then makes the index again. */
int msg_mongo_groups_drop_refusal(msg_mongo_session *s, const msg_mongo_use *u, int rc,
                                  const msg_err *err) {
  if (!msg_mongo_is_refusal(rc) || u->lacks_index)
    return rc;
  if (err)
    msg_mongo_warn(s->store, MSG_MONGO_WARN_GROUPS, err->text);
  return MSG_OK;
}

static int note_headless(msg_mongo_groups *g, const bson_t *doc, msg_err *err) {
  const char *topic = msg_mongo_get_text(doc, "_id.t"), *group = msg_mongo_get_text(doc, "_id.g");
  if (!topic || !group || msg_mongo_groups_add(g, topic, group))
    return MSG_OK;
  return msg_err_nomem(err);
}

int msg_mongo_groups_repair(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  msg_auto_bson *pipeline = MSG_BSON([
    {"$match": {"sq.group": {"$exists": true}}},
    {"$group": {"_id": {"t": "$topic", "g": "$sq.group"},
                "heads": {"$sum": {"$cond": ["$sq.head", 1, 0]}},
                "waiting": {"$sum": {"$cond": [{"$eq": ["$sq.state", "blocked"]}, 1, 0]}}}},
    {"$match": {"heads": 0, "waiting": {"$gt": 0}}},
    {"$limit": Int32(REPAIR_MAX)}]);
  msg_auto_bson *opts = MSG_BSON({"maxTimeMS": Int32(REPAIR_MS), "hint": "sq_group"});
  mongoc_cursor_t *cursor = msg_mongo_cursor(u, s->names.messages, pipeline, opts);
  msg_mongo_groups g = {0};
  const bson_t *doc;
  bson_error_t error;
  int rc = MSG_OK;
  while (rc == MSG_OK && mongoc_cursor_next(cursor, &doc))
    rc = note_headless(&g, doc, err);
  /* The next repair makes up for a timeout, or for an index that is still being built. */
  if (mongoc_cursor_error_document(cursor, &error, &doc) && error.code != MSG_MONGO_BAD_VALUE &&
      msg_mongo_is_refusal(msg_mongo_classify(&error, doc, MSG_MONGO_READ).rc))
    rc = msg_mongo_fail(s->store, WHAT, &error, doc, err);
  mongoc_cursor_destroy(cursor);
  if (rc == MSG_OK)
    rc = msg_mongo_groups_promote(s, u, &g, err);
  msg_mongo_groups_clear(&g);
  return rc;
}
