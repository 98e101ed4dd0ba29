#include "ext/host/values.h"

#include <inttypes.h>
#include <string.h>

#include "base/str.h"
#include "model/coerce.h"
#include "model/json.h"
#include "model/run.h"

#define JSON_SUBTYPE 'J' /* 74: SQLite's own mark */

static int read_bytes(sqlite3_value *v, bool text, msg_value *out, msg_err *err) {
  const void *p = text ? (const void *)sqlite3_value_text(v) : sqlite3_value_blob(v);
  int n = sqlite3_value_bytes(v);
  if (!p && (text || n > 0))
    return msg_err_nomem(err);
  union {
    const void *in;
    char *out;
  } cast = {p}; /* borrowed: nobody writes through it */
  *out = (msg_value){.type = text ? MSG_TEXT : MSG_BLOB, .p = cast.out, .n = (size_t)n};
  out->json = text && sqlite3_value_subtype(v) == JSON_SUBTYPE;
  return MSG_OK;
}

int msg_value_read(sqlite3_value *v, msg_value *out, msg_err *err) {
  switch (sqlite3_value_type(v)) {
  case SQLITE_INTEGER: *out = msg_value_int(sqlite3_value_int64(v)); return MSG_OK;
  case SQLITE_FLOAT:
    *out = (msg_value){.type = MSG_REAL, .r = sqlite3_value_double(v)};
    return MSG_OK;
  case SQLITE_TEXT: return read_bytes(v, true, out, err);
  case SQLITE_BLOB: return read_bytes(v, false, out, err);
  default: *out = (msg_value){0}; return MSG_OK;
  }
}

int msg_value_read_updated(sqlite3_value *v, bool was_json, msg_value *out, msg_err *err) {
  const int rc = msg_value_read(v, out, err);
  if (rc == MSG_OK && was_json && out->type == MSG_TEXT)
    out->json = msg_json_parse(out->p, out->n) != NULL;
  return rc;
}

int msg_value_holds(const msg_value *now, sqlite3_value *v, bool *out, msg_err *err) {
  msg_value given;
  int rc = msg_value_read(v, &given, err);
  *out = rc == MSG_OK && msg_value_same(now, &given);
  return rc;
}

int msg_bind_value(sqlite3_stmt *stmt, int index, const msg_value *v,
                   sqlite3_destructor_type lifetime) {
  const char *bytes = v->p ? v->p : ""; /* A null pointer would bind NULL. */
  switch (v->type) {
  case MSG_INT: return sqlite3_bind_int64(stmt, index, v->i);
  case MSG_REAL: return sqlite3_bind_double(stmt, index, v->r);
  case MSG_TEXT: return sqlite3_bind_text64(stmt, index, bytes, v->n, lifetime, SQLITE_UTF8);
  case MSG_BLOB: return sqlite3_bind_blob64(stmt, index, bytes, v->n, lifetime);
  default: return sqlite3_bind_null(stmt, index);
  }
}

void msg_result_value(sqlite3_context *ctx, const msg_value *v) {
  switch (v->type) {
  case MSG_INT: sqlite3_result_int64(ctx, v->i); break;
  case MSG_REAL: sqlite3_result_double(ctx, v->r); break;
  case MSG_TEXT:
    sqlite3_result_text64(ctx, v->p ? v->p : "", v->n, SQLITE_TRANSIENT, SQLITE_UTF8);
    if (v->json)
      sqlite3_result_subtype(ctx, JSON_SUBTYPE);
    break;
  case MSG_BLOB:
    if (v->n > 0)
      sqlite3_result_blob64(ctx, v->p, v->n, SQLITE_TRANSIENT);
    else
      sqlite3_result_zeroblob(ctx, 0);
    break;
  case MSG_NULL: sqlite3_result_null(ctx); break;
  }
}

void msg_result_text(sqlite3_context *ctx, const char *s) {
  sqlite3_result_text(ctx, s, -1, SQLITE_TRANSIENT);
}

void msg_result_oid(sqlite3_context *ctx, const msg_oid *id) {
  char hex[MSG_OID_HEX + 1];
  if (msg_oid_is_zero(id)) {
    sqlite3_result_null(ctx);
    return;
  }
  msg_oid_hex(id, hex);
  sqlite3_result_text(ctx, hex, MSG_OID_HEX, SQLITE_TRANSIENT);
}

/* --- arguments ----------------------------------------------------------------------------- */

int msg_arg_text(sqlite3_value *v, const char *what, const char **out, msg_err *err) {
  msg_value value;
  int rc = msg_value_read(v, &value, err);
  if (rc != MSG_OK)
    return rc;
  if (value.type != MSG_TEXT)
    return msg_err_set(err, MSG_INVALID, "%s is %s: give it text", what, msg_type_name(value.type));
  if (memchr(value.p, '\0', value.n))
    return msg_err_set(err, MSG_INVALID, "%s holds a NUL character: remove it", what);
  *out = value.p;
  return MSG_OK;
}

int msg_value_integer_affinity(sqlite3_value *v, const char *name, msg_err *err) {
  msg_value value;
  int rc = msg_value_read(v, &value, err);
  if (rc != MSG_OK)
    return rc;
  msg_coerce_int(name, &value);
  if (value.type == MSG_TEXT)
    sqlite3_value_numeric_type(v);
  return MSG_OK;
}

int msg_arg_int(sqlite3_value *v, const char *what, int64_t lo, int64_t hi, int64_t *out,
                msg_err *err) {
  msg_value value;
  int rc = msg_value_read(v, &value, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_coerce_check_unit(what, &value, err);
  if (rc != MSG_OK)
    return rc;
  msg_coerce_int(what, &value);
  const char *fault = msg_coerce_duration_fault(what, &value);
  if (fault)
    return msg_err_set(err, MSG_INVALID, "%s is '%s', %s", what, msg_show(value.p).s, fault);
  if (value.type != MSG_INT)
    return msg_err_set(err, MSG_INVALID, "%s is %s: give it an integer%s", what,
                       msg_type_name(value.type), msg_coerce_hint(what, &value));
  if (value.i < lo || value.i > hi)
    return msg_err_set(err, MSG_INVALID, "%s is %" PRId64 ": give it %" PRId64 " to %" PRId64, what,
                       value.i, lo, hi);
  *out = value.i;
  return MSG_OK;
}

int msg_arg_bool(sqlite3_value *v, const char *what, bool *out, msg_err *err) {
  msg_value value;
  int rc = msg_value_read(v, &value, err);
  *out = false;
  if (rc != MSG_OK || msg_coerce_is_unset(&value))
    return rc;
  msg_coerce_bool(&value);
  if (value.type != MSG_INT || (value.i != 0 && value.i != 1))
    return msg_err_set(err, MSG_INVALID, "%s is not a boolean: give it 0 or 1", what);
  *out = value.i == 1;
  return MSG_OK;
}

int msg_arg_oid(sqlite3_value *v, const char *what, msg_oid *out, msg_err *err) {
  const char *text;
  int rc = msg_arg_text(v, what, &text, err);
  if (rc != MSG_OK)
    return rc;
  if (!msg_oid_parse(text, out) || msg_oid_is_zero(out))
    return msg_err_set(err, MSG_INVALID, "%s is '%s', no message id: give it 24 hex digits", what,
                       msg_show(text).s);
  return MSG_OK;
}

int msg_arg_token(sqlite3_value *v, const char *what, char out[MSG_OID_HEX + 1], msg_err *err) {
  const char *text;
  msg_oid token;
  int rc = msg_arg_text(v, what, &text, err);
  if (rc != MSG_OK)
    return rc;
  if (!msg_oid_parse(text, &token))
    return msg_err_set(err, MSG_INVALID,
                       "'%s' is not a valid claim token: give the token that msg_claim returned",
                       msg_show(text).s);
  msg_oid_hex(&token, out);
  return MSG_OK;
}

int msg_arg_report(sqlite3_value *v, msg_value *out, msg_err *err) {
  *out = (msg_value){0};
  if (sqlite3_value_type(v) == SQLITE_NULL)
    return MSG_OK;
  const char *given = (const char *)sqlite3_value_text(v);
  size_t size = (size_t)sqlite3_value_bytes(v);
  if (!given && size > 0)
    return msg_err_nomem(err);
  msg_str text = MSG_STR_INIT;
  msg_str_append(&text, "");
  for (size_t at = 0; at < size; at += given[at] ? strlen(given + at) : 1)
    msg_str_append(&text, given[at] ? given + at : "\\0");
  *out = msg_value_text(msg_str_take(&text));
  if (!out->p)
    return msg_err_nomem(err);
  out->owned = true;
  msg_utf8_repair(out->p);
  return msg_run_truncate_middle(out, MSG_RUN_FIELD_MAX, err);
}
