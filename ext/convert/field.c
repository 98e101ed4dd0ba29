#include "ext/convert/field.h"

#include "base/mem.h"
#include "ext/connection/nested.h"
#include "ext/host/values.h"

static const struct {
  const char *name, *type;
  bool read_only;
} FIELDS[] = {
    [MSG_FIELD_ID] = {"id", "TEXT", false},
    [MSG_FIELD_TOPIC] = {"topic", "TEXT", false},
    [MSG_FIELD_VALUE] = {"value", "", false},
    [MSG_FIELD_MSG] = {"msg", "TEXT", false},
    [MSG_FIELD_MAP] = {"map", "TEXT", false},
    [MSG_FIELD_ADDITIONAL] = {"additional", "TEXT", false},
    [MSG_FIELD_SENDER] = {"sender", "TEXT", false},
    [MSG_FIELD_SENDER_HOST] = {"sender_host", "TEXT", false},
    [MSG_FIELD_RECIPIENTS] = {"recipients", "TEXT", false},
    [MSG_FIELD_IN_ANSWER_TO] = {"in_answer_to", "TEXT", false},
    [MSG_FIELD_PROCESSED_BY] = {"processed_by", "TEXT", false},
    [MSG_FIELD_EXCLUSIVE] = {"exclusive", "INTEGER", false},
    [MSG_FIELD_PRIORITY] = {"priority", "INTEGER", false},
    [MSG_FIELD_TIMESTAMP] = {"timestamp", "INTEGER", false},
    [MSG_FIELD_TTL] = {"ttl", "INTEGER", false},
    [MSG_FIELD_TIMING_OUT] = {"timing_out", "INTEGER", false},
    [MSG_FIELD_DELETE_AT] = {"delete_at", "INTEGER", false},
    [MSG_FIELD_DELETE_AFTER_PROCESSING] = {"delete_after_processing", "INTEGER", false},
    [MSG_FIELD_DELETE_AFTER_PROCESSING_TIME] = {"delete_after_processing_time", "INTEGER", false},
    [MSG_FIELD_DELIVER_AT] = {"deliver_at", "INTEGER", false},
    [MSG_FIELD_KEY] = {"key", "TEXT", false},
    [MSG_FIELD_GROUP] = {"group", "TEXT", false},
    [MSG_FIELD_STATE] = {"state", "TEXT", true},
    [MSG_FIELD_ATTEMPTS] = {"attempts", "INTEGER", false},
    [MSG_FIELD_REASON] = {"reason", "TEXT", false},
    [MSG_FIELD_OWNER] = {"owner", "TEXT", true},
    [MSG_FIELD_TOKEN] = {"token", "TEXT", true},
    [MSG_FIELD_SINCE] = {"since", "INTEGER", true},
    [MSG_FIELD_UNTIL] = {"until", "INTEGER", true},
    [MSG_FIELD_SEQ] = {"seq", "INTEGER", true},
    [MSG_FIELD_EVENT_ID] = {"event_id", "TEXT", true},
    [MSG_FIELD_EVENT_TOPIC] = {"event_topic", "TEXT", true},
    [MSG_FIELD_EXTRA] = {"extra", "TEXT", false},
};

const char *msg_field_name(enum msg_field f) {
  return FIELDS[f].name;
}

const char *msg_field_type(enum msg_field f) {
  return FIELDS[f].type;
}

bool msg_field_read_only(enum msg_field f) {
  return FIELDS[f].read_only;
}

void msg_field_declare(msg_str *sql, enum msg_field f) {
  /* Each new connection declares about 100 columns, for which msg_str_appendf is too slow. */
  msg_str_append(sql, "\"");
  msg_str_append(sql, FIELDS[f].name);
  msg_str_append(sql, "\" ");
  msg_str_append(sql, FIELDS[f].type);
}

/* --- values -------------------------------------------------------------------------------- */

/* SQLite's quoting is the only JSON writer here. */
static int append_quoted(sqlite3_stmt *quote, const char *text, msg_str *out, msg_err *err) {
  int rc = sqlite3_bind_text(quote, 1, text, -1, SQLITE_STATIC);
  if (rc != SQLITE_OK || (rc = sqlite3_step(quote)) != SQLITE_ROW)
    return msg_nested_fail(quote, rc, "JSON array", err);
  const char *quoted = (const char *)sqlite3_column_text(quote, 0);
  if (!quoted)
    return msg_err_nomem(err);
  msg_str_append(out, quoted);
  sqlite3_reset(quote);
  return MSG_OK;
}

static int json_array(msg_connection *c, char *const *texts, size_t n, msg_value *out,
                      msg_err *err) {
  sqlite3_stmt *quote;
  msg_str s = MSG_STR_INIT;
  int rc = msg_nested_take(c, MSG_NESTED_QUOTE, &quote, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    msg_str_append(&s, i ? "," : "[");
    rc = append_quoted(quote, texts[i], &s, err);
  }
  msg_nested_give(c, quote);
  msg_str_append(&s, n ? "]" : "[]");
  size_t bytes = s.n;
  char *text = rc == MSG_OK ? msg_str_take(&s) : NULL;
  if (rc == MSG_OK && !text)
    rc = msg_err_nomem(err);
  if (rc == MSG_OK)
    *out = (msg_value){.type = MSG_TEXT, .json = true, .owned = true, .p = text, .n = bytes};
  msg_str_clear(&s);
  return rc;
}

static int oid_value(const msg_oid *id, msg_value *out, msg_err *err) {
  if (msg_oid_is_zero(id))
    return MSG_OK;
  char *hex = msg_alloc(MSG_OID_HEX + 1);
  if (!hex)
    return msg_err_nomem(err);
  msg_oid_hex(id, hex);
  *out = (msg_value){.type = MSG_TEXT, .owned = true, .p = hex, .n = MSG_OID_HEX};
  return MSG_OK;
}

static int recipients_value(msg_connection *c, const msg_message *m, msg_value *out, msg_err *err) {
  return m->recipients ? json_array(c, m->recipients, m->recipient_count, out, err) : MSG_OK;
}

int msg_field_value(msg_connection *c, const msg_message *m, enum msg_field f, msg_value *out,
                    msg_err *err) {
  *out = msg_message_field(m, f);
  switch (f) {
  case MSG_FIELD_ID: return oid_value(&m->id, out, err);
  case MSG_FIELD_IN_ANSWER_TO: return oid_value(&m->in_answer_to, out, err);
  case MSG_FIELD_RECIPIENTS: return recipients_value(c, m, out, err);
  default: return MSG_OK;
  }
}

void msg_result_field(sqlite3_context *ctx, msg_connection *c, const msg_message *m,
                      enum msg_field f) {
  msg_value v;
  msg_err err = MSG_ERR_INIT;
  if (f == MSG_FIELD_ID && !msg_oid_is_zero(&m->id)) {
    msg_result_oid(ctx, &m->id);
    return;
  }
  if (msg_field_value(c, m, f, &v, &err) != MSG_OK) {
    msg_result_error(ctx, &err);
    return;
  }
  msg_result_value(ctx, &v);
  msg_value_clear(&v);
}
