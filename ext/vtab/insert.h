/* insert.h - a row of a table becomes a message to send. */
#ifndef MSG_EXT_INSERT_H
#define MSG_EXT_INSERT_H

#include "ext/convert/field.h"
#include "model/options.h"

/* The columns of a row: every enum msg_field, followed by these. */
enum {
  MSG_COLUMN_OPTIONS = MSG_FIELD_COUNT,
  MSG_COLUMN_NODE,
  /* The options whose names differ from those of the fields that they set. */
  MSG_COLUMN_TTL_MS,
  MSG_COLUMN_DELAY_MS,
  MSG_COLUMN_RECIPIENT,
  MSG_COLUMN_DELETE_AFTER_MS,
  MSG_COLUMN_MAX_ATTEMPTS,
  MSG_COLUMN_ON_DUPLICATE,
  MSG_COLUMN_PART_OF,
  MSG_COLUMN_WAIT_FOR,
  MSG_COLUMN_ON_FAILURE,
  MSG_COLUMN_CALL_TIMEOUT_MS,
  MSG_COLUMN_EXTRA,
  /* These are only read. */
  MSG_COLUMN_EVENT_ID,
  MSG_COLUMN_EVENT_TOPIC,
  MSG_COLUMN_GROUP_SEQ,
  MSG_COLUMN_COUNT
};

/** Read what an INSERT says about the sending: `options`, a JSON object or SQL NULL, and over it
 *  the columns.
 *  Args:   fields: MSG_COLUMN_COUNT values; SQL NULL is "not given". topic, value and node are not
 *          read.
 *          A timestamp makes the message a copy (msg_message.copied).
 *          verb: MSG_VERB_SEND, or MSG_VERB_ENQUEUE for a message with one owner.
 *  Owns:   *o, initialised before, is the caller's (msg_options_clear), also after a failure.
 *          *delete_at_ms: the end of life that the row gives, else MSG_NEVER.
 *  Errors: MSG_INVALID names the column or option. */
int msg_insert_read(msg_connection *c, enum msg_verb verb, sqlite3_value **fields, msg_options *o,
                    int64_t *delete_at_ms, msg_err *err);

/** Reads and checks the column `topic` into o->m.topic. */
int msg_insert_read_topic(sqlite3_value *v, msg_options *o, msg_err *err);
/** Reads the column `map` alone into o->m.map, which stays NULL if the column is unset. */
int msg_insert_read_map(msg_connection *c, sqlite3_value *v, msg_options *o, msg_err *err);

/** Send o->m, with topic and value set by now, as msg_send does. node: by name, NULL: what the
 *  options say.
 *  Errors: MSG_EXISTS the id is taken. */
int msg_insert_send(msg_connection *c, const char *node, msg_options *o, int64_t delete_at_ms,
                    msg_err *err);

#endif
