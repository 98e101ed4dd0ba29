/* A record is the document {_id: "kind/name", version, body}, so it needs no index of its own.
 * Conditional writes use single-document commands, which the driver retries exactly once without
 * applying them twice. A retry of ours could report a write that succeeded as a conflict. */
#include "store/mongo/admin/records.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"

static bson_t *record_filter(const char *kind, const char *name, int64_t version) {
  char *id = bson_strdup_printf("%s/%s", kind, name);
  bson_t *filter =
      MSG_BSON({"_id": Text(id), If(version > MSG_RECORD_ANY) "version": Long(version)});
  bson_free(id);
  return filter;
}

static int64_t integer_field(const bson_t *doc, const char *name) {
  bson_iter_t it;
  return bson_iter_init_find(&it, doc, name) ? bson_iter_as_int64(&it) : 0;
}

typedef struct listing {
  const char *kind;
  msg_record_fn fn;
  void *arg;
  int stopped;     /* This keeps a callback's MSG_NOTFOUND, which msg_mongo_each swallows. */
  uint64_t digest; /* This is the sum of the documents' hashes, if the query computes them. */
} listing;

static int read_document(void *arg, const bson_t *doc, msg_err *err) {
  listing *l = arg;
  l->digest += (uint64_t)integer_field(doc, "hash");
  if (!l->fn)
    return MSG_OK;
  const char *id = msg_mongo_get_text(doc, "_id"), *slash = id ? strchr(id, '/') : NULL;
  msg_named_record record = {l->kind, slash ? slash + 1 : NULL, msg_mongo_get_text(doc, "body"),
                             integer_field(doc, "version")};
  if (!record.name || !record.body || record.version <= 0)
    return msg_err_set(
        err, MSG_CORRUPT,
        "the record '%s' has no body or version: delete it from the queue's sq.records collection",
        msg_show(id).s);
  l->stopped = l->fn(l->arg, &record, err);
  return l->stopped;
}

static int read_records(msg_mongo_session *s, const bson_t *filter, const bson_t *opts, listing *l,
                        msg_err *err) {
  msg_mongo_use u = {0};
  int rc = msg_mongo_take_bounded(s, l->kind, &u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_each(&u, s->queue->records, l->kind, filter, opts, read_document, l, err);
  msg_mongo_give(&u);
  return rc == MSG_OK ? l->stopped : rc;
}

int msg_mongo_record_get(msg_session *base, const char *kind, const char *name, char **body,
                         int64_t *version, msg_err *err) {
  msg_record_body f = {NULL, MSG_RECORD_ABSENT};
  listing l = {.kind = kind, .fn = msg_record_copy_body, .arg = &f};
  msg_auto_bson *filter = record_filter(kind, name, MSG_RECORD_ANY);
  int rc = read_records((msg_mongo_session *)base, filter, NULL, &l, err);
  if (rc != MSG_OK) {
    msg_free(f.body);
    return rc;
  }
  *body = f.body;
  *version = f.version;
  return MSG_OK;
}

/* The hashes are shortened, because the server would round a sum that overflows. */
static int list_with_digest(msg_mongo_session *s, const bson_t *filter, listing *l,
                            uint64_t *digest, msg_err *err) {
  msg_auto_bson *pipeline =
      MSG_BSON([
    {"$match": Doc(filter)},
    {"$set": {"hash": {"$mod": [{"$toHashedIndexKey": [["$_id", "$body"]]},
                                Long(INT64_C(1) << 50)]}}},
    If(!l->fn) {"$group": {"_id": null, "hash": {"$sum": "$hash"}}}]);
  const int rc = read_records(s, pipeline, NULL, l, err);
  *digest = l->digest;
  return rc;
}

int msg_mongo_record_list(msg_session *base, const msg_record_range *range, msg_record_fn fn,
                          void *arg, msg_err *err) {
  listing l = {.kind = range->kind, .fn = fn, .arg = arg};
  msg_auto_bson *filter = msg_mongo_record_range(range);
  if (range->digest)
    return list_with_digest((msg_mongo_session *)base, filter, &l, range->digest, err);
  msg_auto_bson *opts = MSG_BSON({"sort": {"_id": Int32(range->descending ? -1 : 1)},
                                  If(range->skip) "skip": Long((int64_t)range->skip)});
  if (range->limit)
    msg_mongo_append_limit(opts, (int64_t)range->limit);
  return read_records((msg_mongo_session *)base, filter, opts, &l, err);
}

static bson_t *set_body(const char *body, int64_t version) {
  return MSG_BSON({"$set": {"version": Long(version), "body": Text(body)}});
}

/* Updates one record, or deletes it if `change` is NULL. A compare-and-set must not simply be sent
 * again. findAndModify is the only such command that both carries a maxTimeMS and is retried by the
 * driver without being applied twice. */
static int change_record(msg_mongo_use *u, const char *collection, const char *what,
                         msg_mongo_statement one, bool *matched, msg_err *err) {
  msg_auto_bson *command = MSG_BSON({
    "findAndModify": Name(collection), "query": Doc(one.filter), "fields": {"_id": 1},
    If(one.change) ...{"update": Doc(one.change), "upsert": Bool(one.kind == MSG_MONGO_UPSERT)},
    If(!one.change) "remove": true});
  bson_t reply;
  const int rc = msg_mongo_write_command(u, u->store->db, what, command, &reply, err);
  *matched = msg_mongo_get_int(&reply, "lastErrorObject.n", 0) > 0;
  bson_destroy(&reply);
  return rc;
}

/* Stores the record under `version`, or removes it if it has no body. */
static int write_record(msg_mongo_session *s, const msg_named_record *r, int64_t version,
                        msg_err *err) {
  msg_mongo_use u = {0};
  int rc = msg_mongo_take_bounded(s, r->kind, &u, err);
  if (rc != MSG_OK)
    return rc;
  const bool inserts = r->body && r->version == MSG_RECORD_ABSENT;
  const bool upserts = r->body && !inserts && r->version <= MSG_RECORD_ANY;
  msg_auto_bson *doc = record_filter(r->kind, r->name, inserts ? version : r->version);
  bool written;
  if (inserts) {
    BSON_APPEND_UTF8(doc, "body", r->body);
    rc = msg_mongo_insert(&u, s->queue->records, r->kind, &(const bson_t *){doc}, 1, NULL, err);
    written = rc == MSG_OK;
    rc = rc == MSG_EXISTS ? MSG_OK : rc;
  } else {
    msg_auto_bson *change = r->body ? set_body(r->body, version) : NULL;
    msg_mongo_statement one = {doc, change, upserts ? MSG_MONGO_UPSERT : MSG_MONGO_WRITE_ONE, NULL};
    rc = change_record(&u, s->queue->records, r->kind, one, &written, err);
  }
  msg_mongo_give(&u);
  return rc == MSG_OK && !written && !upserts ? msg_record_conflict(r->kind, r->name, err) : rc;
}

int msg_mongo_record_put(msg_session *base, msg_named_record *record, msg_err *err) {
  int64_t version = msg_record_new_version();
  int rc = write_record((msg_mongo_session *)base, record, version, err);
  if (rc == MSG_OK)
    record->version = version;
  return rc;
}

int msg_mongo_record_remove(msg_session *base, const char *kind, const char *name, int64_t version,
                            msg_err *err) {
  msg_named_record record = {kind, name, NULL, version};
  return write_record((msg_mongo_session *)base, &record, MSG_RECORD_ABSENT, err);
}

static void cancel_removal(msg_texts *removed, const char *id) {
  for (size_t i = removed->n; i-- > 0;) {
    if (strcmp(removed->at[i], id) == 0) {
      msg_free(removed->at[i]);
      removed->at[i] = removed->at[--removed->n];
    }
  }
}

/* One command stores all bodies. A second removes the records whose last change is a removal. */
int msg_mongo_records_change(msg_mongo_session *s, msg_mongo_use *u, const msg_change *changes,
                             size_t n, bool undo, msg_err *err) {
  const char *collection = s->queue->records;
  msg_texts removed = {0};
  int rc = MSG_OK;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, collection, "commit");
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    const msg_change *c = &changes[undo ? n - 1 - i : i];
    const char *body = undo ? c->previous : c->body;
    msg_auto_bson *filter = record_filter(c->kind, c->name, MSG_RECORD_ANY);
    if (body) {
      msg_auto_bson *change = set_body(body, msg_record_new_version());
      msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
      cancel_removal(&removed, msg_mongo_get_text(filter, "_id"));
    } else if (msg_texts_add(&removed, msg_mongo_get_text(filter, "_id")) != MSG_OK) {
      rc = msg_err_nomem(err);
    }
  }
  int finished = msg_mongo_bulk_finish(&bulk, rc == MSG_OK ? err : NULL);
  if (rc == MSG_OK && (rc = finished) == MSG_OK && removed.n > 0) {
    msg_auto_bson *filter = MSG_BSON({"_id": {"$in": Texts(removed.at, removed.n)}});
    rc = msg_mongo_update(u, collection, "commit", filter, NULL, NULL, err);
  }
  msg_texts_clear(&removed);
  return rc;
}

int msg_mongo_record_remove_range(msg_session *base, const msg_record_range *range, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u = {0};
  msg_auto_bson *filter = msg_mongo_record_range(range);
  int rc = msg_mongo_take_bounded(s, range->kind, &u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_update(&u, s->queue->records, range->kind, filter, NULL, NULL, err);
  msg_mongo_give(&u);
  return rc;
}

int64_t msg_mongo_record_now_ms(msg_session *base) {
  return msg_mongo_now_ms(((msg_mongo_session *)base)->store);
}
