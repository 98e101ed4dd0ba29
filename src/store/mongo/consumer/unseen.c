/* unseen.c - broadcasts, directs and answers that a node has not been handed yet. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "model/options.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/consumer/consumer.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/quarantine.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/lifecycle/sweep.h"
#include "store/mongo/membership/listen.h"
#include "store/mongo/membership/status_answers.h"

#define MARKS_MAX     5000
#define MARKS_STEP_MS 50
#define MANY_PLACES   8

struct looking {
  msg_mongo_session *s; /* at the place that is looked at */
  msg_mongo_use *u;
  const msg_actor *actor;
  const msg_unseen *q;
  int64_t now_ms;
  msg_mongo_listen *listens;
  size_t listen_count;
  const msg_mongo_place **homes; /* of each listen: its one place; NULL: it may have several */
  msg_mongo_ids marks;           /* under way when the look began */
  msg_mongo_ids held;            /* These marks wait for a commit, and can be any number. */
  msg_list got;
  size_t bytes;     /* of those found at this place */
  msg_texts listed; /* The last filter has these topics for the listens with wildcards. */
};

/* ---- the filter: an $or at its root, each of its branches served by an index of its own ---- */

/* Selects the messages that are no jobs, have an ObjectId, are alive and lack the node's mark. With
 * a `listen`, they must also come from another node, and have been sent after its start. These
 * conditions hold for nearly every message, so they are expressions, which tempt no index. */
static bson_t *unmarked(const struct looking *l, const msg_mongo_listen *listen) {
  const char *me = l->actor->node;
  const msg_mongo_listen start = listen ? *listen : (msg_mongo_listen){.since_ms = INT64_MIN};
  return MSG_BSON({"exclusive": {"$in": [false, null]}, "$expr": {"$and": [
    {"$eq": [{"$type": "$_id"}, "objectId"]},
    {"$gt": [{"$ifNull": ["$delete_at", Date(MSG_TIME_MAX_MS)]}, Date(l->now_ms)]},
    {"$not": [{"$in": [Literal(me),
                       {"$cond": [{"$isArray": "$processed_by"}, "$processed_by", []]}]}]},
    If(listen) {"$ne": ["$sender", Literal(me)]},
    If(start.since_ms > INT64_MIN) {"$gt": [{"$ifNull": ["$sq.sent", "$timestamp"]},
                                            If(start.since) Doc(start.since),
                                            If(!start.since) Long(start.since_ms)]},
    If(start.before_count)
      {"$not": {"$in": ["$_id", ObjectIds(start.before, start.before_count)]}}]}});
}

/* Returns the conditions that every branch has. */
static bson_t *new_branch(const struct looking *l, const msg_mongo_listen *listen) {
  const msg_unseen *q = l->q;
  bson_t *branch = unmarked(l, listen);
  if (q->answers_to)
    MSG_BSON_APPEND(branch, {"in_answer_to": ObjectId(q->answers_to)});
  else if (q->skips_answers)
    MSG_BSON_APPEND(branch, {"in_answer_to": null});
  else if (q->reserved_count)
    MSG_BSON_APPEND(branch, {"in_answer_to": {"$nin": ObjectIds(q->reserved, q->reserved_count)}});
  return branch;
}

static void append_topics(const struct looking *l, bson_t *branch, const msg_texts *topics) {
  if (msg_mongo_is_unnamed(l->s))
    msg_mongo_append_topics(branch, topics->at, topics->n);
  else
    MSG_BSON_APPEND(branch, {"topic": {"$in": Texts(topics->at, topics->n)}});
}

static bson_t *unaddressed(const struct looking *l) {
  return msg_mongo_unaddressed(l->s->queue->layout, "recipients");
}

/* {recipients: me}, of the topics that are wanted. */
static int append_directs(struct looking *l, bson_t *branches, msg_err *err) {
  const msg_unseen *q = l->q;
  msg_texts topics = {0};
  bool all = !q->pattern;
  int rc = all ? MSG_OK : msg_mongo_topics_of(l->s, l->u, q->pattern, NULL, &topics, err);
  if (rc == MSG_OK && (all || topics.n)) {
    bson_t *branch = MSG_BSON_APPEND(new_branch(l, NULL), {"recipients": Text(l->actor->node)});
    msg_mongo_append_no_registry(branch);
    if (!all)
      append_topics(l, branch, &topics);
    MSG_BSON_APPEND(branches, [Take(branch)]);
  }
  msg_texts_clear(&topics);
  return rc;
}

/* Broadcasts of one pattern that came after the node began to listen. */
static void append_broadcasts(const struct looking *l, const msg_mongo_listen *listen,
                              const msg_texts *topics, bson_t *branches) {
  bson_t *branch = new_branch(l, listen);
  append_topics(l, branch, topics);
  MSG_BSON_APPEND(branches, [{...Take(branch), ...Take(unaddressed(l))}]);
}

static int append_listen(struct looking *l, const msg_mongo_listen *listen, bson_t *branches,
                         msg_err *err) {
  msg_texts topics = {0};
  int rc = msg_mongo_topics_of(l->s, l->u, listen->pattern, NULL, &topics, err);
  if (rc == MSG_OK && topics.n)
    append_broadcasts(l, listen, &topics, branches);
  for (size_t i = 0; rc == MSG_OK && i < topics.n; i++)
    if (msg_texts_add(&l->listed, topics.at[i]) != MSG_OK)
      rc = msg_err_nomem(err);
  msg_texts_clear(&topics);
  return rc;
}

/* The server plans each branch separately, so a node's exact subscriptions share one. */
struct exact_listens {
  msg_texts topics;
  bson_t starts; /* This array has the since_ms of each topic. */
  int64_t latest_ms;
  msg_mongo_ids before;
};

static bool shares_branch(const struct looking *l, const msg_mongo_listen *listen) {
  return l->listen_count > 1 && msg_pattern_kind_of(listen->pattern) == MSG_PATTERN_EXACT &&
         !listen->inherited;
}

static int add_exact(struct looking *l, const msg_mongo_listen *listen, struct exact_listens *e,
                     msg_err *err) {
  const size_t index = e->topics.n;
  int rc = msg_mongo_topics_of(l->s, l->u, listen->pattern, NULL, &e->topics, err);
  if (rc != MSG_OK || e->topics.n == index)
    return rc;
  char buffer[16];
  const char *key;
  bson_uint32_to_string((uint32_t)index, &key, buffer, sizeof buffer);
  BSON_APPEND_INT64(&e->starts, key, listen->since_ms);
  e->latest_ms = listen->since_ms > e->latest_ms ? listen->since_ms : e->latest_ms;
  for (size_t i = 0; i < listen->before_count; i++)
    if (msg_mongo_ids_add(&e->before, &listen->before[i]) != MSG_OK)
      return msg_err_nomem(err);
  return MSG_OK;
}

static void append_exact(const struct looking *l, const struct exact_listens *e, bson_t *branches) {
  msg_auto_bson *start = MSG_BSON({"$arrayElemAt": [
    {"$literal": [...Doc(&e->starts)]},
    {"$indexOfArray": [{"$literal": Texts(e->topics.at, e->topics.n)},
                       {"$ifNull": ["$topic", "$name"]}]}]});
  const msg_mongo_listen all = {.since_ms = e->latest_ms,
                                .since = start,
                                .before = e->before.at,
                                .before_count = e->before.n};
  append_broadcasts(l, &all, &e->topics, branches);
}

static int append_listens(struct looking *l, bson_t *branches, msg_err *err) {
  struct exact_listens e = {.latest_ms = INT64_MIN};
  bson_init(&e.starts);
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < l->listen_count; i++) {
    const msg_mongo_listen *listen = &l->listens[i];
    if (!l->homes[i] || l->homes[i] == l->s->place)
      rc = shares_branch(l, listen) ? add_exact(l, listen, &e, err)
                                    : append_listen(l, listen, branches, err);
  }
  if (rc == MSG_OK && e.topics.n > 0)
    append_exact(l, &e, branches);
  msg_texts_clear(&e.topics);
  bson_destroy(&e.starts);
  msg_mongo_ids_clear(&e.before);
  return rc;
}

/* Sets *out to the filter, unless this place can have nothing for the node. */
static int build_filter(struct looking *l, bson_t **out, msg_err *err) {
  const char *me = l->actor->node;
  if (l->q->answers_to) { /* An answer is for this node or for everybody, and sq_answer finds it. */
    *out = MSG_BSON({...Take(new_branch(l, NULL)),
                     "$or": [{"recipients": Text(me)},
                             {...Take(unaddressed(l)), "$nor": [{"sender": Text(me)}]}]});
    return MSG_OK;
  }
  msg_auto_bson *branches = bson_new();
  int rc = l->s->place->kind == MSG_MONGO_TOPIC ? MSG_OK : append_directs(l, branches, err);
  if (rc == MSG_OK && l->s->place->kind != MSG_MONGO_LANES)
    rc = append_listens(l, branches, err);
  if (!bson_empty(branches))
    *out = MSG_BSON({"$or": [...Doc(branches)]});
  return rc;
}

/* ---- rows ---- */

static int note(void *arg, const bson_t *doc, msg_err *err) {
  struct looking *l = arg;
  msg_message m, *to;
  int rc = msg_mongo_message(doc, l->now_ms, true, &m, err);
  if (rc == MSG_CORRUPT)
    return MSG_OK;
  if (rc != MSG_OK)
    return rc;
  bool handed = msg_mongo_ids_hold(&l->marks, &m.id);
  if (handed || !(to = msg_list_add(&l->got))) {
    msg_message_clear(&m);
    return handed ? MSG_OK : msg_err_nomem(err);
  }
  *to = m;
  msg_mongo_met(l->s, &m.id);
  l->bytes += msg_message_bytes(&m);
  return l->q->max_bytes && l->bytes > l->q->max_bytes ? MSG_NOTFOUND : MSG_OK;
}

/* With too many receipts unwritten, the call waits for the worker. Its timeout starts again
 * whenever some are written, so that a busy server slows the listener down without failing it. */
static int copy_marks(struct looking *l, msg_err *err) {
  msg_mongo_timeout *timeout = &l->u->timeout;
  int rc;
  for (size_t before = 0;; before = l->marks.n) {
    msg_mongo_ids_clear(&l->marks);
    msg_mongo_ids_clear(&l->held);
    rc = msg_mongo_marks_copy(l->s, l->actor->node, &l->marks, &l->held, err);
    if (l->marks.n < before)
      msg_mongo_timeout_restart(timeout, 0);
    if (rc != MSG_OK || l->marks.n <= MARKS_MAX || msg_mongo_timeout_left_ms(timeout) <= 0)
      break;
    msg_mongo_seen_flush_within(l->s, MARKS_STEP_MS);
  }
  if (rc == MSG_OK && l->marks.n > MARKS_MAX)
    rc = msg_err_set(err, MSG_UNAVAILABLE,
                     "await: the marks of %zu messages that were handed out cannot be written "
                     "(MongoDB at %s)",
                     l->marks.n, l->s->store->hosts);
  return rc;
}

/* Those whose mark is under way come from the server, too: room for them. */
static int look_at(struct looking *l, msg_err *err) {
  int rc = copy_marks(l, err);
  if (rc != MSG_OK)
    return rc;
  /* Without allowDiskUse, MongoDB 5.0 sorts at most 100 MB. */
  msg_auto_bson *opts =
      MSG_BSON({"sort": {"priority": 1, "timestamp": 1, "_id": 1}, "allowDiskUse": true});
  msg_mongo_append_limit(opts, (int64_t)l->q->max + (int64_t)l->marks.n);
  msg_mongo_append_durable(l->s->store, opts);
  l->now_ms = msg_mongo_now_ms(l->s->store);
  l->bytes = 0;
  msg_texts_clear(&l->listed);
  msg_auto_bson *filter = NULL;
  rc = build_filter(l, &filter, err);
  if (rc != MSG_OK || !filter)
    return rc;
  msg_mongo_append_not_skipped(filter, l->s);
  if (l->held.n > 0)
    MSG_BSON_APPEND(filter,
                    {"$and": [{"$nor": [{"_id": {"$in": ObjectIds(l->held.at, l->held.n)}}]}]});
  return msg_mongo_each(l->u, l->s->names.messages, "await", filter, opts, note, l, err);
}

/* A pattern's topics are listed before the query. Events that arrive between the two would overtake
 * an earlier one whose topic is new, so such a topic makes the query run again. */
static int look_in_order(struct looking *l, msg_err *err) {
  const size_t before = l->got.n;
  int rc = look_at(l, err);
  if (rc != MSG_OK || l->got.n == before || l->s->place != l->s->queue->main)
    return rc;
  msg_texts_sort_unique(&l->listed);
  const size_t known = l->listed.n;
  for (size_t i = 0; rc == MSG_OK && i < l->listen_count; i++)
    if (msg_pattern_kind_of(l->listens[i].pattern) != MSG_PATTERN_EXACT)
      rc = msg_mongo_topics_of(l->s, l->u, l->listens[i].pattern, NULL, &l->listed, err);
  msg_texts_sort_unique(&l->listed);
  if (rc != MSG_OK || l->listed.n == known)
    return rc;
  msg_list_truncate(&l->got, before);
  return look_at(l, err);
}

static int hand_over(struct looking *l, msg_list *out, msg_err *err) {
  msg_list_sort(&l->got);
  for (size_t i = 0; i < l->got.n && i < l->q->max; i++) {
    msg_message *to = msg_list_add(out);
    if (!to)
      return msg_err_nomem(err);
    *to = l->got.at[i];
    msg_message_init(&l->got.at[i]);
  }
  return MSG_OK;
}

/* Some came, but not as many as were asked for: what a stream tells from now on is taken for all
 * there is besides. Did an old node write before? Then it begins anew. */
static int look_for_unnamed(struct looking *l, size_t before, bool *more, msg_err *err) {
  bool known = l->got.n - before >= l->q->max || msg_mongo_is_unnamed(l->s);
  if (known || !atomic_load(&l->s->store->streams))
    return MSG_OK;
  int rc = msg_mongo_look_unnamed(l->s, l->u, err);
  *more = rc == MSG_OK && msg_mongo_is_unnamed(l->s);
  if (*more)
    msg_list_truncate(&l->got, before);
  return rc;
}

/* A topic's has no directs and no answers, and a lane its indexes from its beginning. */
static int ready(msg_mongo_session *at, msg_mongo_use *u, const struct looking *l, msg_err *err) {
  if (at->place->kind == MSG_MONGO_TOPIC || at->place->kind == MSG_MONGO_LANES)
    return MSG_OK;
  if (l->q->answers_to)
    msg_mongo_need_answers(at);
  else
    msg_mongo_need_directs(at);
  return msg_mongo_indexes(at, u, err);
}

/* At one place. Answers are never delayed, nor of nodes without topics. */
static int unseen_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  struct looking *l = arg;
  size_t before = l->got.n;
  bool swept = false, more = false;
  l->s = at;
  l->u = u;
  int rc = ready(at, u, l, err);
  if (rc != MSG_OK)
    return rc;
  if (l->q->answers_to)
    return before < l->q->max ? look_at(l, err) : MSG_OK;
  rc = msg_mongo_sweep_throttled(at, u, 1, &swept, err);
  if (rc == MSG_OK)
    rc = look_in_order(l, err);
  if (rc == MSG_OK)
    rc = l->got.n == before ? msg_mongo_sweep_after_miss(at, u, swept, &more, err)
                            : look_for_unnamed(l, before, &more, err);
  return rc == MSG_OK && more ? look_in_order(l, err) : rc;
}

/* Answers are in the lane, but for those of nodes without lanes. */
static int places_of(msg_mongo_session *s, struct looking *l, msg_mongo_places *out, msg_err *err) {
  const char *node = l->actor->node;
  int rc = s->queue->layout->lanes ? msg_mongo_places_add(out, msg_mongo_place_lane(s, node), err)
                                   : MSG_OK;
  if (l->q->answers_to)
    return rc == MSG_OK && s->queue->main ? msg_mongo_places_add(out, s->queue->main, err) : rc;
  if (rc == MSG_OK && !(l->homes = msg_zalloc((l->listen_count + 1) * sizeof *l->homes)))
    rc = msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && i < l->listen_count; i++) {
    size_t before = out->n;
    const msg_pattern *pattern = l->listens[i].pattern;
    rc = msg_mongo_places_of(s, l->u, pattern, NULL, out, err);
    if (out->n > before && msg_pattern_kind_of(pattern) == MSG_PATTERN_EXACT)
      l->homes[i] = out->at[before];
  }
  return rc == MSG_OK && s->queue->main ? msg_mongo_places_add(out, s->queue->main, err) : rc;
}

/* Keeps the collections that may have something for the node. That takes one command, whereas a
 * look takes several for each collection. The term on `topic` only lets the server use sq_topic. */
static int drop_idle_places(struct looking *l, msg_mongo_places *places, msg_err *err) {
  msg_mongo_places busy = {0};
  l->now_ms = msg_mongo_now_ms(l->u->store);
  msg_auto_bson *any_value = BCON_NEW("$lt", BCON_MAXKEY);
  msg_auto_bson *match = MSG_BSON({"topic": Doc(any_value), ...Take(unmarked(l, NULL))});
  int rc = msg_mongo_places_matching(l->u, "await", places, match, &busy, err);
  msg_mongo_places_clear(places);
  *places = busy;
  return rc;
}

static int unseen(msg_mongo_session *s, struct looking *l, msg_list *out, msg_err *err) {
  msg_mongo_places places = {0};
  int rc = l->q->answers_to ? MSG_OK
                            : msg_mongo_listens(s, l->actor->node, l->q->pattern, &l->listens,
                                                &l->listen_count, err);
  if (rc == MSG_OK && !l->q->answers_to)
    rc = msg_mongo_sweep_apart(s, l->u, false, err);
  if (rc == MSG_OK)
    rc = places_of(s, l, &places, err);
  if (rc == MSG_OK && places.n >= MANY_PLACES)
    rc = drop_idle_places(l, &places, err);
  if (rc == MSG_OK)
    rc = msg_mongo_places_each(s, l->u, &places, unseen_at, l, err);
  msg_mongo_places_clear(&places);
  return rc == MSG_OK ? hand_over(l, out, err) : rc;
}

int msg_mongo_unseen(msg_session *base, const msg_actor *actor, const msg_unseen *query,
                     msg_list *out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  struct looking l = {.u = &u, .actor = actor, .q = query};
  int rc = msg_mongo_take_bounded(s, "await", &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = unseen(s, &l, out, err);
  msg_list_clear(&l.got);
  msg_texts_clear(&l.listed);
  msg_free(l.homes);
  msg_mongo_ids_clear(&l.marks);
  msg_mongo_ids_clear(&l.held);
  if (l.listens)
    msg_mongo_listens_free(l.listens, l.listen_count);
  msg_mongo_give(&u);
  return rc;
}
