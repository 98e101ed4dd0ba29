/* A record is the document {_id: "kind/name", version, body}, so it needs no index of its own.
 * Conditional writes use single-document commands, which the driver retries exactly once without
 * applying them twice. A retry of ours could report a write that succeeded as a conflict. */
#include "store/mongo/admin/records.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/run.h"

typedef struct collection_name {
  char s[MSG_MONGO_NAME_MAX];
} collection_name;

/* Morphium folds the dots out of a topic's collection name, and all its other names start with
 * "msg", "mmsg_" or "dm_". No node can therefore mistake this collection for one of those. */
static collection_name collection_of(const msg_mongo_session *s) {
  collection_name name;
  snprintf(name.s, sizeof name.s, MSG_MONGO_RECORDS "%s", s->queue->name);
  return name;
}

static bson_t *record_filter(const char *kind, const char *name, int64_t version) {
  char *id = bson_strdup_printf("%s/%s", kind, name);
  bson_t *filter = BCON_NEW("_id", BCON_UTF8(id));
  if (version != MSG_RECORD_ANY)
    BSON_APPEND_INT64(filter, "version", version);
  bson_free(id);
  return filter;
}

static bson_t *range_filter(const msg_record_range *range) {
  char *from = bson_strdup_printf("%s/%s", range->kind, range->from ? range->from : "");
  char *to = range->to ? bson_strdup_printf("%s/%s", range->kind, range->to)
                       : bson_strdup_printf("%s%c", range->kind, '/' + 1);
  bson_t *filter = BCON_NEW("_id", "{", "$gte", BCON_UTF8(from), "$lt", BCON_UTF8(to), "}");
  bson_free(from);
  bson_free(to);
  return filter;
}

static const char *text_field(const bson_t *doc, const char *name) {
  bson_iter_t it;
  return bson_iter_init_find(&it, doc, name) && BSON_ITER_HOLDS_UTF8(&it)
             ? bson_iter_utf8(&it, NULL)
             : NULL;
}

static int64_t integer_field(const bson_t *doc, const char *name) {
  bson_iter_t it;
  return bson_iter_init_find(&it, doc, name) ? bson_iter_as_int64(&it) : 0;
}

typedef struct listing {
  const char *kind;
  msg_record_fn fn;
  void *arg;
  int stopped; /* This keeps a callback's MSG_NOTFOUND, which msg_mongo_each swallows. */
} listing;

static int read_document(void *arg, const bson_t *doc, msg_err *err) {
  listing *l = arg;
  const char *id = text_field(doc, "_id"), *slash = id ? strchr(id, '/') : NULL;
  msg_named_record record = {l->kind, slash ? slash + 1 : NULL, text_field(doc, "body"),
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
    rc = msg_mongo_each(&u, collection_of(s).s, l->kind, filter, opts, read_document, l, err);
  msg_mongo_give(&u);
  return rc == MSG_OK ? l->stopped : rc;
}

typedef struct found {
  char *body;
  int64_t version;
} found;

static int copy_record(void *arg, const msg_named_record *record, msg_err *err) {
  found *f = arg;
  *f = (found){msg_strdup(record->body), record->version};
  return f->body ? MSG_OK : msg_err_nomem(err);
}

int msg_mongo_record_get(msg_session *base, const char *kind, const char *name, char **body,
                         int64_t *version, msg_err *err) {
  found f = {NULL, MSG_RECORD_ABSENT};
  listing l = {.kind = kind, .fn = copy_record, .arg = &f};
  bson_t *filter = record_filter(kind, name, MSG_RECORD_ANY);
  int rc = read_records((msg_mongo_session *)base, filter, NULL, &l, err);
  bson_destroy(filter);
  if (rc != MSG_OK) {
    msg_free(f.body);
    return rc;
  }
  *body = f.body;
  *version = f.version;
  return MSG_OK;
}

int msg_mongo_record_list(msg_session *base, const msg_record_range *range, msg_record_fn fn,
                          void *arg, msg_err *err) {
  listing l = {.kind = range->kind, .fn = fn, .arg = arg};
  bson_t *filter = range_filter(range);
  bson_t *opts = BCON_NEW("sort", "{", "_id", BCON_INT32(range->descending ? -1 : 1), "}");
  if (range->limit)
    msg_mongo_append_limit(opts, (int64_t)range->limit);
  int rc = read_records((msg_mongo_session *)base, filter, opts, &l, err);
  bson_destroy(opts);
  bson_destroy(filter);
  return rc;
}

/* Stores the record under `version`, or removes it if it has no body. */
static int write_record(msg_mongo_session *s, const msg_named_record *r, int64_t version,
                        msg_err *err) {
  msg_mongo_use u = {0};
  int rc = msg_mongo_take_bounded(s, r->kind, &u, err);
  if (rc != MSG_OK)
    return rc;
  mongoc_collection_t *c = msg_mongo_collection(&u, collection_of(s).s);
  bool inserts = r->body && r->version == MSG_RECORD_ABSENT, ok, written;
  bson_t *doc = record_filter(r->kind, r->name, inserts ? version : r->version), reply;
  bson_error_t error;
  msg_mongo_bound(&u);
  if (inserts) {
    BSON_APPEND_UTF8(doc, "body", r->body);
    written = mongoc_collection_insert_one(c, doc, NULL, &reply, &error);
    ok = written || msg_mongo_is_duplicate(&error, &reply);
  } else if (r->body) {
    bson_t *change =
        BCON_NEW("$set", "{", "version", BCON_INT64(version), "body", BCON_UTF8(r->body), "}");
    bson_t *opts = BCON_NEW("upsert", BCON_BOOL(r->version == MSG_RECORD_ANY));
    ok = mongoc_collection_update_one(c, doc, change, opts, &reply, &error);
    written = r->version == MSG_RECORD_ANY || integer_field(&reply, "matchedCount") > 0;
    bson_destroy(opts);
    bson_destroy(change);
  } else {
    ok = mongoc_collection_delete_one(c, doc, NULL, &reply, &error);
    written = integer_field(&reply, "deletedCount") > 0;
  }
  if (!ok)
    rc = msg_mongo_fail(s->store, r->kind, &error, &reply, err);
  else if (!written)
    rc = msg_record_conflict(r->kind, r->name, err);
  bson_destroy(&reply);
  bson_destroy(doc);
  mongoc_collection_destroy(c);
  msg_mongo_give(&u);
  return rc;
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

int msg_mongo_record_remove_range(msg_session *base, const msg_record_range *range, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u = {0};
  bson_t *filter = range_filter(range);
  int rc = msg_mongo_take_bounded(s, range->kind, &u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_delete(&u, collection_of(s).s, range->kind, filter, NULL, err);
  msg_mongo_give(&u);
  bson_destroy(filter);
  return rc;
}

int64_t msg_mongo_record_now_ms(msg_session *base) {
  return msg_mongo_now_ms(((msg_mongo_session *)base)->store);
}
