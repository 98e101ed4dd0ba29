/* field.h - the fields of a message as columns: name, declared type, value. One list for
 * msg_messages and the receiving tables. */
#ifndef MSG_EXT_FIELD_H
#define MSG_EXT_FIELD_H

#include "base/str.h"
#include "ext/connection/connection.h"
#include "model/message_field.h"

/** Unquoted column name. Static. */
const char *msg_field_name(enum msg_field f);

/** True for what only the store decides: an INSERT may not give it. */
bool msg_field_read_only(enum msg_field f);

/** Declared type, "" for any. Static. */
const char *msg_field_type(enum msg_field f);

/** Append `"name" TYPE` for CREATE TABLE. */
void msg_field_declare(msg_str *sql, enum msg_field f);

/** The value of one field, NULL where the message has none. JSON fields carry the JSON mark.
 *  Owns:   *out is the caller's (msg_value_clear); it may borrow from m.
 *  Errors: MSG_NOMEM, MSG_INTERRUPTED (*out NULL). */
int msg_field_value(msg_connection *c, const msg_message *m, enum msg_field f, msg_value *out,
                    msg_err *err);

/** The same as the result of an xColumn. */
void msg_result_field(sqlite3_context *ctx, msg_connection *c, const msg_message *m,
                      enum msg_field f);

#endif
