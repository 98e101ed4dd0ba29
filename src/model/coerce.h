/* coerce.h - reads numbers, durations, times and booleans as people and drivers write them.
 * Options, settings, function arguments and columns all use these conversions. */
#ifndef MSG_MODEL_COERCE_H
#define MSG_MODEL_COERCE_H

#include "model/value.h"

/** Convert the borrowed *v in place to an integer, if it is a whole real or text that spells one.
 *  The end of `name` says what else the text may be:
 *    "_ms", "ttl"        a duration such as '5s', '1.5h' or '1h30m';
 *    "_at", "timestamp"  an ISO 8601 time, which is in UTC unless it has an offset.
 *  Any other value stays as it is, for the caller to refuse. */
void msg_coerce_int(const char *name, msg_value *v);

/** Say why msg_coerce_int has not converted the text of a duration. The result completes an error
 *  that begins "NAME is 'TEXT', ". It is NULL if *v is not text, or if `name` is not a duration. */
const char *msg_coerce_duration_fault(const char *name, const msg_value *v);

/** What to append to the error about a time that msg_coerce_int did not convert; may be "". */
const char *msg_coerce_hint(const char *name, const msg_value *v);

/** Check a delivery time as it was given, before msg_coerce_int converts it. Only names that end in
 *  "deliver_at" or "next_at" are checked, and an ISO 8601 time always passes.
 *  Errors: MSG_INVALID if the number looks like seconds, a spreadsheet's date or YYYYMMDD. */
int msg_coerce_check_unit(const char *name, const msg_value *given, msg_err *err);

/** As msg_coerce_int for a plain number; 'true' and 'false' in any case become 1 and 0. */
void msg_coerce_bool(msg_value *v);
/** Reads the value of an option that takes true or false. Errors: MSG_INVALID. */
int msg_coerce_flag(const char *option, const msg_value *v, bool *out, msg_err *err);

enum { MSG_DIGITS_SIZE = sizeof "-9223372036854775808" };
/** Convert a whole number in place to its text, which is stored in `digits`. */
void msg_coerce_text(msg_value *v, char digits[MSG_DIGITS_SIZE]);

/** Whether the value is NULL or empty text, which is how an empty CSV cell arrives. */
bool msg_coerce_is_unset(const msg_value *v);

#endif
