/* document_read.c - a document, whoever wrote it, as a message: int32, int64 and double alike;
 * null, missing and empty alike; `name` where there is no `topic`. See document.h. */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/real.h"
#include "base/str.h"
#include "base/texts.h"
#include "model/options.h"
#include "model/run.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/document_extra.h"
#include "store/mongo/format/document_json.h"
#include "store/mongo/format/document_types.h"

/* ---- fields ---- */

static bool oid_at(const bson_iter_t *it, msg_oid *out) {
  if (!BSON_ITER_HOLDS_OID(it))
    return false;
  memcpy(out->b, bson_iter_oid(it)->bytes, sizeof out->b);
  return true;
}

bool msg_mongo_get_oid(const bson_t *doc, const char *key, msg_oid *out) {
  bson_iter_t it;
  return bson_iter_init_find(&it, doc, key) && oid_at(&it, out);
}

static bool find(const bson_t *doc, const char *path, bson_iter_t *out) {
  bson_iter_t it;
  if (!strchr(path, '.'))
    return bson_iter_init_find(out, doc, path);
  return bson_iter_init(&it, doc) && bson_iter_find_descendant(&it, path, out);
}

static int64_t int_at(const bson_iter_t *it, int64_t dflt) {
  switch (bson_iter_type(it)) {
  case BSON_TYPE_INT32: return bson_iter_int32(it);
  case BSON_TYPE_INT64: return bson_iter_int64(it);
  case BSON_TYPE_DATE_TIME: return bson_iter_date_time(it);
  case BSON_TYPE_BOOL: return bson_iter_bool(it);
  case BSON_TYPE_DOUBLE: {
    double d = bson_iter_double(it);
    return d >= -9e18 && d <= 9e18 ? (int64_t)d : dflt;
  }
  default: return dflt;
  }
}

int64_t msg_mongo_get_int(const bson_t *doc, const char *path, int64_t dflt) {
  bson_iter_t it;
  return find(doc, path, &it) ? int_at(&it, dflt) : dflt;
}

const char *msg_mongo_get_text(const bson_t *doc, const char *path) {
  bson_iter_t it;
  return find(doc, path, &it) && BSON_ITER_HOLDS_UTF8(&it) ? bson_iter_utf8(&it, NULL) : NULL;
}

bool msg_mongo_get_array(const bson_t *doc, const char *path, bson_iter_t *items) {
  bson_iter_t it;
  return find(doc, path, &it) && BSON_ITER_HOLDS_ARRAY(&it) && bson_iter_recurse(&it, items);
}

static int32_t clamp32(int64_t v) {
  return v < INT32_MIN ? INT32_MIN : v > INT32_MAX ? INT32_MAX : (int32_t)v;
}

/* A copy of the text, if it is one, into *out. */
static bool copy_text(const bson_iter_t *it, char **out) {
  if (!BSON_ITER_HOLDS_UTF8(it))
    return true;
  msg_free(*out);
  *out = msg_strdup(bson_iter_utf8(it, NULL));
  return *out != NULL;
}

static bool copy_json(const bson_iter_t *it, char **out) {
  msg_str s = MSG_STR_INIT;
  if (BSON_ITER_HOLDS_NULL(it) || BSON_ITER_HOLDS_UNDEFINED(it))
    return true;
  msg_mongo_json_value(&s, it);
  msg_free(*out);
  *out = msg_str_take(&s);
  return *out != NULL;
}

/* Reads map_value or additional, which also goes into `extra` if its JSON loses a type. */
static bool copy_content(const bson_iter_t *it, char **out, msg_str *extra) {
  msg_str s = MSG_STR_INIT;
  if (BSON_ITER_HOLDS_NULL(it) || BSON_ITER_HOLDS_UNDEFINED(it))
    return true;
  if (msg_mongo_json_content(&s, it, msg_mongo_json_is_form))
    msg_mongo_extra_add(extra, it);
  msg_free(*out);
  *out = msg_str_take(&s);
  return *out != NULL;
}

/* Morphium also takes "msg" for its own class. */
static bool names_subclass(const bson_iter_t *it) {
  const char *name = BSON_ITER_HOLDS_UTF8(it) ? bson_iter_utf8(it, NULL) : "";
  return *name && strcmp(name, MSG_MONGO_CLASS) != 0 && strcmp(name, "msg") != 0;
}

static bool copy_recipients(const bson_iter_t *field, msg_message *m) {
  bson_iter_t it;
  for (size_t i = 0; i < m->recipient_count; i++)
    msg_free(m->recipients[i]);
  msg_free(m->recipients);
  m->recipients = NULL;
  m->recipient_count = 0;
  if (!BSON_ITER_HOLDS_ARRAY(field) || !bson_iter_recurse(field, &it))
    return true;
  while (bson_iter_next(&it))
    if (BSON_ITER_HOLDS_UTF8(&it) &&
        msg_message_add_recipient(m, bson_iter_utf8(&it, NULL)) != MSG_OK)
      return false;
  return true;
}

/* ---- value ---- */

static bool own_bytes(msg_value *v, enum msg_type type, const char *s, size_t n, bool base64) {
  v->type = type;
  v->owned = true;
  if (n == 0 && type == MSG_BLOB)
    return true;
  v->p = msg_alloc(n + 1);
  if (!v->p)
    return false;
  if (base64) {
    v->n = msg_base64_decode(s, n, v->p);
  } else {
    memcpy(v->p, s, n);
    v->n = n;
  }
  v->p[v->n] = '\0';
  return true;
}

/* Return false if the text is no number of that type: another client may have edited it. */
static bool read_number(const char *s, size_t n, const char *type, msg_value *v) {
  char *end = NULL, copy[40];
  msg_value number = {0};
  if (n == 0 || n >= sizeof copy)
    return false;
  memcpy(copy, s, n + 1);
  if (strcmp(type, "integer") == 0) {
    number = msg_value_int(strtoll(copy, &end, 10));
  } else if (strcmp(type, "real") == 0) {
    char *comma = strchr(copy, ','); /* Older senders wrote their locale's decimal comma. */
    if (comma)
      *comma = '.';
    number = (msg_value){.type = MSG_REAL, .r = msg_real_parse(copy, &end)};
  }
  if (end != copy + n)
    return false;
  *v = number;
  return true;
}

static bool read_text_value(const bson_iter_t *it, const char *type, msg_value *v) {
  uint32_t n;
  const char *s = bson_iter_utf8(it, &n);
  if (type && read_number(s, n, type, v))
    return true;
  if (type && strcmp(type, "blob") == 0)
    return own_bytes(v, MSG_BLOB, s, n, true);
  v->json = type && strcmp(type, "json") == 0;
  return own_bytes(v, MSG_TEXT, s, n, type && strcmp(type, "bytes") == 0);
}

static bool read_json_value(const bson_iter_t *it, msg_value *v) {
  char *text = NULL;
  if (!copy_json(it, &text))
    return false;
  *v = (msg_value){.type = MSG_TEXT, .json = true, .owned = true, .p = text, .n = strlen(text)};
  return true;
}

/* Morphium's is a string; others may have written what they like. */
bool msg_mongo_read_value(const bson_iter_t *it, const char *type, msg_value *v) {
  uint32_t n;
  const uint8_t *bytes;
  switch (bson_iter_type(it)) {
  case BSON_TYPE_NULL:
  case BSON_TYPE_UNDEFINED: return true;
  case BSON_TYPE_UTF8: return read_text_value(it, type, v);
  case BSON_TYPE_BOOL:
  case BSON_TYPE_INT32:
  case BSON_TYPE_INT64:
    v->type = MSG_INT;
    v->i = int_at(it, 0);
    return true;
  case BSON_TYPE_DOUBLE:
    if (__builtin_isnan(bson_iter_double(it))) /* SQLite would turn NaN into NULL. */
      return read_json_value(it, v);
    v->type = MSG_REAL;
    v->r = bson_iter_double(it);
    return true;
  case BSON_TYPE_BINARY:
    bson_iter_binary(it, NULL, &n, &bytes);
    return own_bytes(v, MSG_BLOB, (const char *)bytes, n, false);
  default: return read_json_value(it, v);
  }
}

/* ---- who took it ---- */

static void append_quoted(msg_str *out, const char *s) {
  bson_t doc = BSON_INITIALIZER;
  bson_iter_t it;
  BSON_APPEND_UTF8(&doc, "s", s);
  if (bson_iter_init_find(&it, &doc, "s"))
    msg_mongo_json_value(out, &it);
  bson_destroy(&doc);
}

struct marks {
  const char **at;
  size_t n, cap;
};

/* Names of nodes, without pre-marks and, while it is claimed, its owner. */
static bool read_marks(const bson_iter_t *field, const char *owner, struct marks *out) {
  bson_iter_t it;
  if (!BSON_ITER_HOLDS_ARRAY(field) || !bson_iter_recurse(field, &it))
    return true;
  while (bson_iter_next(&it)) {
    const char *name = BSON_ITER_HOLDS_UTF8(&it) ? bson_iter_utf8(&it, NULL) : "~";
    if (name[0] == '~' || (owner && strcmp(name, owner) == 0))
      continue;
    if (msg_grow(&out->at, &out->cap, out->n + 1, sizeof *out->at) != MSG_OK)
      return false;
    out->at[out->n++] = name;
  }
  if (out->n > 1)
    qsort(out->at, out->n, sizeof *out->at, msg_texts_order);
  return true;
}

static bool write_marks(const struct marks *marks, msg_message *m) {
  msg_str s = MSG_STR_INIT;
  msg_str_append(&s, "[");
  for (size_t i = 0; i < marks->n; i++) {
    msg_str_append(&s, i ? "," : "");
    append_quoted(&s, marks->at[i]);
  }
  msg_str_append(&s, "]");
  m->processed_by = msg_str_take(&s);
  return m->processed_by != NULL;
}

/* ---- state ---- */

static bool has_mark(const struct marks *marks, const char *node) {
  for (size_t i = 0; i < marks->n; i++)
    if (strcmp(marks->at[i], node) == 0)
      return true;
  return false;
}

/* Has everybody taken it who should? Nobody knows the audience of a broadcast. */
static bool is_processed(const msg_message *m, const struct marks *marks) {
  if (m->exclusive)
    return marks->n > 0;
  for (size_t i = 0; i < m->recipient_count; i++)
    if (!has_mark(marks, m->recipients[i]))
      return false;
  return m->recipient_count > 0;
}

static enum msg_state state_of(const msg_message *m, const struct marks *marks, const char *ours,
                               int64_t now_ms) {
  bool pending = m->until_ms > now_ms;
  if (ours && strcmp(ours, "dead") == 0)
    return MSG_STATE_DEAD;
  if (ours && strcmp(ours, "claimed") == 0 && pending)
    return MSG_STATE_CLAIMED;
  if (m->delete_at_ms <= now_ms)
    return MSG_STATE_EXPIRED;
  if (m->waiting)
    return MSG_STATE_BLOCKED;
  if (ours && strcmp(ours, "delayed") == 0 && pending)
    return MSG_STATE_DELAYED;
  if (ours && strcmp(ours, "blocked") == 0)
    return MSG_STATE_BLOCKED;
  if (ours && strcmp(ours, "done") == 0 && marks->n > 0)
    return MSG_STATE_PROCESSED;
  return is_processed(m, marks) ? MSG_STATE_PROCESSED : MSG_STATE_READY;
}

/* ---- the document ---- */

static bool read_dependency(const char *key, const bson_iter_t *it, msg_message *m) {
  if (strcmp(key, "part_of") == 0)
    return copy_text(it, &m->part_of);
  if (strcmp(key, "wait_for") == 0)
    return copy_text(it, &m->wait_for);
  if (strcmp(key, "on_failure") == 0) {
    m->runs_on_failure = true;
  } else if (strcmp(key, "deliver_at") == 0) {
    m->deliver_at_ms = int_at(it, m->deliver_at_ms);
    m->waiting = true;
  }
  return true;
}

static bool read_wait(const bson_iter_t *wait, msg_message *m) {
  bson_iter_t it;
  if (!BSON_ITER_HOLDS_DOCUMENT(wait) || !bson_iter_recurse(wait, &it) ||
      !bson_iter_find(&it, "until") || int_at(&it, 0) != m->deliver_at_ms)
    return true;
  if (bson_iter_recurse(wait, &it) && bson_iter_find(&it, "signal"))
    return copy_text(&it, &m->signal);
  return !bson_iter_recurse(wait, &it) || !bson_iter_find(&it, "sleep") ||
         copy_text(&it, &m->sleep);
}

static bool read_ours(const bson_iter_t *field, msg_message *m, const char **state,
                      const char **type) {
  bson_iter_t it, lapsed;
  bool ok = true;
  int64_t lost_attempt = 0;
  const char *progress = NULL, *progress_token = "";
  const bool outlasts_expiry = m->delete_at_ms == MSG_TIME_MAX_MS;
  if (!BSON_ITER_HOLDS_DOCUMENT(field) || !bson_iter_recurse(field, &it))
    return true;
  while (ok && bson_iter_next(&it)) {
    const char *key = bson_iter_key(&it);
    if (strcmp(key, "state") == 0 && BSON_ITER_HOLDS_UTF8(&it))
      *state = bson_iter_utf8(&it, NULL);
    else if (strcmp(key, "type") == 0 && BSON_ITER_HOLDS_UTF8(&it))
      *type = bson_iter_utf8(&it, NULL);
    else if (strcmp(key, "token") == 0 && BSON_ITER_HOLDS_UTF8(&it) &&
             strlen(bson_iter_utf8(&it, NULL)) == MSG_OID_HEX)
      memcpy(m->token, bson_iter_utf8(&it, NULL), sizeof m->token);
    else if (strcmp(key, "owner") == 0)
      ok = copy_text(&it, &m->owner);
    else if (strcmp(key, "reason") == 0)
      ok = copy_text(&it, &m->reason);
    else if (strcmp(key, "group") == 0)
      ok = copy_text(&it, &m->group);
    else if (strcmp(key, "key") == 0)
      ok = copy_text(&it, &m->key);
    else if (strcmp(key, "since") == 0)
      m->since_ms = int_at(&it, 0);
    else if (strcmp(key, "until") == 0)
      m->until_ms = int_at(&it, 0);
    else if (strcmp(key, "attempts") == 0)
      m->attempts = clamp32(int_at(&it, 0));
    else if (strcmp(key, "max_attempts") == 0)
      m->max_attempts = clamp32(int_at(&it, 0));
    else if (strcmp(key, "sent") == 0)
      m->timestamp_ms = int_at(&it, m->timestamp_ms);
    else if (strcmp(key, "turn") == 0)
      m->group_seq = int_at(&it, 0);
    else if (strcmp(key, "life") == 0)
      m->delete_at_ms = int_at(&it, m->delete_at_ms);
    else if (strcmp(key, "ttl") == 0)
      m->ttl_ms = int_at(&it, m->ttl_ms);
    else if (strcmp(key, "own") == 0)
      m->sender_deletes = false;
    else if (strcmp(key, "origin") == 0)
      oid_at(&it, &m->origin);
    else if (strcmp(key, "to") == 0)
      ok = copy_recipients(&it, m);
    else if (strcmp(key, "wait") == 0)
      ok = read_wait(&it, m);
    else if (strcmp(key, "progress") == 0 && BSON_ITER_HOLDS_UTF8(&it))
      progress = bson_iter_utf8(&it, NULL);
    else if (strcmp(key, "progress_token") == 0 && BSON_ITER_HOLDS_UTF8(&it))
      progress_token = bson_iter_utf8(&it, NULL);
    else if (strcmp(key, "lapsed") == 0 && BSON_ITER_HOLDS_DOCUMENT(&it) &&
             bson_iter_recurse(&it, &lapsed) && bson_iter_find(&lapsed, "attempts"))
      lost_attempt = int_at(&lapsed, 0);
    else
      ok = read_dependency(key, &it, m);
  }
  if (ok && progress && strcmp(progress_token, m->token) == 0)
    ok = (m->progress = msg_strdup(progress)) != NULL;
  if (outlasts_expiry && *state)
    m->expiry_cause = strcmp(*state, "claimed") == 0 ? MSG_RUN_LEASE_ENDED : MSG_RUN_NO_SIGNAL;
  m->was_lost = lost_attempt > 0 && lost_attempt == (int64_t)m->attempts - (m->token[0] != '\0');
  m->waiting =
      m->waiting && *state && (strcmp(*state, "delayed") == 0 || strcmp(*state, "blocked") == 0);
  return ok;
}

/* A field that depends on no other. */
static bool read_field(const char *key, const bson_iter_t *it, msg_message *m, msg_str *extra) {
  bool ok = true;
  if (strcmp(key, "topic") == 0)
    ok = copy_text(it, &m->topic);
  else if (strcmp(key, "name") == 0)
    ok = m->topic || copy_text(it, &m->topic);
  else if (strcmp(key, "msg") == 0)
    ok = BSON_ITER_HOLDS_UTF8(it) ? copy_text(it, &m->msg) : copy_json(it, &m->msg);
  else if (strcmp(key, "sender") == 0)
    ok = copy_text(it, &m->sender);
  else if (strcmp(key, "sender_host") == 0)
    ok = copy_text(it, &m->sender_host);
  else if (strcmp(key, "map_value") == 0)
    ok = copy_content(it, &m->map, extra);
  else if (strcmp(key, "additional") == 0)
    ok = copy_content(it, &m->additional, extra);
  else if (strcmp(key, "recipients") == 0)
    ok = copy_recipients(it, m);
  else if (strcmp(key, "in_answer_to") == 0)
    oid_at(it, &m->in_answer_to);
  else if (strcmp(key, "exclusive") == 0)
    m->exclusive = int_at(it, 0) != 0;
  else if (strcmp(key, "priority") == 0)
    m->priority = clamp32(int_at(it, m->priority));
  else if (strcmp(key, "timestamp") == 0)
    m->deliver_at_ms = m->timestamp_ms = int_at(it, 0);
  else if (strcmp(key, "ttl") == 0)
    m->ttl_ms = int_at(it, 0);
  else if (strcmp(key, "timing_out") == 0)
    m->timing_out = int_at(it, m->timing_out) != 0;
  else if (strcmp(key, "delete_at") == 0)
    m->delete_at_ms = int_at(it, m->delete_at_ms);
  else if (strcmp(key, "delete_after_processing") == 0)
    m->delete_after_processing = int_at(it, 0) != 0;
  else if (strcmp(key, "delete_after_processing_time") == 0)
    m->delete_after_processing_ms = clamp32(int_at(it, 0));
  else if (strcmp(key, "class_name") != 0 || names_subclass(it))
    msg_mongo_extra_add(extra, it);
  return ok;
}

/* Fields that are read last, wherever they stand: `sq` overrides others, and says how the value
 * and the marks are meant. */
struct deferred {
  struct field {
    bson_iter_t it;
    bool present;
  } ours, value, marks;
};

/* In one pass: BSON has no index, so each search for a field would walk the document again. */
static bool read_fields(const bson_t *doc, msg_message *m, struct deferred *last) {
  bson_iter_t it;
  msg_str extra = MSG_STR_INIT;
  bool ok = bson_iter_init(&it, doc);
  while (ok && bson_iter_next(&it)) {
    const char *key = bson_iter_key(&it);
    if (strcmp(key, "sq") == 0)
      last->ours = (struct field){it, true};
    else if (strcmp(key, "value") == 0)
      last->value = (struct field){it, true};
    else if (strcmp(key, "processed_by") == 0)
      last->marks = (struct field){it, true};
    else if (strcmp(key, "_id") != 0)
      ok = read_field(key, &it, m, &extra);
  }
  if (extra.n > 0 || extra.nomem) {
    msg_str_append(&extra, "}");
    ok = (m->extra = msg_str_take(&extra)) != NULL && ok;
  }
  if (ok && !m->topic)
    ok = (m->topic = msg_strdup("")) != NULL;
  if (ok && !m->sender)
    ok = (m->sender = msg_strdup("")) != NULL;
  return ok;
}

/* Without delete_at a foreign document lives as Java nodes let it live; a dead letter for ever. */
static void settle_life(msg_message *m, const char *state) {
  if (state && strcmp(state, "dead") == 0)
    m->delete_at_ms = MSG_NEVER;
  else if (m->delete_at_ms == MSG_NEVER && m->timing_out && m->ttl_ms > 0)
    m->delete_at_ms = msg_clock_add(m->deliver_at_ms, m->ttl_ms);
}

/* Of a claim that is over nothing is left but how often. */
static void settle_claim(msg_message *m, const struct marks *marks, const char *state,
                         int64_t now_ms) {
  m->state = state_of(m, marks, state, now_ms);
  if (m->state == MSG_STATE_CLAIMED)
    return;
  msg_free(m->owner);
  msg_free(m->progress);
  m->owner = m->progress = NULL;
  m->token[0] = '\0';
  m->since_ms = m->until_ms = 0;
}

int msg_mongo_message(const bson_t *doc, int64_t now_ms, bool bare, msg_message *out,
                      msg_err *err) {
  const char *state = NULL, *type = NULL;
  struct marks marks = {0};
  struct deferred last = {0};
  msg_message_init(out);
  if (!msg_mongo_get_oid(doc, "_id", &out->id))
    return msg_err_set(err, MSG_CORRUPT, "a message whose _id is no ObjectId");
  out->seq = msg_oid_seq(&out->id);
  bool ok = read_fields(doc, out, &last);
  out->sender_deletes = out->exclusive && out->timing_out && out->ttl_ms > 0;
  if (ok && last.ours.present)
    ok = read_ours(&last.ours.it, out, &state, &type);
  if (ok && last.value.present)
    ok = msg_mongo_read_value(&last.value.it, type, &out->value);
  settle_life(out, state);
  bool claimed = state && strcmp(state, "claimed") == 0;
  if (ok && last.marks.present)
    ok = read_marks(&last.marks.it, claimed ? out->owner : NULL, &marks);
  if (ok)
    settle_claim(out, &marks, state, now_ms);
  if (ok && out->exclusive && !state && marks.n > 0)
    ok = (out->java_worker = msg_strdup(marks.at[0])) != NULL;
  if (ok && !bare)
    ok = write_marks(&marks, out);
  msg_free(marks.at);
  if (ok)
    return MSG_OK;
  msg_message_clear(out);
  return msg_err_nomem(err);
}
