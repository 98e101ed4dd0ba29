#include "store/mongo/producer/put_keys.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/str.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/work.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/query.h"
#include "store/mongo/producer/producer.h"
#include "store/mongo/producer/put_combine.h"
#include "store/mongo/producer/put_keep.h"

struct entering {
  msg_put **at; /* those with a key, by topic, key and place */
  bool *known;  /* a document is there, though its time is over */
  bool *left;   /* of a copy, whose key is there or over: not entered */
  size_t n;
  int64_t now_ms, offset_ms;
  bool resumes; /* Without a transaction, an interrupted send may have entered its key already. */
  bool replays; /* An outbox may have entered the key in a release that did not write `pending`. */
  bool ahead;   /* One of the keys was entered under a clock that ran ahead. */
};

static int cmp_key(const msg_message *a, const char *topic, const char *key) {
  int c = strcmp(a->topic, topic);
  return c ? c : strcmp(a->key, key);
}

static int by_key(const void *pa, const void *pb) {
  const msg_put *a = *(msg_put *const *)pa, *b = *(msg_put *const *)pb;
  int c = cmp_key(a->message, b->message->topic, b->message->key);
  return c ? c : (a > b) - (a < b);
}

static bson_t *key_of(const msg_message *m) {
  return MSG_BSON({"t": Text(m->topic), "k": Text(m->key)});
}

/* It repeats another: nothing is added. A copy is, without its key. */
static void repeats(struct entering *e, size_t i, const msg_oid *id) {
  if (e->at[i]->message->copied) {
    e->left[i] = true;
    return;
  }
  e->at[i]->existed = true;
  e->at[i]->id = *id;
}

/* Is it the first of its key in the batch? */
static bool is_first(const struct entering *e, size_t i) {
  return i == 0 ||
         cmp_key(e->at[i]->message, e->at[i - 1]->message->topic, e->at[i - 1]->message->key) != 0;
}

/* The item completes the send that has entered its key, under that send's id. */
static void resume(struct entering *e, size_t i, const msg_oid *id) {
  e->at[i]->resumes = e->left[i] = true;
  e->at[i]->id = *id;
}

static int note_known(void *arg, const bson_t *doc, msg_err *err) {
  struct entering *e = arg;
  const char *topic = msg_mongo_get_text(doc, "_id.t"), *key = msg_mongo_get_text(doc, "_id.k");
  msg_oid id;
  (void)err;
  if (!topic || !key || !msg_mongo_get_oid(doc, "msg", &id))
    return MSG_OK;
  const bool is_pending = e->resumes && bson_has_field(doc, "pending");
  int64_t until_ms = msg_mongo_get_int(doc, "until", 0);
  if (msg_mongo_get_int(doc, "since", 0) > e->now_ms + MSG_CLOCK_SKEW_MS)
    e->ahead = true;
  for (size_t i = 0; i < e->n; i++) {
    const msg_message *m = e->at[i]->message;
    if (cmp_key(m, topic, key) != 0)
      continue;
    /* The window is judged by when the message was sent, which may be long before its relay. */
    bool over = m->keeps || (until_ms <= e->now_ms &&
                             (m->copied || until_ms <= m->timestamp_ms + e->offset_ms));
    e->known[i] = over;
    if (!over && is_pending && !m->copied)
      resume(e, i, &id);
    else if (!over && e->replays && !m->copied && msg_oid_cmp(&id, &m->id) == 0)
      e->left[i] = true;
    else if (!over)
      repeats(e, i, &id);
  }
  return MSG_OK;
}

static bson_t *keys_of(const struct entering *e) {
  msg_auto_bson *keys = bson_new();
  uint32_t n = 0;
  for (size_t i = 0; i < e->n; i++)
    msg_mongo_append_item(keys, &n, key_of(e->at[i]->message));
  return MSG_BSON({"_id": {"$in": [...Doc(keys)]}});
}

static int find_known(msg_mongo_session *s, msg_mongo_use *u, struct entering *e, msg_err *err) {
  msg_auto_bson *filter = keys_of(e);
  return msg_mongo_each(u, s->names.keys, "send", filter, NULL, note_known, e, err);
}

/* A window that began under a clock that ran ahead starts again now, with the same length. */
static int restart_windows(msg_mongo_session *s, msg_mongo_use *u, const struct entering *e,
                           msg_err *err) {
  int64_t now_ms = msg_mongo_now_ms(s->store);
  msg_auto_bson *filter =
      MSG_BSON({"since": {"$gt": Date(now_ms + MSG_CLOCK_SKEW_MS)}, ...Take(keys_of(e))});
  msg_auto_bson *change = MSG_BSON([{"$set": {
    "since": Date(now_ms),
    "until": {"$add": [Date(now_ms), {"$subtract": ["$until", "$since"]}]}}}]);
  return msg_mongo_update(u, s->names.keys, "send", filter, change, NULL, err);
}

/* Returns the fields of a key that the item enters. */
static bson_t *entry_of(const msg_mongo_use *u, const msg_put *item) {
  return MSG_BSON({
    "msg": ObjectId(&item->message->id), "since": Date(msg_mongo_now_ms(u->store)),
    "until": Date(item->key_until_ms + msg_mongo_clock_offset_ms(u->store)),
    If(!u->attempt.session) "pending": "send"});
}

/* Of equal keys in the batch the first counts. An item with `keeps` repeats only an added job. */
static void find_repeated(struct entering *e) {
  const msg_put *added = NULL;
  bool entered = false;
  for (size_t i = 0; i < e->n; i++) {
    const msg_message *m = e->at[i]->message;
    if (is_first(e, i)) {
      added = NULL;
      entered = false;
    } else if (!m->keeps) {
      repeats(e, i, &e->at[i - 1]->id);
    } else if (added) {
      repeats(e, i, &added->id);
    }
    if (e->at[i]->existed)
      continue;
    if (m->exclusive && m->state != MSG_STATE_DEAD)
      added = e->at[i];
    e->left[i] = e->left[i] || entered; /* A key is entered once. */
    entered = !e->left[i] || entered;
  }
}

static void add_takeover(msg_mongo_bulk *bulk, const struct entering *e, const msg_put *item) {
  msg_auto_bson *filter = MSG_BSON({
    "_id": Take(key_of(item->message)),
    If(!item->message->keeps) "until": {"$lte": Date(e->now_ms)}});
  msg_auto_bson *change =
      MSG_BSON({"$set": Take(entry_of(bulk->u, item)), "$unset": {"copied": 1}});
  msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_WRITE_MANY);
}

/* Takes over the keys whose windows have ended, unless another sender was faster. */
static int take_over(msg_mongo_session *s, msg_mongo_use *u, const struct entering *e,
                     msg_err *err) {
  const char *key = NULL;
  int64_t expected = 0;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.keys, "send");
  for (size_t i = 0; i < e->n; i++) {
    if (e->known[i] && !e->at[i]->existed && !e->left[i]) {
      add_takeover(&bulk, e, e->at[i]);
      key = e->at[i]->message->key;
      expected++;
    }
  }
  int rc = msg_mongo_bulk_finish(&bulk, err);
  if (rc != MSG_OK || bulk.matched >= expected)
    return rc;
  u->attempt.again = true;
  return msg_err_set(err, MSG_UNAVAILABLE, "send: key '%s'%s is being sent by others all the time",
                     msg_show(key).s, expected > 1 ? " or another of this batch" : "");
}

static int insert_new(msg_mongo_session *s, msg_mongo_use *u, const struct entering *e,
                      msg_err *err) {
  bson_t **docs = msg_alloc(e->n * sizeof(bson_t *));
  if (!docs)
    return msg_err_nomem(err);
  size_t n = 0;
  for (size_t i = 0; i < e->n; i++) {
    const msg_put *item = e->at[i];
    if (!item->existed && !e->known[i] && !e->left[i])
      docs[n++] = MSG_BSON({"_id": Take(key_of(item->message)), ...Take(entry_of(u, item))});
  }
  const int rc =
      n > 0 ? msg_mongo_insert(u, s->names.keys, "send", (const bson_t *const *)docs, n, NULL, err)
            : MSG_OK;
  if (rc == MSG_EXISTS) /* Another sender was faster. */
    u->attempt.again = true;
  while (n > 0)
    bson_destroy(docs[--n]);
  msg_free(docs);
  return rc;
}

/* Layouts of one queue share its keys. A key that a copy finds under its own id is marked, so
 * that it stays when the original is deleted. */
static int mark_copied(msg_mongo_session *s, msg_mongo_use *u, const struct entering *e,
                       msg_err *err) {
  msg_mongo_ids copies = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < e->n; i++)
    if (e->left[i] && e->at[i]->message->copied &&
        msg_mongo_ids_add(&copies, &e->at[i]->message->id) != MSG_OK)
      rc = msg_err_nomem(err);
  if (rc == MSG_OK && copies.n > 0) {
    msg_auto_bson *filter =
        MSG_BSON({...Take(keys_of(e)), "msg": {"$in": ObjectIds(copies.at, copies.n)}});
    msg_auto_bson *change = MSG_BSON({"$set": {"copied": true}});
    rc = msg_mongo_update(u, s->names.keys, "send", filter, change, NULL, err);
  }
  msg_mongo_ids_clear(&copies);
  return rc;
}

static int try_to_enter(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct entering *e = arg;
  for (size_t i = 0; i < e->n; i++) {
    msg_put *item = e->at[i];
    item->id = item->message->id;
    item->existed = item->resumes = e->known[i] = false;
    e->left[i] = item->message->copied &&
                 item->key_until_ms + msg_mongo_clock_offset_ms(s->store) <= e->now_ms;
  }
  int rc = find_known(s, u, e, err);
  if (rc == MSG_OK)
    rc = msg_mongo_keep_find(s, u, e->at, e->n, err);
  if (rc == MSG_OK && e->ahead)
    rc = restart_windows(s, u, e, err);
  if (rc == MSG_OK)
    rc = mark_copied(s, u, e, err);
  if (rc != MSG_OK)
    return rc;
  find_repeated(e);
  rc = take_over(s, u, e, err);
  return rc == MSG_OK ? insert_new(s, u, e, err) : rc;
}

/* A sender that loses the race for a key runs its transaction again. Without one, it repeats only
 * this step, which is idempotent because it resumes the keys that it has entered itself. */
static int enter(msg_mongo_session *s, msg_mongo_use *u, struct entering *e, msg_err *err) {
  return u->attempt.session ? try_to_enter(s, u, e, err)
                            : msg_mongo_alone(s, u, try_to_enter, e, err);
}

/* The last replacing item of each key moves to `winners`. It replaces the earlier items that would
 * wait, and later ones are its duplicates. What still needs the usual check stays in `e`. */
static int pick_winners(msg_mongo_session *s, struct entering *e, struct entering *winners,
                        msg_mongo_replaced *replaced, msg_err *err) {
  size_t kept = 0;
  for (size_t start = 0, end = 0; start < e->n; start = end) {
    msg_put *winner = NULL;
    for (; end < e->n && (end == start || !is_first(e, end)); end++)
      if (e->at[end]->message->replaces)
        winner = e->at[end];
    for (size_t i = start; i < end; i++) {
      msg_put *item = e->at[i];
      const msg_message *m = item->message;
      bool waits =
          m->state != MSG_STATE_DEAD && (m->exclusive || m->deliver_at_ms > m->timestamp_ms);
      if (item == winner) {
        winners->at[winners->n++] = item;
      } else if (winner && item < winner && waits && winner->keep_ms > 0) {
        /* The transaction inserts this job and deletes it again, so that it gets its run. */
        int rc = msg_mongo_replaced_add(s, m, winner->keep_ms, replaced, err);
        if (rc != MSG_OK)
          return rc;
      } else if (winner && (item < winner ? waits : !m->copied)) {
        item->existed = true;
        item->id = winner->id;
      } else if (!m->replaces) {
        e->at[kept++] = item;
      }
    }
  }
  e->n = kept;
  return MSG_OK;
}

/* These writes also make concurrent transactions that replace the same key conflict. */
static int overwrite(msg_mongo_session *s, msg_mongo_use *u, struct entering *winners,
                     msg_err *err) {
  msg_auto_bson *filter = keys_of(winners);
  const int rc = msg_mongo_update(u, s->names.keys, "send", filter, NULL, NULL, err);
  return rc == MSG_OK ? insert_new(s, u, winners, err) : rc;
}

typedef int (*batch_fn)(msg_mongo_session *s, msg_mongo_use *u, struct entering *batch,
                        msg_err *err);

/* Equal keys stay in one batch. */
static int in_batches(msg_mongo_session *s, msg_mongo_use *u, const struct entering *e, batch_fn fn,
                      msg_err *err) {
  int rc = MSG_OK;
  for (size_t start = 0, end = 0; rc == MSG_OK && start < e->n; start = end) {
    while (end < e->n && (end - start < MSG_MONGO_BATCH_KEYS || !is_first(e, end)))
      end++;
    struct entering batch = *e;
    batch.at += start;
    batch.known += start;
    batch.left += start;
    batch.n = end - start;
    rc = fn(s, u, &batch, err);
  }
  return rc;
}

int msg_mongo_keys_enter(msg_mongo_session *s, msg_mongo_use *u, msg_put *items, size_t n,
                         msg_mongo_replaced *replaced, msg_err *err) {
  struct entering e = {.now_ms = msg_mongo_now_ms(s->store),
                       .offset_ms = msg_mongo_clock_offset_ms(s->store),
                       .resumes = !u->attempt.session,
                       .replays = !u->attempt.session && u->delivers};
  size_t keys = 0;
  for (size_t i = 0; i < n; i++)
    keys += items[i].message->key != NULL;
  if (keys == 0)
    return MSG_OK;
  e.at = msg_alloc(2 * keys * sizeof *e.at);
  e.known = msg_zalloc(2 * keys * sizeof *e.known);
  int rc = e.at && e.known ? MSG_OK : msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (items[i].message->key)
      e.at[e.n++] = &items[i];
  if (rc == MSG_OK) {
    e.left = e.known + keys;
    qsort(e.at, e.n, sizeof *e.at, by_key);
    struct entering winners = {.at = e.at + keys};
    rc = pick_winners(s, &e, &winners, replaced, err);
    winners.known = e.known + e.n;
    winners.left = e.left + e.n;
    if (rc == MSG_OK)
      rc = in_batches(s, u, &e, enter, err);
    if (rc == MSG_OK)
      rc = in_batches(s, u, &winners, overwrite, err);
    if (rc == MSG_OK)
      rc = msg_mongo_replaced_find(s, u, winners.at, winners.n, replaced, err);
  }
  msg_free(e.at);
  msg_free(e.known);
  return rc;
}

int msg_mongo_keys_confirm(msg_mongo_session *s, msg_mongo_use *u, msg_put *items, size_t n,
                           msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && !u->attempt.session && i < n;) {
    msg_put *keyed[MSG_MONGO_BATCH_KEYS];
    msg_oid ids[MSG_MONGO_BATCH_KEYS];
    struct entering e = {.at = keyed};
    for (; i < n && e.n < MSG_MONGO_BATCH_KEYS; i++) {
      if (items[i].message->key && !items[i].existed) {
        ids[e.n] = items[i].id;
        keyed[e.n++] = &items[i];
      }
    }
    if (e.n == 0)
      break;
    msg_auto_bson *filter = MSG_BSON({...Take(keys_of(&e)), "msg": {"$in": ObjectIds(ids, e.n)}});
    msg_auto_bson *change = MSG_BSON({"$unset": {"pending": 1}});
    rc = msg_mongo_update(u, s->names.keys, "send", filter, change, NULL, err);
  }
  return rc;
}

int msg_mongo_refuse_id(msg_mongo_session *s, msg_mongo_use *u, const msg_put *item, msg_err *err) {
  int rc = MSG_OK;
  if (item->message->key && !u->attempt.session) {
    msg_auto_bson *filter = MSG_BSON({"_id": Take(key_of(item->message)),
                                      "msg": ObjectId(&item->id), "pending": {"$exists": true}});
    rc = msg_mongo_update(u, s->names.keys, "send", filter, NULL, NULL, err);
  }
  return rc == MSG_OK ? msg_mongo_taken(&item->id, err) : rc;
}

int msg_mongo_keys_find(msg_mongo_session *s, msg_mongo_use *u, msg_put **items, size_t n,
                        msg_err *err) {
  bool known[MSG_MONGO_BATCH_KEYS], left[MSG_MONGO_BATCH_KEYS], all_keep = true;
  struct entering e = {.at = items,
                       .known = known,
                       .left = left,
                       .n = n,
                       .resumes = !s->store->replicated,
                       .now_ms = msg_mongo_now_ms(s->store),
                       .offset_ms = msg_mongo_clock_offset_ms(s->store)};
  for (size_t i = 0; i < n; i++) {
    items[i]->existed = false;
    all_keep = all_keep && items[i]->message->keeps;
  }
  qsort(items, n, sizeof *items, by_key);
  int rc = all_keep ? MSG_OK : find_known(s, u, &e, err);
  return rc == MSG_OK ? msg_mongo_keep_find(s, u, items, n, err) : rc;
}

static int duplicates_work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const struct entering *batch = arg;
  return msg_mongo_keys_find(s, u, batch->at, batch->n, err);
}

int msg_mongo_find_duplicates(msg_session *base, msg_put **items, size_t n, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, "send", &u, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (items[i]->message->keeps)
      rc = msg_mongo_migrate_leases(s, &u, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i += MSG_MONGO_BATCH_KEYS) {
    struct entering batch = {.at = items + i, .n = BSON_MIN(n - i, MSG_MONGO_BATCH_KEYS)};
    rc = msg_mongo_alone(s, &u, duplicates_work, &batch, err);
  }
  msg_mongo_give(&u);
  return rc;
}

int msg_mongo_find_duplicate(msg_session *base, msg_put *item, msg_err *err) {
  return msg_mongo_find_duplicates(base, &item, 1, err);
}
