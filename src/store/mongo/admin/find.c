/* find.c - browsing and getting. Rows, order and limit are exact: rows that tie for the server
 * (scan.h) are gathered and put in order here. */
#include "base/mem.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/scan.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/lifecycle/java_claims.h"
#include "store/mongo/lifecycle/seen_marks.h"

#define FIRST_MAX 1000 /* Up to this limit, all rows are read before the first is given. */

struct msg_mongo_find {
  msg_find base;
  msg_mongo_session *s;
  msg_mongo_scan scan;
  msg_filter filter;
  msg_mongo_part whole;
  bool has_rest; /* The current query is only for the first documents of `whole`. */
  int64_t given;
  msg_list tied; /* rows of one tie, from `next` on */
  size_t next;
  msg_message ahead; /* the first row of the next tie */
  bool has_ahead;
};

/* ---- rows ---- */

/* The next row that the filter admits. */
static int read_row(struct msg_mongo_find *f, msg_message *out, msg_err *err) {
  int rc = msg_mongo_scan_next(&f->scan, &f->filter, out, err);
  if (rc == MSG_NOTFOUND && f->has_rest && f->scan.read == f->scan.most) {
    f->has_rest = false;
    rc = msg_mongo_scan_rest(&f->scan, &f->filter, &f->whole, err);
    return rc == MSG_OK ? read_row(f, out, err) : rc;
  }
  if (rc == MSG_NOTFOUND)
    msg_mongo_scan_end(&f->scan);
  return rc;
}

static int keep(struct msg_mongo_find *f, msg_message *m, msg_err *err) {
  msg_message *to = msg_list_add(&f->tied);
  if (!to) {
    msg_message_clear(m);
    return msg_err_nomem(err);
  }
  *to = *m;
  return MSG_OK;
}

/* Gathers the next tie, in order. */
static int read_tie(struct msg_mongo_find *f, msg_err *err) {
  msg_message m;
  int rc = MSG_OK;
  msg_list_clear(&f->tied);
  f->next = 0;
  if (f->has_ahead) {
    f->has_ahead = false;
    rc = keep(f, &f->ahead, err);
  }
  while (rc == MSG_OK && (rc = read_row(f, &m, err)) == MSG_OK) {
    if (f->tied.n && !msg_mongo_scan_ties(&f->filter, &f->tied.at[0], &m)) {
      f->ahead = m;
      f->has_ahead = true;
      break;
    }
    rc = keep(f, &m, err);
  }
  msg_filter_sort(&f->filter, &f->tied);
  return rc == MSG_NOTFOUND && f->tied.n ? MSG_OK : rc;
}

/* In no wanted order there is nothing to gather for. */
static int take_row(struct msg_mongo_find *f, msg_message *out, msg_err *err) {
  if (f->filter.order <= MSG_ORDER_ID && f->next == f->tied.n)
    return read_row(f, out, err);
  if (f->next == f->tied.n) {
    int rc = read_tie(f, err);
    if (rc != MSG_OK)
      return rc;
  }
  *out = f->tied.at[f->next];
  msg_message_init(&f->tied.at[f->next++]);
  return MSG_OK;
}

/* ---- the verbs ---- */

int msg_mongo_find_next(msg_find *base, msg_message *out, msg_err *err) {
  struct msg_mongo_find *f = (struct msg_mongo_find *)base;
  if (f->filter.limit >= 0 && f->given >= f->filter.limit)
    return MSG_NOTFOUND;
  f->given++;
  const int rc = take_row(f, out, err);
  if (rc == MSG_OK)
    msg_mongo_java_claims_note(f->s, out, NULL);
  return rc;
}

/* A child made by fork() leaves it alone: the cursor, its socket and the locks are the parent's. */
void msg_mongo_find_close(msg_find *base) {
  struct msg_mongo_find *f = (struct msg_mongo_find *)base;
  if (!f || f->s->store->generation != msg_fork_generation())
    return;
  msg_mongo_scan_end(&f->scan);
  msg_list_clear(&f->tied);
  if (f->has_ahead)
    msg_message_clear(&f->ahead);
  msg_filter_clear(&f->filter);
  bson_destroy(f->whole.query);
  msg_free(f);
}

/* Tries only the collections in which this process has met the jobs, which saves listing all
 * others. Returns MSG_NOTFOUND unless each of the jobs is claimed there. */
static int read_own_claims(struct msg_mongo_find *f, msg_err *err) {
  const msg_filter *w = &f->filter;
  msg_mongo_scan *scan = &f->scan;
  *scan = (msg_mongo_scan){.s = f->s, .now_ms = msg_mongo_now_ms(f->s->store)};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < w->id_count; i++) {
    msg_mongo_place *place = msg_mongo_last_met(f->s, &w->ids[i]);
    rc = place ? msg_mongo_places_add(&scan->places, place, err) : MSG_NOTFOUND;
  }
  if (rc != MSG_OK || (rc = msg_mongo_take_for_call(f->s, "find", &scan->u, err)) != MSG_OK ||
      (rc = msg_mongo_migrate_leases(f->s, &scan->u, err)) != MSG_OK ||
      (rc = msg_mongo_scan_query(scan, w, &(msg_mongo_part){0}, INT64_MAX, err)) != MSG_OK)
    goto done;
  size_t claimed = 0;
  msg_message m;
  while (rc == MSG_OK && (rc = msg_mongo_scan_next(scan, w, &m, err)) == MSG_OK) {
    claimed += m.state == MSG_STATE_CLAIMED;
    rc = keep(f, &m, err);
  }
  if (rc == MSG_NOTFOUND && claimed == w->id_count)
    rc = MSG_OK;
  if (rc == MSG_NOTFOUND) /* An id may have been reused for a job in another collection. */
    msg_mongo_forget_met(f->s, w->ids, w->id_count);
done:
  msg_mongo_scan_end(scan);
  if (rc != MSG_OK)
    msg_list_clear(&f->tied);
  return rc;
}

static int start(struct msg_mongo_find *f, msg_err *err) {
  const msg_filter *w = &f->filter;
  const bool has_shortcut = w->ignores_locks && w->id_count > 0 && f->s->queue->layout->lanes;
  int rc = has_shortcut ? read_own_claims(f, err) : MSG_NOTFOUND;
  if (rc != MSG_NOTFOUND)
    return rc;
  rc = msg_mongo_scan_begin(&f->scan, f->s, w, err);
  if (rc != MSG_OK || f->scan.places.n == 0)
    return rc;
  /* On PoppyDB, each of the queries for the first rows would read the whole collection. */
  if (w->order > MSG_ORDER_ID && w->limit > 0 && w->limit <= FIRST_MAX && !f->s->store->poppydb) {
    rc = msg_mongo_scan_first(&f->scan, w, &f->tied, err);
    msg_mongo_scan_end(&f->scan);
  } else if ((rc = msg_mongo_scan_whole(&f->scan, w, &f->whole, err)) == MSG_OK) {
    f->has_rest = msg_mongo_scan_may_read_all(&f->scan, w, &f->whole);
    rc = msg_mongo_scan_query(&f->scan, w, &f->whole,
                              f->has_rest ? MSG_MONGO_FIRST_BATCH : INT64_MAX, err);
  }
  return rc;
}

static const struct msg_find_ops FIND_OPS = {
    .find_next = msg_mongo_find_next,
    .find_close = msg_mongo_find_close,
};

int msg_mongo_find(msg_session *base, const msg_filter *filter, msg_find **out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  struct msg_mongo_find *f = msg_zalloc(sizeof *f);
  if (!f)
    return msg_err_nomem(err);
  f->base.ops = &FIND_OPS;
  f->s = s;
  int rc = msg_filter_copy(&f->filter, filter) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  if (rc == MSG_OK && !filter->none && filter->limit != 0)
    rc = start(f, err);
  if (rc == MSG_OK)
    *out = &f->base;
  else
    msg_mongo_find_close(&f->base);
  return rc;
}

static int get_at(msg_mongo_session *at, msg_mongo_use *u, const msg_oid *id, msg_message *out,
                  msg_err *err) {
  const bson_t *doc;
  int64_t now_ms = msg_mongo_now_ms(at->store);
  msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(id)});
  msg_mongo_append_there(filter);
  mongoc_cursor_t *cursor = msg_mongo_cursor(u, at->names.messages, filter, NULL);
  int rc = msg_mongo_next(u, cursor, "get", &doc, err);
  if (rc == MSG_OK)
    rc = msg_mongo_message(doc, now_ms, false, out, err);
  mongoc_cursor_destroy(cursor);
  if (rc == MSG_OK && out->exclusive && out->state != MSG_STATE_CLAIMED) {
    msg_mongo_places place = {&at->place, 1, 1};
    msg_mongo_locks locks = {0};
    rc = msg_mongo_locks_read(u, &place, id, now_ms, &locks, err);
    if (rc == MSG_OK)
      rc = msg_mongo_locks_apply(&locks, out, err);
    else
      msg_message_clear(out);
    msg_mongo_locks_clear(&locks);
  }
  return rc;
}

int msg_mongo_get(msg_session *base, const msg_oid *id, msg_message *out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  if (s->queue->layout->lanes) { /* The message may be in several lanes. */
    msg_filter any;
    msg_filter_init(&any);
    return msg_find_by_id(base, any, id, out, err);
  }
  msg_mongo_seen_flush(s);
  int rc = msg_mongo_take_for_call(s, "get", &u, err);
  if (rc != MSG_OK)
    return rc;
  if ((rc = msg_mongo_migrate_leases(s, &u, err)) == MSG_OK)
    rc = get_at(s, &u, id, out, err);
  msg_mongo_give(&u);
  return rc;
}
