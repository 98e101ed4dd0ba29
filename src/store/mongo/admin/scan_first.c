/* scan_first.c - ORDER BY with a small LIMIT. It reads the first messages of each part,
 * and keeps the first of all. The limit counts only the messages that the filter admits. */
#include <string.h>

#include "model/options.h"
#include "store/mongo/admin/scan.h"
#include "store/mongo/catalog/place_topics.h"

/* A page has a few more documents than the limit, and grows if the filter refuses too many. */
enum { PAGE_SPARE = 3, PAGE_GROWTH = 8 };
/* An id begins with this many bytes of seconds, and this many of seconds and process. */
enum { SECOND_BYTES = 4, PROCESS_BYTES = 9 };

/* Adds the first messages in the server's order to `first`. *last gets the id and keys of the last
 * one. Errors: MSG_NOTFOUND if the query has no more than these. */
static int read_page(msg_mongo_scan *scan, const msg_filter *f, const msg_mongo_part *part,
                     msg_list *first, msg_message *last, msg_err *err) {
  int64_t admitted = 0;
  for (int64_t most = f->limit + PAGE_SPARE; admitted <= f->limit; most *= PAGE_GROWTH) {
    msg_message m;
    int rc = msg_mongo_scan_query(scan, f, part, most, err);
    if (rc == MSG_OK && msg_list_reserve(first, (size_t)f->limit + PAGE_SPARE) != MSG_OK)
      rc = msg_err_nomem(err);
    for (admitted = 0; rc == MSG_OK && admitted < f->limit + PAGE_SPARE &&
                       (rc = msg_mongo_scan_next(scan, f, &m, err)) == MSG_OK;
         admitted++) {
      *last = (msg_message){.id = m.id,
                            .priority = m.priority,
                            .attempts = m.attempts,
                            .timestamp_ms = m.timestamp_ms,
                            .deliver_at_ms = m.deliver_at_ms};
      if (msg_list_has(first, 0, &m.id))
        msg_message_clear(&m);
      else
        first->at[first->n++] = m;
    }
    msg_filter_sort(f, first);
    msg_list_truncate(first, (size_t)f->limit);
    if (rc != MSG_NOTFOUND || scan->read < most)
      return rc;
  }
  return MSG_OK;
}

/* Returns the last id in the filter's direction that begins with these bytes of `id`. */
static msg_oid last_id(const msg_filter *f, msg_oid id, size_t bytes) {
  memset(id.b + bytes, f->descending ? 0 : 0xFF, sizeof id.b - bytes);
  return id;
}

/* Makes a filter for the rest of the tie of `last`, from the id `from` on. */
static int rest_of_tie(const msg_filter *f, const msg_message *last, msg_oid from,
                       msg_filter *out) {
  const enum msg_field key = msg_order_field(f->order);
  msg_oid to = last_id(f, last->id, SECOND_BYTES);
  int rc = msg_filter_copy(out, f);
  msg_filter_cut_ids(out, f->descending ? &to : &from, f->descending ? &from : &to);
  if (rc == MSG_OK && f->order != MSG_ORDER_SEQ)
    rc = msg_filter_compare(out, key, MSG_TERM_IN, msg_message_field(last, key));
  if (rc == MSG_OK && f->order == MSG_ORDER_DELIVERY)
    rc = msg_filter_compare(out, MSG_FIELD_PRIORITY, MSG_TERM_IN, msg_value_int(last->priority));
  return rc;
}

/* A tie can have thousands of messages, but those of one process are in order. Once one of them is
 * not among the first, the query skips to the next process. This destroys the part's query. */
static int read_part(msg_mongo_scan *scan, const msg_filter *f, msg_mongo_part part,
                     msg_list *first, msg_err *err) {
  msg_message last = {0};
  msg_oid previous = {{0}}; /* With fractions in their times, two pages can end on one message. */
  int rc = read_page(scan, f, &part, first, &last, err);
  while (rc == MSG_OK && msg_mongo_scan_ties(f, &first->at[first->n - 1], &last) &&
         msg_oid_cmp(&previous, &last.id) != 0) {
    msg_filter rest;
    previous = last.id;
    rc = rest_of_tie(
        f, &last, msg_list_has(first, 0, &last.id) ? last.id : last_id(f, last.id, PROCESS_BYTES),
        &rest);
    rc = rc == MSG_OK ? read_page(scan, &rest, &part, first, &last, err) : msg_err_nomem(err);
    msg_filter_clear(&rest);
  }
  bson_destroy(part.query);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- delivery order ---- */

/* sq_topic and sq_claim give this order if a query names the topics, `exclusive` and `recipients`.
 * The timestamp of a job that waits for a set is not its time of delivery. */
static bson_t *regular(const msg_texts *topics, bool exclusive, bool only_ready) {
  return MSG_BSON({"exclusive": Bool(exclusive), "recipients": null,
                   "timestamp": {"$ne": Long(MSG_TIME_MAX_MS)},
                   "topic": {"$in": Texts(topics->at, topics->n)},
                   If(exclusive && only_ready) "processed_by": {"$in": [null, []]}});
}

/* These documents have recipients, or an unusual `topic` or `exclusive`. No index serves
 * {$ne: null} on an array, so the query lists the types. */
static bson_t *irregular(const msg_texts *topics) {
  msg_auto_bson *any_topic = bson_new();
  msg_mongo_append_any_topic(any_topic);
  return MSG_BSON({"$or": [
    {"$or": [
      {"$or": [{"topic": {"$nin": Texts(topics->at, topics->n)}},
               {"exclusive": {"$nin": [true, false]}, ...Doc(any_topic)}]},
      {"recipients": {"$type": ["string", "number", "object", "objectId", "bool", "date",
                                "binData"]},
       ...Doc(any_topic)}]},
    {"recipients": [], ...Doc(any_topic)}]});
}

/* The first part has the jobs that are due but still marked, or those that wait for a set. They
 * can move to the regular parts, which are therefore read last. */
static int read_parts(msg_mongo_scan *scan, const msg_filter *f, const msg_texts *topics,
                      msg_list *first, msg_err *err) {
  bool only_ready = f->states == 1U << MSG_STATE_READY, may_wait = scan->s->queue->uses_sets;
  bson_t *moving = MSG_BSON({If(only_ready) "sq.until": {"$lte": Date(scan->now_ms)},
                             If(!only_ready) "timestamp": Long(MSG_TIME_MAX_MS)});
  msg_mongo_append_any_topic(moving);
  int rc = read_part(scan, f, (msg_mongo_part){moving, may_wait}, first, err);
  if (rc == MSG_OK)
    rc = read_part(scan, f, (msg_mongo_part){irregular(topics), may_wait}, first, err);
  if (rc == MSG_OK)
    rc = read_part(scan, f, (msg_mongo_part){regular(topics, true, only_ready), false}, first, err);
  if (rc == MSG_OK && !f->jobs)
    rc =
        read_part(scan, f, (msg_mongo_part){regular(topics, false, only_ready), false}, first, err);
  return rc;
}

static int list_topics(msg_mongo_scan *scan, const msg_filter *f, msg_texts *out, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < f->topic_count; i++)
    rc = msg_texts_add(out, f->topics[i]) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  for (size_t i = 0;
       rc == MSG_OK && !f->topics && i < scan->places.n && out->n <= MSG_MONGO_TOPICS_MAX; i++) {
    msg_mongo_session at = msg_mongo_session_at(scan->s, scan->places.at[i]);
    if (at.place->kind != MSG_MONGO_LANES)
      rc = msg_mongo_topics_of(&at, &scan->u, NULL, NULL, out, err);
  }
  return rc;
}

int msg_mongo_scan_first(msg_mongo_scan *scan, const msg_filter *f, msg_list *out, msg_err *err) {
  msg_texts topics = {0};
  msg_mongo_part whole;
  bool has_better_index = f->id_count || f->part_of || f->wait_for ||
                          (f->states && !(f->states & 1U << MSG_STATE_READY));
  int rc = f->order == MSG_ORDER_DELIVERY && !has_better_index ? list_topics(scan, f, &topics, err)
                                                               : MSG_OK;
  if (rc == MSG_OK && topics.n > 0 && topics.n <= MSG_MONGO_TOPICS_MAX)
    rc = read_parts(scan, f, &topics, out, err);
  else if (rc == MSG_OK && (rc = msg_mongo_scan_whole(scan, f, &whole, err)) == MSG_OK)
    rc = read_part(scan, f, whole, out, err);
  msg_texts_clear(&topics);
  return rc;
}
