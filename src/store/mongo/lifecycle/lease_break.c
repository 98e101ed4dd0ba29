/* lease_break.c - leases that are broken: what they held speaks for itself again. */
#include <string.h>

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/lease.h"

int msg_mongo_lease_ids(const bson_t *doc, msg_mongo_ids *to, msg_err *err) {
  bson_iter_t field, it;
  if (!bson_iter_init_find(&field, doc, "ids") || !BSON_ITER_HOLDS_ARRAY(&field) ||
      !bson_iter_recurse(&field, &it))
    return MSG_OK;
  while (bson_iter_next(&it)) {
    msg_oid id;
    if (!BSON_ITER_HOLDS_OID(&it))
      continue;
    memcpy(id.b, bson_iter_oid(&it)->bytes, sizeof id.b);
    if (msg_mongo_ids_add(to, &id) != MSG_OK)
      return msg_err_nomem(err);
  }
  return MSG_OK;
}

struct breaking {
  msg_texts tokens;         /* of the messages' leases */
  msg_mongo_ids ids;        /* all messages of theirs */
  msg_texts *done, *recent; /* of those that are done */
  int64_t now_ms;
  bool plain; /* some are of no lease, or of one that was broken meanwhile */
};

static int note_token(void *arg, const bson_t *doc, msg_err *err) {
  struct breaking *w = arg;
  const char *token = msg_mongo_get_text(doc, "sq.token");
  bool leased = msg_mongo_get_int(doc, "sq.lease", 0) != 0;
  msg_oid id;
  w->plain = w->plain || !leased;
  if (!leased || !token || !msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  bool ok =
      msg_texts_note(&w->tokens, token) == MSG_OK && msg_mongo_ids_add(&w->ids, &id) == MSG_OK;
  return ok ? MSG_OK : msg_err_nomem(err);
}

static int note_lease(void *arg, const bson_t *doc, msg_err *err) {
  struct breaking *w = arg;
  return msg_mongo_lease_ids(doc, &w->ids, err);
}

static int note_done(void *arg, const bson_t *doc, msg_err *err) {
  struct breaking *w = arg;
  const char *token = msg_mongo_get_text(doc, "_id");
  bool recent = msg_mongo_get_int(doc, "at", 0) + MSG_MONGO_KEPT_MS > w->now_ms;
  int rc = token ? msg_texts_add(w->done, token) : MSG_OK;
  if (rc == MSG_OK && token && recent && w->recent)
    rc = msg_texts_add(w->recent, token);
  return rc == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

static int read_tokens(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                       const bson_t *which, struct breaking *w, msg_err *err) {
  msg_auto_bson *opts = MSG_BSON({"projection": {"sq.token": 1, "sq.lease": 1}});
  return msg_mongo_each(u, s->names.messages, what, which, opts, note_token, w, err);
}

static int read_leases(msg_mongo_session *s, msg_mongo_use *u, const char *what, bool done,
                       msg_mongo_row_fn row, struct breaking *w, msg_err *err) {
  msg_auto_bson *filter =
      MSG_BSON({"_id": {"$in": Texts(w->tokens.at, w->tokens.n)}, If(done) "done": true});
  return msg_mongo_each(u, s->names.leases, what, filter, NULL, row, w, err);
}

static int remove_open(msg_mongo_session *s, msg_mongo_use *u, const char *what, struct breaking *w,
                       msg_err *err) {
  msg_auto_bson *filter =
      MSG_BSON({"_id": {"$in": Texts(w->tokens.at, w->tokens.n)}, "done": {"$ne": true}});
  return msg_mongo_update(u, s->names.leases, what, filter, NULL, NULL, err);
}

static int unflag(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                  const struct breaking *w, const msg_texts *open, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(w->ids.at, w->ids.n)},
                                    "sq.token": {"$in": Texts(open->at, open->n)}});
  msg_auto_bson *change = MSG_BSON({"$unset": {"sq.lease": 1}});
  return msg_mongo_update(u, s->names.messages, what, filter, change, NULL, err);
}

/* Once its document is gone nobody can ack it whole any more. */
static int break_them(msg_mongo_session *s, msg_mongo_use *u, const char *what, struct breaking *w,
                      msg_err *err) {
  msg_texts open = {0};
  int rc = read_leases(s, u, what, false, note_lease, w, err);
  if (rc == MSG_OK)
    rc = remove_open(s, u, what, w, err);
  if (rc == MSG_OK)
    rc = read_leases(s, u, what, true, note_done, w, err);
  for (size_t i = 0; rc == MSG_OK && i < w->tokens.n; i++)
    if (!msg_texts_have(w->done, w->tokens.at[i]) &&
        msg_texts_add(&open, w->tokens.at[i]) != MSG_OK)
      rc = msg_err_nomem(err);
  w->plain = w->plain || open.n > 0;
  if (rc == MSG_OK && open.n)
    rc = unflag(s, u, what, w, &open, err);
  msg_texts_clear(&open);
  return rc;
}

int msg_mongo_leases_break(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                           const bson_t *which, bool *plain, msg_texts *done, msg_texts *recent,
                           msg_err *err) {
  msg_texts own = {0};
  struct breaking w = {
      .done = done ? done : &own, .recent = recent, .now_ms = msg_mongo_now_ms(s->store)};
  int rc = read_tokens(s, u, what, which, &w, err);
  if (rc == MSG_OK && w.tokens.n) {
    msg_mutex_lock(s->store->mtx);
    s->place->leased = true;
    msg_mutex_unlock(s->store->mtx);
    rc = break_them(s, u, what, &w, err);
  }
  *plain = w.plain;
  msg_texts_clear(&own);
  msg_texts_clear(&w.tokens);
  msg_mongo_ids_clear(&w.ids);
  return rc;
}

int msg_mongo_leases_break_ids(msg_mongo_session *s, msg_mongo_use *u, const char *what,
                               const msg_oid *ids, size_t n, bool *plain, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"sq.state": "claimed", "_id": {"$in": ObjectIds(ids, n)}});
  return msg_mongo_leases_break(s, u, what, filter, plain, NULL, NULL, err);
}
