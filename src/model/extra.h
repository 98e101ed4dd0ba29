/* extra.h - what a message from MongoDB has beyond the fields that we know.
 *
 * msg_message.extra is a JSON object with the class_name and the fields of a Java subclass. Its
 * members map_value and additional are no such fields: they only give those two their types. */
#ifndef MSG_MODEL_EXTRA_H
#define MSG_MODEL_EXTRA_H

#include "base/err.h"

/** Returns MSG_INVALID if the local store would lose more of a message's `extra` than types. */
int msg_extra_check_local(const char *extra, msg_err *err);

#endif
