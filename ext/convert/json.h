/* json.h - reads options and settings from JSON, and returns messages as JSON. SQLite's own JSON
 * functions do the parsing and quoting. */
#ifndef MSG_EXT_CONVERT_JSON_H
#define MSG_EXT_CONVERT_JSON_H

#include "ext/connection/connection.h"
#include "ext/host/values.h"

/* Receives one member of an object, borrowed. JSON true and false come as MSG_INT with is_bool,
 * objects and arrays as MSG_TEXT with json. No key or text holds a NUL; a member "value" that does
 * may be cut at its first. */
typedef int (*msg_json_fn)(void *arg, const char *key, const msg_value *v, bool is_bool,
                           msg_err *err);
/** MSG_INVALID if the JSON text holds a NUL, at which SQLite would cut it without a word. */
int msg_json_whole(const msg_value *text, const char *what, msg_err *err);
/** Every member of the JSON object in `text`. `what` begins texts, e.g. "options".
 *  Errors: MSG_INVALID malformed, not an object, a NUL; what fn returns. */
int msg_json_object(msg_connection *c, const msg_value *text, const char *what, msg_json_fn fn,
                    void *arg, msg_err *err);
/** Every element of the JSON array in `text`; key is NULL. */
int msg_json_array(msg_connection *c, const msg_value *text, const char *what, msg_json_fn fn,
                   void *arg, msg_err *err);

/** The JSON text in a text or blob: without a byte order mark, converted from UTF-16 if the mark
 *  says so, and from JSONB where the host's SQLite reads it. The text may be malformed.
 *  Owns:   *out is the caller's (msg_value_clear), also after a failure; it may borrow `in`. */
int msg_json_decode(msg_connection *c, const msg_value *in, const char *what, msg_value *out,
                    msg_err *err);
/** Every member of an options argument, which is decoded first. NULL and empty values have none. */
int msg_json_options(msg_connection *c, sqlite3_value *json, msg_json_fn fn, void *arg,
                     msg_err *err);

/** Options object (JSON or SQL NULL) into *o, which is initialised, and finish it. */
int msg_options_read(msg_connection *c, sqlite3_value *json, enum msg_verb verb, msg_options *o,
                     msg_err *err);
/** Settings object (JSON text or SQL NULL) onto *s. */
int msg_settings_read(msg_connection *c, sqlite3_value *json, msg_settings *s, msg_err *err);
/** This does the same, and takes the settings that `json` does not mention from the environment
 *  variable MSG_OPTIONS. A setting that is null in `json` therefore keeps its default. Nothing
 *  overrides a true read_only in the variable. `json` may be a null pointer. */
int msg_settings_read_with_environment(msg_connection *c, sqlite3_value *json, msg_settings *s,
                                       msg_err *err);

/** The message as the JSON object of the scalar forms, with JSON subtype. Keys: id, topic, value
 *  (always there), msg, map, additional, extra, sender, sender_host, recipients, in_answer_to,
 *  exclusive, priority, timestamp, deliver_at, delete_at, key, group (absent when null), and for
 *  claims token, attempts, until. A text value is a string, a JSON-subtyped one nests, a blob is
 *  {"$binary": base64}. */
int msg_result_message(sqlite3_context *ctx, msg_connection *c, const msg_message *m, bool claimed,
                       msg_err *err);
/** Replace a borrowed blob or real by the JSON text that stands for it. Clear *v afterwards. */
int msg_json_adapt(msg_value *v, msg_err *err);
/** Is `key` one of those? */
bool msg_message_key(const char *key);

#endif
