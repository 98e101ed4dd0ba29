/* indexes.c - Morphium's indexes under their exact names, which Java nodes expect, and ours. */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/str.h"
#include "store/mongo/catalog/group_presence.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"

#define CREATE_MS 10000
#define REPAIR_MS 100 /* The change stream is not read during a repair. */

enum { MORPHIUM = 1, UNIQUE = 2, TTL = 4, NARROW = 8, WIDE = 16 };
/* Of who needs it: made then, and what is not there costs nobody. */
enum { OF_GROUPS = 32, OF_DIRECTS = 64, OF_ANSWERS = 128, OF_KEYS = 256, OF_SETS = 1024 };
enum { ON_DEMAND = OF_GROUPS | OF_DIRECTS | OF_ANSWERS | OF_KEYS | OF_SETS };
/* The index gets one more key, on a field that no document has. */
enum { PADDED = 512 };

struct index {
  const char *name;
  const char *keys[7];
  unsigned flags;
  const char *partial; /* field of the partial filter, or NULL */
};

/* The names of 2 and 3 come from before `msgId` became `_id`. Before MongoDB 6.0 sq_claim cannot be
 * narrow, and a mark moves its message there. */
static const struct index of_messages[] = {
    {"sender_1_processed_by_1_in_answer_to_1",
     {"sender", "processed_by", "in_answer_to"},
     MORPHIUM,
     NULL},
    {"msgId_1_sender_1_processed_by_1_topic_1_priority_1_timestamp_1",
     {"_id", "sender", "processed_by", "topic", "priority", "timestamp"},
     MORPHIUM,
     NULL},
    {"msgId_1_processed_by_1_topic_1", {"_id", "processed_by", "topic"}, MORPHIUM, NULL},
    {"processed_by_1_priority_1_timestamp_1",
     {"processed_by", "priority", "timestamp"},
     MORPHIUM,
     NULL},
    {"processed_by_1", {"processed_by"}, MORPHIUM, NULL},
    {"ttl_1", {"ttl"}, MORPHIUM, NULL},
    {"topic_1", {"topic"}, MORPHIUM, NULL},
    {"timestamp_1", {"timestamp"}, MORPHIUM, NULL},
    {"delete_at_1", {"delete_at"}, TTL, NULL},
    {"sq_claim", {"topic", "recipients", "priority", "timestamp", "_id"}, NARROW, "processed_by"},
    {"sq_claim",
     {"topic", "exclusive", "processed_by", "priority", "timestamp", "_id"},
     WIDE,
     NULL},
    {"sq_topic", {"topic", "exclusive", "recipients", "priority", "timestamp", "_id"}, 0, NULL},
    {"sq_due", {"sq.until"}, 0, "sq.until"},
    {"sq_head", {"topic", "sq.group"}, UNIQUE, "sq.head"},
    {"sq_group", {"topic", "sq.group", "sq.sent", "sq.turn", "_id"}, OF_GROUPS, "sq.group"},
    {"sq_direct", {"recipients", "priority", "timestamp", "_id"}, OF_DIRECTS, "recipients"},
    {"sq_answer", {"in_answer_to"}, OF_ANSWERS, "in_answer_to"},
    {"sq_key", {"topic", "sq.key"}, OF_KEYS, "sq.key"},
    {"sq_member", {"sq.part_of", "sq.state", "processed_by"}, OF_SETS, "sq.part_of"},
    {"sq_waiting", {"sq.state", "sq.wait_for", "sq.on_failure"}, OF_SETS, "sq.deliver_at"},
};
/* Before MongoDB 6.0 this index cannot leave out the jobs. */
static const struct index of_events[] = {
    {"sq_event", {"sq.fanout", "topic", "recipients", "timestamp", "_id"}, NARROW, "exclusive"},
    {"sq_event", {"sq.fanout", "exclusive", "topic", "recipients", "timestamp", "_id"}, WIDE, NULL},
};
static const struct index of_locks[] = {
    {"delete_at_1", {"delete_at"}, TTL, NULL},
    {"lock_id_1", {"lock_id"}, MORPHIUM, NULL},
};
static const struct index of_keys[] = {{"until_1", {"until"}, TTL, NULL}};
static const struct index of_runs[] = {
    {"delete_at_1", {"delete_at"}, TTL, NULL},
    {"topic_1_finished_at_1", {"topic", "finished_at"}, 0, NULL},
    {"outcome_1_finished_at_1", {"outcome", "finished_at"}, 0, NULL},
};

/* ---- what there is ---- */

/* Whether a listed index has the keys of `x` and covers every document. */
static bool has_keys(const bson_t *listed, const struct index *x) {
  bson_iter_t it, key;
  size_t i = 0;
  if (bson_has_field(listed, "partialFilterExpression") ||
      !bson_iter_init_find(&it, listed, "key") || !bson_iter_recurse(&it, &key))
    return false;
  for (; bson_iter_next(&key); i++)
    if (!x->keys[i] || strcmp(bson_iter_key(&key), x->keys[i]) != 0 ||
        bson_iter_as_int64(&key) != 1)
      return false;
  return !x->keys[i];
}

/* Queries name our partial indexes and sq_claim in hints. The others may have any name. */
static bool needs_its_name(const struct index *x) {
  return x->partial || x->flags & WIDE;
}

/* What a collection has of a list of wanted indexes. */
struct listing {
  uint64_t there;      /* Bit i says that index i exists. */
  msg_shown lacks_ttl; /* The name of an index that stands in for the TTL index but has no TTL. */
  bool unique;         /* The index that should be unique exists and is so. */
  bool exists;         /* The collection exists. */
};

static int look(msg_mongo_use *u, const char *collection, const char *what,
                const struct index *want, size_t n, struct listing *out, msg_err *err) {
  mongoc_collection_t *c = msg_mongo_collection(u, collection);
  mongoc_cursor_t *cursor = mongoc_collection_find_indexes_with_opts(c, NULL);
  const bson_t *doc;
  const bson_t *reply;
  bson_error_t error;
  int rc = MSG_OK;
  *out = (struct listing){0};
  while (mongoc_cursor_next(cursor, &doc)) {
    const char *name = msg_mongo_get_text(doc, "name");
    out->exists = true;
    for (size_t i = 0; name && i < n; i++) {
      if (strcmp(name, want[i].name) != 0 && (needs_its_name(&want[i]) || !has_keys(doc, &want[i])))
        continue;
      out->there |= (uint64_t)1 << i;
      if (want[i].flags & UNIQUE)
        out->unique = bson_has_field(doc, "unique");
      if (want[i].flags & TTL && !bson_has_field(doc, "expireAfterSeconds"))
        out->lacks_ttl = msg_show(name);
    }
  }
  if (mongoc_cursor_error_document(cursor, &error, &reply) &&
      error.code != 26) /* no such collection */
    rc = msg_mongo_fail(u->store, what, &error, reply, err);
  mongoc_cursor_destroy(cursor);
  mongoc_collection_destroy(c);
  return rc;
}

int msg_mongo_has_index(msg_mongo_use *u, const char *collection, const char *what,
                        const char *name, bool *out, msg_err *err) {
  struct listing found;
  int rc = look(u, collection, what, &(struct index){.name = name}, 1, &found, err);
  *out = found.there != 0;
  return rc;
}

/* ---- what is missing ---- */

/* The filters of sq_claim and sq_event repeat the conditions of their queries. The lower bounds
 * admit every name and every id. */
static bson_t *partial_filter(const char *field) {
  static const msg_oid ZERO;
  if (strcmp(field, "sq.head") == 0)
    return MSG_BSON({"sq.head": true});
  if (strcmp(field, "processed_by") == 0)
    return MSG_BSON({"exclusive": true, "processed_by": {"$in": [null, []]}});
  if (strcmp(field, "exclusive") == 0)
    return MSG_BSON({"exclusive": {"$in": [false, null]}});
  if (strcmp(field, "recipients") == 0)
    return MSG_BSON({"recipients": {"$gt": ""}});
  if (strcmp(field, "in_answer_to") == 0)
    return MSG_BSON({"in_answer_to": {"$gt": ObjectId(&ZERO)}});
  return MSG_BSON({Name(field): {"$exists": true}});
}

static bson_t *specification(const struct index *x) {
  msg_auto_bson *keys = bson_new();
  for (size_t i = 0; i < sizeof x->keys / sizeof x->keys[0] && x->keys[i]; i++)
    BSON_APPEND_INT32(keys, x->keys[i], 1);
  msg_auto_bson *partial = x->partial ? partial_filter(x->partial) : NULL;
  return MSG_BSON({"key": {...Doc(keys), If(x->flags & PADDED) "sq.unused": 1},
                   "name": Name(x->name),
                   If(x->flags & TTL) "expireAfterSeconds": 0,
                   If(x->flags & UNIQUE) "unique": true,
                   If(partial) "partialFilterExpression": Doc(partial)});
}

/* A node that is down must not hold it up: a majority of the voting ones builds, in bounded
 * time. *narrow: it can make such. Returns MSG_LOCKED if an existing index or the shard key is in
 * the way; the server then makes none of them. */
static int create(msg_mongo_use *u, const char *collection, const struct index *want, size_t n,
                  uint64_t missing, bool *narrow, msg_err *err) {
  msg_auto_bson *indexes = bson_new();
  for (size_t i = 0; i < n; i++)
    if (missing >> i & 1)
      MSG_BSON_APPEND(indexes, [Take(specification(&want[i]))]);
  msg_auto_bson *cmd = MSG_BSON({
    "createIndexes": Name(collection), "indexes": [...Doc(indexes)],
    If(u->store->replicated && !u->store->sharded) "commitQuorum": "majority",
    "maxTimeMS": Int32(CREATE_MS)});
  bson_t reply;
  bson_error_t error;
  bool ok =
      mongoc_client_write_command_with_opts(u->client, u->store->db, cmd, NULL, &reply, &error);
  bool by_shard_key = !ok && error.code == 67 && strstr(error.message, "shard key");
  *narrow = ok || error.code != 67 || by_shard_key;
  int rc = MSG_OK;
  /* The codes are IndexOptionsConflict and IndexKeySpecsConflict. */
  if (by_shard_key || (!ok && (error.code == 85 || error.code == 86)))
    rc = MSG_LOCKED;
  else if (!ok)
    rc = msg_mongo_fail(u->store, "create indexes", &error, &reply, err);
  bson_destroy(&reply);
  return rc;
}

/* If several clients create the indexes of a missing collection at once, the server builds all of
 * them for each client, and then discards all builds but one. Once the collection exists, it builds
 * them once. A refusal is no error, because createIndexes can still make the collection. */
static int create_collection(msg_mongo_use *u, const char *collection, msg_err *err) {
  msg_auto_bson *cmd = MSG_BSON({"create": Name(collection), "maxTimeMS": Int32(CREATE_MS)});
  bson_t reply;
  bson_error_t error;
  int rc = MSG_OK;
  if (!mongoc_client_write_command_with_opts(u->client, u->store->db, cmd, NULL, &reply, &error) &&
      error.domain != MONGOC_ERROR_SERVER)
    rc = msg_mongo_fail(u->store, "create collection", &error, &reply, err);
  bson_destroy(&reply);
  return rc;
}

static bool is_ours(const struct index *x) {
  return strncmp(x->name, "sq_", 3) == 0;
}

static bool is_building(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  bool is = s->place && s->place->building;
  msg_mutex_unlock(s->store->mtx);
  return is;
}

/* Java nodes look by Morphium's; into a lane looks its owner alone, for directs and answers. */
static bool is_wanted(msg_mongo_session *s, const struct index *x, bool narrow) {
  bool lane = s->place && s->place->kind == MSG_MONGO_LANES;
  unsigned needs = lane ? OF_DIRECTS | OF_ANSWERS : 0;
  if (s->place) {
    msg_mutex_lock(s->store->mtx);
    needs |= s->place->needs;
    msg_mutex_unlock(s->store->mtx);
  }
  return !(x->flags & MORPHIUM && (lane || s->lean)) && !(x->flags & (narrow ? WIDE : NARROW)) &&
         (!(x->flags & ON_DEMAND) || x->flags & needs);
}

/* The server lists what is still being built, too: to create such a one once more is to wait for
 * it. */
static int ensure_as(msg_mongo_session *s, msg_mongo_use *u, const char *collection,
                     const struct index *want, size_t n, uint64_t there, bool *narrow,
                     msg_err *err) {
  uint64_t missing = 0;
  bool building = is_building(s);
  for (size_t i = 0; i < n; i++)
    if (is_wanted(s, &want[i], *narrow) && (!(there >> i & 1) || (building && is_ours(&want[i]))))
      missing |= (uint64_t)1 << i;
  int rc = missing ? create(u, collection, want, n, missing, narrow, err) : MSG_OK;
  if (rc != MSG_LOCKED)
    return rc;

  /* Make them one by one. A conflicting index stays, as Morphium leaves it too. The server refuses
   * one index under two names, so ours is made to differ if we need its name. */
  for (size_t i = 0; i < n; i++) {
    struct index one = want[i];
    if (!(missing >> i & 1))
      continue;
    rc = create(u, collection, &one, 1, 1, narrow, err);
    if (rc == MSG_LOCKED && needs_its_name(&one)) {
      one.flags |= PADDED;
      rc = create(u, collection, &one, 1, 1, narrow, err);
    }
    if (rc == MSG_LOCKED && one.flags & UNIQUE && s->store->sharded) {
      one.flags = 0; /* The shard key forbids a unique index, but queries still name this one. */
      rc = create(u, collection, &one, 1, 1, narrow, err);
    }
    if (rc != MSG_OK && rc != MSG_LOCKED)
      return rc;
  }
  return MSG_OK;
}

/* SKIP returns MSG_NOTFOUND for a collection that does not exist. */
enum if_absent { CREATE, SKIP };

static int ensure_once(msg_mongo_session *s, msg_mongo_use *u, const char *collection,
                       const struct index *want, size_t n, enum if_absent if_absent, msg_err *err) {
  struct listing found;
  bool narrow = true, any = false;
  for (size_t i = 0; i < n; i++)
    any = any || is_wanted(s, &want[i], narrow);
  if (!any)
    return MSG_OK;
  int rc = look(u, collection, "look at indexes", want, n, &found, err);
  if (rc == MSG_OK && !found.exists && if_absent == SKIP)
    return MSG_NOTFOUND;
  /* The other collections have few indexes, and a lane is usually made by its owner alone. */
  if (rc == MSG_OK && !found.exists && want == of_messages && s->place->kind != MSG_MONGO_LANES)
    rc = create_collection(u, collection, err);
  uint64_t there = found.there;
  bool is_new = want == of_messages && s->place->kind != MSG_MONGO_LANES;
  for (size_t i = 0; i < n; i++) {
    is_new = is_new && !(is_ours(&want[i]) && there >> i & 1);
    if (want[i].flags & OF_SETS && there >> i & 1)
      s->queue->uses_sets = true;
  }
  /* Queries use sq_key too. Later, its build could take longer than a send may wait for it. */
  if (rc == MSG_OK && is_new)
    msg_mongo_need_keys(s);
  if (rc == MSG_OK)
    rc = ensure_as(s, u, collection, want, n, there, &narrow, err);
  if (rc != MSG_OK && !narrow)
    rc = ensure_as(s, u, collection, want, n, there, &narrow, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (want[i].flags & OF_GROUPS && there >> i & 1) /* somebody has sent to groups */
      rc = msg_mongo_look_followers(s, u, err);
  return rc;
}

/* A drop aborts the index build. The retry lists the indexes again, because all are gone. */
static int ensure(msg_mongo_session *s, msg_mongo_use *u, const char *collection,
                  const struct index *want, size_t n, msg_err *err) {
  const msg_mongo_attempt work = msg_mongo_suspend(u); /* No transaction may create indexes. */
  msg_err own = MSG_ERR_INIT;
  int rc, attempts = 0;
  do
    rc = ensure_once(s, u, collection, want, n, CREATE, &own);
  while (rc != MSG_OK && own.domain == MSG_DOMAIN_SERVER && msg_mongo_is_gone(own.native) &&
         ++attempts < MSG_MONGO_GONE_MAX);
  u->attempt = work;
  if (rc == MSG_OK)
    return rc;
  return msg_err_copy(err, own.rc, &own);
}

#define COUNT(a) (sizeof(a) / sizeof(a)[0])

static int describe_ttl(msg_mongo_use *u, const char *collection, const struct index *want,
                        size_t n, msg_describe_fn fn, void *arg, msg_err *err) {
  struct listing found;
  char text[400];
  int rc = look(u, collection, "doctor", want, n, &found, err);
  if (rc != MSG_OK || !found.lacks_ttl.s[0])
    return rc;
  snprintf(text, sizeof text, "%s: %s", collection, found.lacks_ttl.s);
  return fn(arg, "index without TTL", text,
            "the server does not remove expired documents: drop this index, and the next process "
            "that uses the queue makes it with a TTL");
}

int msg_mongo_indexes_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                               void *arg, msg_err *err) {
  msg_mongo_places places = {0};
  int rc = msg_mongo_places_all(s, u, &places, err);
  for (size_t i = 0; rc == MSG_OK && i < places.n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, places.at[i]);
    rc = describe_ttl(u, at.names.messages, of_messages, COUNT(of_messages), fn, arg, err);
    if (rc == MSG_OK && at.place->kind != MSG_MONGO_LANES)
      rc = describe_ttl(u, at.names.locks, of_locks, COUNT(of_locks), fn, arg, err);
  }
  msg_mongo_places_clear(&places);
  return rc == MSG_OK ? describe_ttl(u, s->names.keys, of_keys, COUNT(of_keys), fn, arg, err) : rc;
}

bool msg_mongo_lost_indexes(msg_mongo_session *s, const msg_mongo_use *u, const msg_err *err) {
  bool lost = u->lacks_index && err->rc == MSG_BACKEND && err->native == MSG_MONGO_BAD_VALUE;
  if (!lost)
    return false;
  msg_mongo_forget_indexes(s);
  msg_mutex_lock(s->store->mtx);
  s->place->building = true;
  msg_mutex_unlock(s->store->mtx);
  return lost;
}

static void need(msg_mongo_session *s, unsigned what) {
  msg_mutex_lock(s->store->mtx);
  if (~s->place->needs & what) {
    s->place->needs |= what;
    s->place->indexed = false;
  }
  msg_mutex_unlock(s->store->mtx);
}

void msg_mongo_need_groups(msg_mongo_session *s) {
  need(s, OF_GROUPS);
}

void msg_mongo_need_keys(msg_mongo_session *s) {
  need(s, OF_KEYS);
}

void msg_mongo_need_sets(msg_mongo_session *s) {
  s->queue->uses_sets = true;
  need(s, OF_SETS);
}

void msg_mongo_need_directs(msg_mongo_session *s) {
  need(s, OF_DIRECTS);
}

void msg_mongo_need_answers(msg_mongo_session *s) {
  need(s, OF_ANSWERS);
}

void msg_mongo_forget_indexes(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  s->place->indexed = false;
  msg_mutex_unlock(s->store->mtx);
}

/* PoppyDB loses its indexes in a restart without a dump, and no send fails for want of one. */
static bool is_trusted(msg_mongo_session *s) {
  msg_mutex_lock(s->store->mtx);
  bool is = s->place->indexed && s->place->process == s->store->cluster->process;
  msg_mutex_unlock(s->store->mtx);
  return is;
}

/* Only a unique sq_head keeps a group from having two heads. */
static int note_group_support(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  struct listing found;
  int rc =
      look(u, s->names.messages, "look at indexes", of_messages, COUNT(of_messages), &found, err);
  if (rc != MSG_OK)
    return rc;
  msg_mutex_lock(s->store->mtx);
  s->place->refuses_groups = !found.unique;
  msg_mutex_unlock(s->store->mtx);
  return MSG_OK;
}

int msg_mongo_check_groups(msg_mongo_session *s, msg_err *err) {
  msg_mutex_lock(s->store->mtx);
  bool refuses = s->place->refuses_groups;
  msg_mutex_unlock(s->store->mtx);
  if (!refuses)
    return MSG_OK;
  msg_mongo_forget_indexes(s); /* The next send notices a repair. */
  return msg_err_set(err, MSG_UNSUPPORTED,
                     "send: collection '%s' cannot keep groups in order, because its index sq_head "
                     "is not unique: send without a group, or use a queue that is sharded by topic",
                     s->names.messages);
}

int msg_mongo_run_indexes(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  return ensure(s, u, s->queue->runs, of_runs, COUNT(of_runs), err);
}

int msg_mongo_key_indexes(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  return ensure(s, u, s->names.keys, of_keys, COUNT(of_keys), err);
}

int msg_mongo_event_index(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  enum { ABSENT_RETRY_MS = 5000, FAILED_RETRY_MS = 60000 };
  if (msg_clock_mono_ms() < s->place->event_index_due_ms)
    return MSG_OK;
  int rc = ensure_once(s, u, s->names.messages, of_events, COUNT(of_events), SKIP, err);
  int64_t retry_ms = msg_clock_mono_ms() + (rc == MSG_NOTFOUND ? ABSENT_RETRY_MS : FAILED_RETRY_MS);
  s->place->event_index_due_ms = rc == MSG_OK ? MSG_NEVER : retry_ms;
  return rc == MSG_UNAVAILABLE ? rc : MSG_OK;
}

int msg_mongo_indexes(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  if (is_trusted(s))
    return MSG_OK;
  const uint64_t process = s->store->cluster->process;
  int rc = ensure(s, u, s->names.messages, of_messages, COUNT(of_messages), err);
  if (rc == MSG_OK && s->store->sharded)
    rc = note_group_support(s, u, err);
  if (rc == MSG_OK)
    rc = ensure(s, u, s->names.locks, of_locks, COUNT(of_locks), err);
  if (rc == MSG_OK)
    rc = msg_mongo_key_indexes(s, u, err);
  if (rc == MSG_OK) {
    msg_mutex_lock(s->store->mtx);
    s->place->indexed = s->place->was_indexed = true;
    s->place->process = process;
    s->place->lean = s->lean;
    s->place->building = false;
    msg_mutex_unlock(s->store->mtx);
  }
  return rc;
}

/* A missing collection is left to the next write, or a lane would return after its owner closed. */
static void repair(msg_mongo_session *at, msg_mongo_use *u, const char *collection,
                   const struct index *want, size_t n) {
  if (ensure_once(at, u, collection, want, n, SKIP, NULL) == MSG_NOTFOUND)
    msg_mongo_forget_indexes(at);
}

void msg_mongo_indexes_repair(msg_mongo_session *s, msg_mongo_use *u, size_t *turn) {
  msg_mongo_places places = {0};
  if (s->queue->run_indexes_due_ms)
    ensure_once(s, u, s->queue->runs, of_runs, COUNT(of_runs), SKIP, NULL);
  msg_mongo_places_all(s, u, &places, NULL);
  int64_t end_ms = msg_clock_mono_ms() + REPAIR_MS;
  for (size_t i = 0; i < places.n && msg_clock_mono_ms() < end_ms; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, places.at[(*turn)++ % places.n]);
    msg_mutex_lock(s->store->mtx);
    bool used = at.place->was_indexed;
    at.lean = at.place->lean;
    msg_mutex_unlock(s->store->mtx);
    if (!used)
      continue;
    repair(&at, u, at.names.messages, of_messages, COUNT(of_messages));
    repair(&at, u, at.names.locks, of_locks, COUNT(of_locks));
    repair(&at, u, at.names.keys, of_keys, COUNT(of_keys));
  }
  msg_mongo_places_clear(&places);
}
