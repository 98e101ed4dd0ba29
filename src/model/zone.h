/* zone.h - the UTC offsets of a time zone, parsed from the bytes of a TZif file (RFC 9636). */
#ifndef MSG_MODEL_ZONE_H
#define MSG_MODEL_ZONE_H

#include <stddef.h>
#include <stdint.h>

/* No zone is further from UTC than this. */
enum { MSG_ZONE_OFFSET_MAX_MS = 26 * 3600 * 1000 };

typedef struct msg_zone msg_zone;

/** The caller frees *out with msg_free. Errors: MSG_INVALID, MSG_NOMEM. */
int msg_zone_parse(const uint8_t *bytes, size_t size, msg_zone **out);

/** Return local time minus UTC at `at_ms`, which lies between the years 100 and 100,000. The
 *  offset holds at least until *until_ms, which is later or MSG_NEVER. A NULL zone is UTC. */
int64_t msg_zone_offset_ms(const msg_zone *zone, int64_t at_ms, int64_t *until_ms);

#endif
