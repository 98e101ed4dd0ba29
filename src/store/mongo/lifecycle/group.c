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
#include "store/mongo/client/read.h"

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

int msg_mongo_groups_add_of(msg_mongo_groups *g, const bson_t *doc, msg_err *err) {
  const char *group = msg_mongo_get_text(doc, "sq.group");
  const char *topic = msg_mongo_get_text(doc, "topic");
  if (!group || !topic || msg_mongo_groups_add(g, topic, group))
    return MSG_OK;
  return msg_err_nomem(err);
}

/* The groups of the topic that begins at number i. Returns where the next topic begins. */
static size_t append_of_topic(bson_t *doc, const msg_mongo_groups *g, size_t i) {
  const char *topic = g->at[i].topic, *k;
  bson_t in, names;
  char buffer[16];
  BSON_APPEND_UTF8(doc, "topic", topic);
  BSON_APPEND_DOCUMENT_BEGIN(doc, "sq.group", &in);
  BSON_APPEND_ARRAY_BEGIN(&in, "$in", &names);
  for (uint32_t n = 0; i < g->n && strcmp(g->at[i].topic, topic) == 0; i++) {
    bson_uint32_to_string(n++, &k, buffer, sizeof buffer);
    BSON_APPEND_UTF8(&names, k, g->at[i].group);
  }
  bson_append_array_end(&in, &names);
  bson_append_document_end(doc, &in);
  return i;
}

/* One branch for each topic: with one for each of 1,000 groups the server takes seconds. `also`
 * stands in each, or no partial index would serve it. */
static void append_groups(bson_t *doc, const msg_mongo_groups *g, const bson_t *also) {
  bson_t any, one;
  char buffer[16];
  const char *k;
  uint32_t n = 0;
  BSON_APPEND_ARRAY_BEGIN(doc, "$or", &any);
  for (size_t i = 0; i < g->n;) {
    bson_uint32_to_string(n++, &k, buffer, sizeof buffer);
    BSON_APPEND_DOCUMENT_BEGIN(&any, k, &one);
    i = append_of_topic(&one, g, i);
    bson_concat(&one, also);
    bson_append_document_end(&any, &one);
  }
  bson_append_array_end(doc, &any);
}

static void append_heads(bson_t *filter, const msg_mongo_groups *g) {
  bson_t *head = BCON_NEW("sq.head", BCON_BOOL(true));
  append_groups(filter, g, head);
  bson_destroy(head);
}

/* ---- which have a head ---- */

/* Finds or adds the group of a document. *out is NULL unless the document stands in one. */
static int group_of_document(msg_mongo_groups *groups, const bson_t *doc,
                             struct msg_mongo_group **out, msg_err *err) {
  const char *topic = msg_mongo_get_text(doc, "topic"),
             *group = msg_mongo_get_text(doc, "sq.group");
  *out = NULL;
  if (!topic || !group)
    return MSG_OK;
  *out = msg_mongo_groups_add(groups, topic, group);
  return *out ? MSG_OK : msg_err_nomem(err);
}

static int note_head(void *arg, const bson_t *doc, msg_err *err) {
  struct msg_mongo_group *g;
  int rc = group_of_document(arg, doc, &g, err);
  if (g)
    g->head = true;
  return rc;
}

/* Sets `head` of a list that is not empty. */
static int find_heads(msg_mongo_session *s, msg_mongo_use *u, void *groups, msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  bson_t *opts =
      BCON_NEW("projection", "{", "topic", BCON_INT32(1), "sq.group", BCON_INT32(1), "}");
  append_heads(&filter, groups);
  int rc =
      msg_mongo_each(u, s->names.messages, "look at groups", &filter, opts, note_head, groups, err);
  bson_destroy(opts);
  bson_destroy(&filter);
  return rc;
}

static int copy_headless(const msg_mongo_groups *g, msg_mongo_groups *out, msg_err *err) {
  for (size_t i = 0; i < g->n; i++)
    if (!g->at[i].head && !msg_mongo_groups_add(out, g->at[i].topic, g->at[i].group))
      return msg_err_nomem(err);
  return MSG_OK;
}

static bson_t *new_follower_filter(const msg_mongo_session *s) {
  bson_t *waits = BCON_NEW("sq.state", BCON_UTF8("blocked"));
  msg_mongo_append_alive(waits, msg_mongo_now_ms(s->store));
  return waits;
}

/* Sets `head` of some of the groups that have only followers. */
static int find_followed(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                         msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  bson_t *opts = BCON_NEW("projection", "{", "topic", BCON_INT32(1), "sq.group", BCON_INT32(1), "}",
                          "limit", BCON_INT64(SAMPLE));
  msg_mongo_groups headless = {0};
  int rc = copy_headless(g, &headless, err);
  if (rc == MSG_OK) {
    bson_t *waits = new_follower_filter(s);
    append_groups(&filter, &headless, waits);
    bson_destroy(waits);
    rc = msg_mongo_each(u, s->names.messages, "look at groups", &filter, opts, note_head, g, err);
  }
  msg_mongo_groups_clear(&headless);
  bson_destroy(opts);
  bson_destroy(&filter);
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
  bson_t *filter;
  int direction;
  msg_mongo_row_fn row;
  void *arg;
};

/* The stages use sq_group, so their cost does not depend on the length of the group. */
static bson_t *new_end_stages(const struct end_query *q, struct msg_mongo_group *one) {
  bson_t match = BSON_INITIALIZER;
  append_groups(&match, &(msg_mongo_groups){.at = one, .n = 1}, q->filter);
  bson_t *stages =
      BCON_NEW("0", "{", "$match", BCON_DOCUMENT(&match), "}", "1", "{", "$sort", "{", "sq.sent",
               BCON_INT32(q->direction), "sq.turn", BCON_INT32(q->direction), "_id",
               BCON_INT32(q->direction), "}", "}", "2", "{", "$limit", BCON_INT32(1), "}", "3", "{",
               "$project", "{", "topic", BCON_INT32(1), "sq.group", BCON_INT32(1), "sq.sent",
               BCON_INT32(1), "}", "}");
  bson_destroy(&match);
  return stages;
}

/* Runs the query for AT_ONCE groups, from number `from` on. */
static int query_some_ends(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_groups *g,
                           size_t from, const struct end_query *q, msg_err *err) {
  bson_t *stages = new_end_stages(q, &g->at[from]);
  uint32_t n = bson_count_keys(stages);
  for (size_t i = from + 1; i < g->n && i < from + AT_ONCE; i++) {
    char buffer[16];
    const char *key;
    bson_t *its = new_end_stages(q, &g->at[i]);
    bson_uint32_to_string(n++, &key, buffer, sizeof buffer);
    BCON_APPEND(stages, key, "{", "$unionWith", "{", "coll", BCON_UTF8(s->names.messages),
                "pipeline", BCON_ARRAY(its), "}", "}");
    bson_destroy(its);
  }
  bson_t *pipeline = BCON_NEW("pipeline", BCON_ARRAY(stages));
  int rc =
      msg_mongo_each(u, s->names.messages, "look at groups", pipeline, NULL, q->row, q->arg, err);
  bson_destroy(pipeline);
  bson_destroy(stages);
  return rc;
}

static int query_ends(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_groups *g,
                      const struct end_query *q, msg_err *err) {
  for (size_t i = 0; i < g->n; i += AT_ONCE) {
    int rc = query_some_ends(s, u, g, i, q, err);
    if (rc != MSG_OK)
      return rc;
  }
  return MSG_OK;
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
  struct end_query later = {BCON_NEW("sq.sent", "{", "$gte", BCON_INT64(from_ms), "}"), NEWEST,
                            note_newest, g};
  bson_t filter = BSON_INITIALIZER;
  bool any = false;
  for (size_t i = 0; i < g->n; i++)
    g->at[i].not_before_ms = from_ms;
  /* While the clocks agree there is seldom a later message, and one query settles all groups. */
  append_groups(&filter, g, later.filter);
  const msg_mongo_attempt work = msg_mongo_suspend(u);
  int rc = msg_mongo_any(u, s->names.messages, "look at groups", &filter, NULL, 0, &any, err);
  if (any)
    rc = query_ends(s, u, g, &later, err);
  u->attempt = work;
  bson_destroy(&filter);
  bson_destroy(later.filter);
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
  bool fair = msg_policies_find(p->policies, msg_mongo_get_text(doc, "topic"))->fair_groups;
  return msg_mongo_note_id(fair ? &p->fair : &p->plain, doc, err);
}

static void add_promotions(msg_mongo_bulk *bulk, const msg_mongo_ids *ids, bool fair) {
  if (ids->n == 0)
    return;
  bson_t *change = msg_mongo_change_promote(fair);
  for (size_t i = 0; i < ids->n; i++) {
    bson_t filter = BSON_INITIALIZER;
    msg_mongo_append_oid(&filter, "_id", &ids->at[i]);
    BSON_APPEND_UTF8(&filter, "sq.state", "blocked");
    msg_mongo_bulk_add(bulk, &filter, change, MSG_MONGO_WRITE_ONE);
    bson_destroy(&filter);
  }
  bson_destroy(change);
}

/* A group that has a head refuses a second one (11000). */
static int crown(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct promotion *p = arg;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.messages, "promote in groups");
  add_promotions(&bulk, &p->plain, false);
  add_promotions(&bulk, &p->fair, true);
  int rc = msg_mongo_bulk_finish(&bulk, NULL);
  if (rc == MSG_OK || rc == MSG_EXISTS)
    return MSG_OK;
  if (err)
    *err = bulk.failure;
  return rc;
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
  struct end_query next = {new_follower_filter(s), OLDEST, note_next, &p};
  if (rc == MSG_OK)
    rc = query_ends(s, u, &headless, &next, err);
  bson_destroy(next.filter);
  if (rc == MSG_OK && p.plain.n + p.fair.n > 0)
    rc = msg_mongo_alone(s, u, crown, &p, err);
  msg_mongo_ids_clear(&p.plain);
  msg_mongo_ids_clear(&p.fair);
  msg_policies_release(p.policies);
  msg_mongo_groups_clear(&headless);
  return rc;
}

/* ---- after a change ---- */

static int note_group(void *arg, const bson_t *doc, msg_err *err) {
  return msg_mongo_groups_add_of(arg, doc, err);
}

int msg_mongo_groups_find(msg_mongo_session *s, msg_mongo_use *u, const bson_t *filter,
                          msg_mongo_groups *g, msg_err *err) {
  bson_t *grouped = bson_copy(filter);
  bson_t *opts =
      BCON_NEW("projection", "{", "topic", BCON_INT32(1), "sq.group", BCON_INT32(1), "}");
  BCON_APPEND(grouped, "sq.group", "{", "$exists", BCON_BOOL(true), "}");
  int rc =
      msg_mongo_each(u, s->names.messages, "look at groups", grouped, opts, note_group, g, err);
  bson_destroy(opts);
  bson_destroy(grouped);
  return rc;
}

int msg_mongo_groups_after(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *ids, size_t n,
                           msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  msg_mongo_groups g = {0};
  msg_mongo_append_ids(&filter, "_id", "$in", ids, n);
  int rc = msg_mongo_groups_find(s, u, &filter, &g, err);
  if (rc == MSG_OK)
    rc = msg_mongo_groups_promote(s, u, &g, err);
  msg_mongo_groups_clear(&g);
  bson_destroy(&filter);
  return rc;
}

/* A Java node may be at work on a head that bears no mark yet: only its lock tells. */
int msg_mongo_groups_reorder(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                             msg_err *err) {
  if (g->n == 0)
    return MSG_OK;
  bson_t filter = BSON_INITIALIZER, *change = msg_mongo_change_yield();
  msg_mongo_locks locks = {0};
  msg_mongo_places place = {&s->place, 1, 1};
  int rc = msg_mongo_locks_read(u, &place, NULL, msg_mongo_now_ms(s->store), &locks, err);
  append_heads(&filter, g);
  msg_mongo_append_unlocked(&filter, &locks);
  if (rc == MSG_OK)
    rc = msg_mongo_update(u, s->names.messages, "reorder groups", &filter, change, NULL, err);
  msg_mongo_locks_clear(&locks);
  bson_destroy(change);
  bson_destroy(&filter);
  return rc == MSG_OK ? msg_mongo_groups_promote(s, u, g, err) : rc;
}

/* ---- heads that Java nodes took ---- */

struct passing {
  msg_mongo_ids ids;
  msg_mongo_ids held; /* still locked: at work */
};

/* A head with a mark and no state of ours. */
static void append_passed(bson_t *filter) {
  BCON_APPEND(filter, "sq.head", BCON_BOOL(true), "sq.state", BCON_NULL, "processed_by.0", "{",
              "$exists", BCON_BOOL(true), "}");
}

static int find_passed(msg_mongo_session *s, msg_mongo_use *u, struct passing *p, msg_err *err) {
  bson_t filter = BSON_INITIALIZER, locks = BSON_INITIALIZER;
  bson_t *opts = BCON_NEW("projection", "{", "_id", BCON_INT32(1), "}", "limit",
                          BCON_INT64(REPAIR_MAX), "hint", BCON_UTF8("sq_head"));
  append_passed(&filter);
  int rc = msg_mongo_each(u, s->names.messages, "look at groups", &filter, opts, msg_mongo_note_id,
                          &p->ids, err);
  bson_destroy(opts);
  opts = BCON_NEW("projection", "{", "_id", BCON_INT32(1), "}");
  if (rc == MSG_OK && p->ids.n) {
    msg_mongo_append_ids(&locks, "_id", "$in", p->ids.at, p->ids.n);
    msg_mongo_append_alive(&locks, msg_mongo_now_ms(s->store));
    rc = msg_mongo_each(u, s->names.locks, "look at groups", &locks, opts, msg_mongo_note_id,
                        &p->held, err);
  }
  bson_destroy(opts);
  bson_destroy(&locks);
  bson_destroy(&filter);
  return rc;
}

static int pass_on(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_ids *ids, msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  bson_t *change = BCON_NEW("$unset", "{", "sq.head", BCON_INT32(1), "}");
  append_passed(&filter);
  msg_mongo_append_ids(&filter, "_id", "$in", ids->at, ids->n);
  int rc = msg_mongo_update(u, s->names.messages, "look at groups", &filter, change, NULL, err);
  bson_destroy(change);
  bson_destroy(&filter);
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

static int note_headless(msg_mongo_groups *g, const bson_t *doc, msg_err *err) {
  const char *topic = msg_mongo_get_text(doc, "_id.t"), *group = msg_mongo_get_text(doc, "_id.g");
  if (!topic || !group || msg_mongo_groups_add(g, topic, group))
    return MSG_OK;
  return msg_err_nomem(err);
}

int msg_mongo_groups_repair(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  bson_t *pipeline = BCON_NEW(
      "pipeline", "[", "{", "$match", "{", "sq.group", "{", "$exists", BCON_BOOL(true), "}", "}",
      "}", "{", "$group", "{", "_id", "{", "t", BCON_UTF8("$topic"), "g", BCON_UTF8("$sq.group"),
      "}", "heads", "{", "$sum", "{", "$cond", "[", BCON_UTF8("$sq.head"), BCON_INT32(1),
      BCON_INT32(0), "]", "}", "}", "waiting", "{", "$sum", "{", "$cond", "[", "{", "$eq", "[",
      BCON_UTF8("$sq.state"), BCON_UTF8("blocked"), "]", "}", BCON_INT32(1), BCON_INT32(0), "]",
      "}", "}", "}", "}", "{", "$match", "{", "heads", BCON_INT32(0), "waiting", "{", "$gt",
      BCON_INT32(0), "}", "}", "}", "{", "$limit", BCON_INT32(REPAIR_MAX), "}", "]");
  bson_t *opts = BCON_NEW("maxTimeMS", BCON_INT32(REPAIR_MS), "hint", BCON_UTF8("sq_group"));
  mongoc_cursor_t *cursor = msg_mongo_cursor(u, s->names.messages, pipeline, opts);
  msg_mongo_groups g = {0};
  const bson_t *doc;
  int rc = MSG_OK;
  while (rc == MSG_OK && mongoc_cursor_next(cursor, &doc)) /* an error: next time */
    rc = note_headless(&g, doc, err);
  mongoc_cursor_destroy(cursor);
  bson_destroy(pipeline);
  bson_destroy(opts);
  if (rc == MSG_OK)
    rc = msg_mongo_groups_promote(s, u, &g, err);
  msg_mongo_groups_clear(&g);
  return rc;
}
