#include "store/mongo/producer/unflagged.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "model/options.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/document_extra.h"
#include "store/mongo/format/document_types.h"
#include "store/mongo/format/template.h"
#include "store/mongo/producer/subscriptions.h"

#define WHAT "copy events"
enum { READ_ROWS = 1000, READ_BYTES = 16 << 20, BLOCKED_MS = 5000 };

typedef struct reading {
  msg_mongo_store *store;
  bson_t *filter;
  msg_mongo_unflagged *out;
  size_t bytes;
} reading;

/* --- where to look --------------------------------------------------------------------------- */

struct topic_search {
  msg_texts cover, *topics;
};

static int add_stored_topics(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  struct topic_search *search = arg;
  return msg_mongo_topics_within(at, u, &search->cover, search->topics, err);
}

/* The server does not know our patterns, so they are matched here against the stored topics. */
static int find_topics(msg_mongo_session *s, msg_mongo_use *u, const msg_subscriptions *set,
                       const char *only, msg_texts *out, msg_err *err) {
  msg_texts candidates = {0};
  msg_mongo_places places = {0};
  struct topic_search search = {.topics = &candidates};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < set->n; i++) {
    const msg_pattern *pattern = set->rows[i].pattern;
    if (msg_pattern_kind_of(pattern) != MSG_PATTERN_EXACT)
      rc = msg_pattern_cover(pattern, &search.cover);
    else
      rc = msg_texts_add(&candidates, msg_pattern_text(pattern));
  }
  if (rc == MSG_OK && search.cover.n > 0 &&
      (rc = msg_mongo_places_of(s, u, NULL, NULL, &places, err)) == MSG_OK)
    rc = msg_mongo_places_each(s, u, &places, add_stored_topics, &search, err);
  msg_texts_sort_unique(&candidates);
  for (size_t i = 0; rc == MSG_OK && i < candidates.n; i++) {
    const char *topic = candidates.at[i];
    if (topic[0] && msg_utf8_valid(topic, strlen(topic)) &&
        msg_subscriptions_match(set, only, topic))
      rc = msg_texts_add(out, topic);
  }
  msg_mongo_places_clear(&places);
  msg_texts_clear(&search.cover);
  msg_texts_clear(&candidates);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

static int find_places(msg_mongo_session *s, const msg_texts *topics, msg_mongo_places *out,
                       msg_err *err) {
  for (size_t i = 0; i < topics->n; i++) /* A topic that the layout refuses has no events. */
    if (msg_mongo_places_put(s, &(msg_message){.topic = topics->at[i]}, false, out, NULL) ==
        MSG_NOMEM)
      return msg_err_nomem(err);
  return MSG_OK;
}

/* A delayed broadcast has a placeholder in `recipients`, so it is copied when it falls due. */
static bson_t *filter_of(const msg_mongo_session *s, const msg_texts *topics, const char *only,
                         int64_t before_ms) {
  bson_t *filter = MSG_BSON({
    "sq.fanout": null, ...Take(msg_mongo_unaddressed(s->queue->layout, "recipients")),
    "in_answer_to": null, "exclusive": {"$in": [false, null]}, "_id": {"$type": "objectId"}});
  msg_mongo_append_topics(filter, topics->at, topics->n);
  return MSG_BSON_APPEND(filter, {If(only) "sq.subscribers": {"$ne": Text(only)},
                                  If(before_ms) "timestamp": {"$lt": Long(before_ms)}});
}

/* --- reading --------------------------------------------------------------------------------- */

/* Another client can store JSON that we cannot write, such as an empty key. The jobs of its event
 * then are dead letters, which keep that JSON as a string between `open` and `close`. */
static int quote(msg_message *m, const msg_err *why, char **json, const char *open,
                 const char *close) {
  msg_str quoted = MSG_STR_INIT;
  msg_str_append(&quoted, open);
  msg_str_append_json(&quoted, *json);
  msg_str_append(&quoted, close);
  msg_free(*json);
  *json = msg_str_take(&quoted);
  msg_free(m->reason);
  m->reason = msg_strdup(why->text);
  m->state = MSG_STATE_DEAD;
  return *json && m->reason ? MSG_OK : MSG_NOMEM;
}

static int quote_if_refused(msg_message *m) {
  msg_auto_bson *types = bson_new(), *scratch = bson_new();
  msg_err why = MSG_ERR_INIT;
  int rc = m->extra ? msg_mongo_extra_parse(m->extra, types, &why) : MSG_OK;
  if (rc == MSG_INVALID) {
    bson_reinit(types);
    rc = quote(m, &why, &m->extra, "{\"json\":", "}");
  }
  if (rc == MSG_OK && m->map &&
      (rc = msg_mongo_json_append(scratch, "map_value", m->map, types, &why)) == MSG_INVALID)
    rc = quote(m, &why, &m->map, "{\"json\":", "}");
  if (rc == MSG_OK && m->additional &&
      (rc = msg_mongo_json_append(scratch, "additional", m->additional, types, &why)) ==
          MSG_INVALID)
    rc = quote(m, &why, &m->additional, "[", "]");
  return rc;
}

static int64_t local_time(const reading *r, int64_t server_ms) {
  return BSON_MIN(BSON_MAX(server_ms, 0), MSG_TIME_MAX_MS) - msg_mongo_clock_offset_ms(r->store);
}

static int read_event(void *arg, const bson_t *doc, msg_err *err) {
  reading *r = arg;
  msg_message *m = msg_list_add(&r->out->events);
  if (!m || msg_mongo_message(doc, msg_mongo_now_ms(r->store), true, m, err) != MSG_OK ||
      quote_if_refused(m) != MSG_OK)
    return msg_err_nomem(err);
  m->timestamp_ms = local_time(r, m->timestamp_ms);
  m->deliver_at_ms = local_time(r, m->deliver_at_ms);
  r->bytes += doc->len;
  r->out->has_more = r->bytes >= READ_BYTES || r->out->events.n >= READ_ROWS;
  return r->bytes >= READ_BYTES ? MSG_NOTFOUND : MSG_OK;
}

static int query(msg_mongo_session *at, msg_mongo_use *u, reading *r, bool hints, msg_err *err) {
  const int32_t order = r->out->newest ? -1 : 1;
  msg_auto_bson *opts =
      MSG_BSON({"sort": {"timestamp": Int32(order), "_id": Int32(order)}, "allowDiskUse": true});
  msg_mongo_append_limit(opts, r->out->is_sample ? 1 : READ_ROWS);
  if (hints)
    BSON_APPEND_UTF8(opts, "hint", "sq_event");
  return msg_mongo_each(u, at->names.messages, WHAT, r->filter, opts, read_event, r, err);
}

static int read_place(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  reading *r = arg;
  if (r->bytes >= READ_BYTES)
    return MSG_OK;
  const bool is_indexed = at->place->event_index_due_ms == MSG_NEVER;
  int rc = query(at, u, r, is_indexed, err);
  if (rc == MSG_OK || !u->lacks_index)
    return rc;
  at->place->event_index_due_ms = 0; /* The index was dropped, or is still being built. */
  return query(at, u, r, false, err);
}

static int create_index(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  (void)arg;
  return msg_mongo_event_index(at, u, err);
}

/* A collection for all topics gets its index before the first event. The build would otherwise wait
 * for a transaction that holds that event, and block all writers meanwhile. */
static int create_indexes(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_places *places,
                          msg_err *err) {
  if (!s->queue->main)
    return msg_mongo_places_each(s, u, places, create_index, NULL, err);
  msg_mongo_session at = msg_mongo_session_at(s, s->queue->main);
  return msg_mongo_event_index(&at, u, err);
}

int msg_mongo_unflagged_read(msg_mongo_session *s, msg_mongo_use *u, const msg_subscriptions *set,
                             const char *only, msg_mongo_unflagged *out, msg_err *err) {
  reading r = {.store = s->store, .out = out};
  msg_texts topics = {0};
  msg_mongo_places all = {0}, matching = {0};
  int rc;
  if ((rc = find_topics(s, u, set, only, &topics, err)) != MSG_OK ||
      (rc = find_places(s, &topics, &all, err)) != MSG_OK ||
      (!out->is_sample && (rc = create_indexes(s, u, &all, err)) != MSG_OK))
    goto done;
  r.filter = filter_of(s, &topics, only, out->before_ms);
  if (all.n > 1 &&
      (rc = msg_mongo_places_matching(u, WHAT, &all, r.filter, &matching, err)) != MSG_OK)
    goto done;
  rc = msg_mongo_places_each(s, u, all.n > 1 ? &matching : &all, read_place, &r, err);
  msg_list_sort(&out->events);
done:
  bson_destroy(r.filter);
  msg_mongo_places_clear(&matching);
  msg_mongo_places_clear(&all);
  msg_texts_clear(&topics);
  return rc;
}

/* --- the doctor ------------------------------------------------------------------------------ */

/* sql/migrate_big_bang.sql depends on both items. */
static int describe_oldest(const msg_list *events, msg_describe_fn fn, void *arg) {
  const msg_message *oldest = events->at;
  for (size_t i = 1; i < events->n; i++)
    if (events->at[i].timestamp_ms < oldest->timestamp_ms)
      oldest = &events->at[i];
  const int64_t age_ms = msg_clock_now_ms() - BSON_MAX(oldest->timestamp_ms, oldest->deliver_at_ms);
  char text[512];
  snprintf(text, sizeof text, "the oldest event without its jobs is %s on the topic '%s'",
           msg_oid_text(&oldest->id).s, msg_show(oldest->topic).s);
  if (age_ms < BLOCKED_MS)
    return fn(arg, "events without jobs", text, NULL);
  return fn(arg, "blocked copy of events", text,
            "start a worker before the event expires; if one runs and this lasts, find the "
            "transaction or lock that holds the event with db.currentOp(), and end it");
}

int msg_mongo_unflagged_describe(msg_mongo_session *s, msg_describe_fn fn, void *arg,
                                 msg_err *err) {
  msg_mongo_unflagged found = {.is_sample = true};
  msg_subscriptions *set = NULL;
  msg_mongo_use u = {0};
  int rc = msg_mongo_subscriptions_acquire(s, &set, err);
  if (rc != MSG_OK || !set || (rc = msg_mongo_take_for_call(s, "doctor", &u, err)) != MSG_OK)
    goto done;
  rc = msg_mongo_unflagged_read(s, &u, set, NULL, &found, err);
  if (rc == MSG_AUTH)
    rc = fn(arg, "events without jobs", "unknown, because this user may not read them", NULL);
  else if (rc == MSG_OK && found.events.n > 0)
    rc = describe_oldest(&found.events, fn, arg);
done:
  msg_mongo_give(&u);
  msg_list_clear(&found.events);
  msg_subscriptions_release(set);
  return rc;
}
