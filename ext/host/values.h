/* values.h - between sqlite3_value and msg_value. */
#ifndef MSG_EXT_VALUES_H
#define MSG_EXT_VALUES_H

#include "ext/host/sqlite.h"
#include "model/message.h"

/** Borrow: valid as long as v, and until v is converted. The JSON subtype is carried over.
 *  Errors: MSG_NOMEM. */
int msg_value_read(sqlite3_value *v, msg_value *out, msg_err *err);
/** Reads the new value of a column. SQLite drops the JSON subtype on the way to xUpdate, so a value
 *  that was JSON stays JSON while it is well-formed. */
int msg_value_read_updated(sqlite3_value *v, bool was_json, msg_value *out, msg_err *err);
/** Is v what `now` is already? Their JSON subtypes do not matter. Errors: MSG_NOMEM. */
int msg_value_holds(const msg_value *now, sqlite3_value *v, bool *out, msg_err *err);
/** Returns SQLite's result code. `lifetime` is SQLITE_STATIC or SQLITE_TRANSIENT. */
int msg_bind_value(sqlite3_stmt *stmt, int index, const msg_value *v,
                   sqlite3_destructor_type lifetime);
/** Copies; sets the JSON subtype when json. */
void msg_result_value(sqlite3_context *ctx, const msg_value *v);
/** Copies; NULL gives NULL. */
void msg_result_text(sqlite3_context *ctx, const char *s);
/** The zero id gives NULL. */
void msg_result_oid(sqlite3_context *ctx, const msg_oid *id);

/* Arguments with clear errors; `what` is e.g. "msg_claim: count". Return MSG_OK, MSG_INVALID or
 * MSG_NOMEM. */
/** Text without NUL; SQL NULL and other types are refused. Borrowed from v. */
int msg_arg_text(sqlite3_value *v, const char *what, const char **out, msg_err *err);
/** Convert text that an ordinary INTEGER column would take as a number, such as '1e3'. Text that
 *  msg_coerce_int understands stays as it is, so that '20300131' is still a date. */
int msg_value_integer_affinity(sqlite3_value *v, const char *name, msg_err *err);
/** An integer, or what msg_coerce_int converts to one; `what` must end in the name. */
int msg_arg_int(sqlite3_value *v, const char *what, int64_t lo, int64_t hi, int64_t *out,
                msg_err *err);
/** 0, 1, 'true' or 'false'. SQL NULL is false. */
int msg_arg_bool(sqlite3_value *v, const char *what, bool *out, msg_err *err);
/** A claim's token, which is written to `out` in lower case. */
int msg_arg_token(sqlite3_value *v, const char *what, char out[MSG_OID_HEX + 1], msg_err *err);
/** Take any value as a text that every store accepts, so that an error or a traceback never fails
 *  its settlement. A NUL is spelled out, and a long text is cut. The caller clears *out. */
int msg_arg_report(sqlite3_value *v, msg_value *out, msg_err *err);
/** 24 hex digits. */
int msg_arg_oid(sqlite3_value *v, const char *what, msg_oid *out, msg_err *err);

#endif
