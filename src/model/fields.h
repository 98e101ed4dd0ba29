/* fields.h - numeric fields in the body of a record, written as "name=value name=value".
 * Readers ignore unknown names, so that later versions can add some. */
#ifndef MSG_MODEL_FIELDS_H
#define MSG_MODEL_FIELDS_H

#include <stdint.h>

/** Return the field's value, or `fallback` if it is missing. `body` may be NULL. */
int64_t msg_fields_int(const char *body, const char *name, int64_t fallback);
double msg_fields_real(const char *body, const char *name, double fallback);

#endif
