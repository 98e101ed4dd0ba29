#include "store/mongo/format/document.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/real.h"
#include "base/str.h"
#include "model/dependency.h"
#include "model/options.h"
#include "model/rpc.h"
#include "model/subscription.h"
#include "model/topic.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/document_extra.h"
#include "store/mongo/format/document_types.h"

/* ---- value ---- */

/* Text that no BSON string can carry as it is. */
static bool is_bytes(const msg_value *v) {
  return v->type == MSG_TEXT && v->n > 0 && !msg_utf8_valid(v->p, v->n);
}

const char *msg_mongo_value_type(const msg_value *v) {
  switch (v->type) {
  case MSG_INT: return "integer";
  case MSG_REAL: return "real";
  case MSG_BLOB: return "blob";
  case MSG_TEXT: return is_bytes(v) ? "bytes" : v->json ? "json" : NULL;
  case MSG_NULL: break;
  }
  return NULL;
}

static int append_base64(bson_t *doc, const char *key, const msg_value *v, msg_err *err) {
  msg_str s = MSG_STR_INIT;
  msg_str_append_base64(&s, v->p, v->n);
  int rc = s.nomem ? msg_err_nomem(err) : MSG_OK;
  if (rc == MSG_OK)
    bson_append_utf8(doc, key, -1, s.n ? s.s : "", (int)s.n);
  msg_str_clear(&s);
  return rc;
}

/* A whole real is stored without ".0": sq.type says that it is a real. */
static void format_real(double r, char *out, size_t size) {
  int n = snprintf(out, size, "%s", msg_real_format(r).s);
  if (strcmp(out + n - 2, ".0") == 0)
    out[n - 2] = '\0';
}

int msg_mongo_append_value(bson_t *doc, const char *key, const msg_value *v, msg_err *err) {
  char number[40];
  if (v->type == MSG_TEXT || v->type == MSG_BLOB) {
    if (v->n > MSG_MONGO_DOCUMENT_MAX)
      return msg_err_set(err, MSG_TOOBIG, "a value of %zu bytes: MongoDB keeps at most %u", v->n,
                         (unsigned)MSG_MONGO_DOCUMENT_MAX);
    if (v->type == MSG_BLOB || is_bytes(v))
      return append_base64(doc, key, v, err);
    bson_append_utf8(doc, key, -1, v->n ? v->p : "", (int)v->n);
    return MSG_OK;
  }
  if (v->type == MSG_NULL) {
    BSON_APPEND_NULL(doc, key);
    return MSG_OK;
  }
  if (v->type == MSG_INT)
    snprintf(number, sizeof number, "%lld", (long long)v->i);
  else
    format_real(v->r, number, sizeof number);
  BSON_APPEND_UTF8(doc, key, number);
  return MSG_OK;
}

/* ---- fields ---- */

static void append_text(bson_t *doc, const char *key, const char *s) {
  if (s)
    BSON_APPEND_UTF8(doc, key, s);
  else
    BSON_APPEND_NULL(doc, key);
}

static void append_names(bson_t *doc, const char *key, char *const *names, size_t n) {
  bson_t array;
  char buffer[16];
  const char *k;
  BSON_APPEND_ARRAY_BEGIN(doc, key, &array);
  for (size_t i = 0; i < n; i++) {
    size_t len = bson_uint32_to_string((uint32_t)i, &k, buffer, sizeof buffer);
    bson_append_utf8(&array, k, (int)len, names[i], -1);
  }
  bson_append_array_end(doc, &array);
}

static void append_recipients(bson_t *doc, const char *key, const msg_message *m) {
  if (m->recipients)
    append_names(doc, key, m->recipients, m->recipient_count);
  else
    BSON_APPEND_NULL(doc, key);
}

static void append_one_name(bson_t *doc, const char *key, const char *name) {
  char *names[] = {(char *)name};
  append_names(doc, key, names, name ? 1 : 0);
}

static int append_json(bson_t *doc, const char *key, const char *json, const bson_t *types,
                       msg_err *err) {
  if (json)
    return msg_mongo_json_append(doc, key, json, types, err);
  BSON_APPEND_NULL(doc, key);
  return MSG_OK;
}

/* `extra` is NULL, or holds the fields of m->extra. */
static int append_content(bson_t *doc, const msg_message *m, const bson_t *extra,
                          const bson_t *types, msg_err *err) {
  const char *subclass = extra ? msg_mongo_get_text(extra, "class_name") : NULL;
  BSON_APPEND_UTF8(doc, "class_name", subclass ? subclass : MSG_MONGO_CLASS);
  BSON_APPEND_UTF8(doc, "topic", m->topic);
  BSON_APPEND_UTF8(doc, "name", m->topic);
  append_text(doc, "msg", m->msg);
  int rc = msg_mongo_append_value(doc, "value", &m->value, err);
  if (rc != MSG_OK || (rc = append_json(doc, "map_value", m->map, types, err)) != MSG_OK)
    return rc;
  return append_json(doc, "additional", m->additional, types, err);
}

static int append_content_with_extra(bson_t *doc, const msg_message *m, msg_err *err) {
  bson_t extra = BSON_INITIALIZER;
  int rc = msg_mongo_extra_parse(m->extra, &extra, err);
  if (rc == MSG_OK && (rc = append_content(doc, m, &extra, &extra, err)) == MSG_OK)
    msg_mongo_extra_append(doc, &extra);
  bson_destroy(&extra);
  return rc;
}

/* ---- ours ---- */

struct ours {
  bool claimed, dead, delayed, hidden; /* hidden: recipients stand in sq.to */
  bool waiting;
  int64_t deliver_at_ms;
  int64_t ttl_ms; /* This is the stored `ttl`. */
};

static bool is_expiring_job(const msg_message *m) {
  return m->exclusive && m->timing_out;
}

static bool needs_ours(const msg_message *m, const struct ours *o) {
  return o->delayed || msg_message_uses_sets(m) || m->group || m->key || m->reason || m->attempts ||
         m->max_attempts || msg_mongo_value_type(&m->value) ||
         o->deliver_at_ms != m->timestamp_ms || o->ttl_ms != m->ttl_ms || is_expiring_job(m);
}

/* The fields that msg_mongo_change_claim would have set. */
static void append_claim(bson_t *sq, const msg_message *m, int64_t shift_ms) {
  BSON_APPEND_UTF8(sq, "state", "claimed");
  BSON_APPEND_UTF8(sq, "token", m->token);
  BSON_APPEND_UTF8(sq, "owner", m->owner);
  BSON_APPEND_INT64(sq, "limit", m->owner_max_attempts);
  BSON_APPEND_DATE_TIME(sq, "since", m->since_ms + shift_ms);
  BSON_APPEND_DATE_TIME(sq, "until", m->until_ms + shift_ms);
  if (m->delete_at_ms != MSG_NEVER)
    BSON_APPEND_DATE_TIME(sq, "life", m->delete_at_ms + shift_ms);
}

static int64_t stored_timestamp(const msg_mongo_standing *st, const struct ours *o) {
  return o->waiting ? MSG_TIME_MAX_MS : o->deliver_at_ms + st->shift_ms;
}

static int64_t stored_ttl(const msg_message *m, const msg_mongo_standing *st,
                          const struct ours *o) {
  if (!m->timing_out || m->delete_at_ms == MSG_NEVER)
    return m->ttl_ms;
  return BSON_MAX(m->ttl_ms, m->delete_at_ms + st->shift_ms - stored_timestamp(st, o));
}

static void append_ours(bson_t *doc, const msg_message *m, const msg_mongo_standing *st,
                        const struct ours *o) {
  bson_t sq;
  const char *group = m->exclusive ? m->group : NULL; /* An event only passes its group on. */
  const bool is_flagged = st->has_jobs || ((m->copied || m->group) && msg_message_is_broadcast(m));
  if (!is_flagged && !needs_ours(m, o))
    return;
  BSON_APPEND_DOCUMENT_BEGIN(doc, "sq", &sq);
  if (is_flagged)
    BSON_APPEND_BOOL(&sq, "fanout", st->has_jobs);
  if (o->claimed)
    append_claim(&sq, m, st->shift_ms);
  else if (o->dead)
    BSON_APPEND_UTF8(&sq, "state", "dead");
  else if (st->blocked)
    BSON_APPEND_UTF8(&sq, "state", "blocked");
  else if (o->delayed) {
    BSON_APPEND_UTF8(&sq, "state", "delayed");
    BSON_APPEND_DATE_TIME(&sq, "until", stored_timestamp(st, o));
  }
  if (group) {
    BSON_APPEND_UTF8(&sq, "group", group);
    if (st->turn)
      BSON_APPEND_INT64(&sq, "turn", st->turn);
    if (st->head)
      BSON_APPEND_BOOL(&sq, "head", true);
  }
  if (m->key)
    BSON_APPEND_UTF8(&sq, "key", m->key);
  if (m->part_of)
    BSON_APPEND_UTF8(&sq, "part_of", m->part_of);
  if (m->wait_for)
    BSON_APPEND_UTF8(&sq, "wait_for", m->wait_for);
  if (m->runs_on_failure)
    BSON_APPEND_UTF8(&sq, "on_failure", "run");
  if (o->waiting)
    BSON_APPEND_INT64(&sq, "deliver_at", o->deliver_at_ms + st->shift_ms);
  if (m->attempts)
    BSON_APPEND_INT32(&sq, "attempts", m->attempts);
  if (m->max_attempts)
    BSON_APPEND_INT32(&sq, "max_attempts", m->max_attempts);
  if (m->reason)
    BSON_APPEND_UTF8(&sq, "reason", m->reason);
  if (group || m->wait_for || o->deliver_at_ms != m->timestamp_ms)
    BSON_APPEND_INT64(&sq, "sent", st->sent_ms ? st->sent_ms : m->timestamp_ms + st->shift_ms);
  if (st->sent_ms)
    BSON_APPEND_INT64(&sq, "clock", m->timestamp_ms + st->shift_ms);
  if (o->ttl_ms != m->ttl_ms)
    BSON_APPEND_INT64(&sq, "ttl", m->ttl_ms);
  if (is_expiring_job(m))
    BSON_APPEND_BOOL(&sq, "own", true);
  if (o->hidden)
    append_recipients(&sq, "to", m);
  if (msg_mongo_value_type(&m->value))
    BSON_APPEND_UTF8(&sq, "type", msg_mongo_value_type(&m->value));
  bson_append_document_end(doc, &sq);
}

static void append_times(bson_t *doc, const msg_message *m, const msg_mongo_standing *st,
                         const struct ours *o) {
  BSON_APPEND_INT32(doc, "priority", m->priority);
  BSON_APPEND_INT64(doc, "timestamp", stored_timestamp(st, o));
  BSON_APPEND_INT64(doc, "ttl", o->ttl_ms);
  BSON_APPEND_BOOL(doc, "timing_out", m->timing_out);
  if (m->delete_at_ms == MSG_NEVER)
    BSON_APPEND_NULL(doc, "delete_at");
  else if (o->claimed && !msg_rpc_is_call(m))
    BSON_APPEND_DATE_TIME(doc, "delete_at", MSG_TIME_MAX_MS);
  else if (o->claimed && m->delete_at_ms < m->until_ms + MSG_MONGO_DONE_MS)
    BSON_APPEND_DATE_TIME(doc, "delete_at", m->until_ms + MSG_MONGO_DONE_MS + st->shift_ms);
  else
    BSON_APPEND_DATE_TIME(doc, "delete_at", m->delete_at_ms + st->shift_ms);
  BSON_APPEND_BOOL(doc, "delete_after_processing", m->delete_after_processing);
  BSON_APPEND_INT32(doc, "delete_after_processing_time", m->delete_after_processing_ms);
}

/* Who has it: a pre-mark, or of a copy those who have seen it. */
static int append_processed(bson_t *doc, const msg_message *m, const msg_mongo_standing *st,
                            const struct ours *o, msg_err *err) {
  const char *mark = o->claimed    ? m->owner
                     : o->dead     ? MSG_MONGO_DEAD
                     : st->blocked ? MSG_MONGO_BLOCKED
                     : o->delayed  ? MSG_MONGO_DELAYED
                                   : NULL;
  if (!mark && m->processed_by && !m->exclusive)
    return msg_mongo_json_append(doc, "processed_by", m->processed_by, NULL, err);
  append_one_name(doc, "processed_by", mark);
  return MSG_OK;
}

static int append_marks(bson_t *doc, const msg_message *m, const msg_mongo_standing *st,
                        const struct ours *o, msg_err *err) {
  if (o->hidden)
    append_one_name(doc, "recipients", MSG_MONGO_DELAYED);
  else
    append_recipients(doc, "recipients", m);
  if (msg_oid_is_zero(&m->in_answer_to))
    BSON_APPEND_NULL(doc, "in_answer_to");
  else
    msg_mongo_append_oid(doc, "in_answer_to", &m->in_answer_to);
  int rc = append_processed(doc, m, st, o, err);
  BSON_APPEND_BOOL(doc, "exclusive", m->exclusive);
  return rc;
}

int msg_mongo_document(const msg_message *m, const msg_mongo_standing *st, bson_t *doc,
                       msg_err *err) {
  struct ours o = {.deliver_at_ms = m->deliver_at_ms ? m->deliver_at_ms : m->timestamp_ms};
  o.dead = m->state == MSG_STATE_DEAD;
  o.claimed = m->state == MSG_STATE_CLAIMED;
  o.waiting = m->wait_for && !o.dead && !o.claimed;
  o.delayed = !o.dead && !o.claimed && stored_timestamp(st, &o) > st->now_ms;
  o.hidden = o.delayed && !m->exclusive;
  o.ttl_ms = stored_ttl(m, st, &o);
  msg_mongo_append_oid(doc, "_id", &m->id);
  int rc = m->extra ? append_content_with_extra(doc, m, err)
                    : append_content(doc, m, NULL, st->types, err);
  if (rc != MSG_OK)
    return rc;
  append_text(doc, "sender", m->sender);
  append_text(doc, "sender_host", m->sender_host);
  rc = append_marks(doc, m, st, &o, err);
  if (rc != MSG_OK)
    return rc;
  append_times(doc, m, st, &o);
  append_ours(doc, m, st, &o);
  /* The largest event must still fit into its job, which adds a key and a topic of its own. */
  if (doc->len > MSG_MONGO_DOCUMENT_MAX + (msg_job_event_topic(m) ? 4 * MSG_TOPIC_MAX : 0))
    return msg_err_set(err, MSG_TOOBIG,
                       "a message of %u bytes on topic '%s': MongoDB keeps at most %u", doc->len,
                       msg_show(m->topic).s, (unsigned)MSG_MONGO_DOCUMENT_MAX);
  return MSG_OK;
}
