/* zone_file.h - reads the time zone of a schedule from the system's zone files. */
#ifndef MSG_ENGINE_COORDINATION_ZONE_FILE_H
#define MSG_ENGINE_COORDINATION_ZONE_FILE_H

#include "model/cron.h"

/** Read the zone from $TZDIR, or else from /usr/share/zoneinfo. Each call reads the file again, so
 *  an update of the system takes effect. The caller frees *out with msg_free; it is NULL for UTC.
 *  Errors: MSG_INVALID, MSG_NOMEM. */
int msg_zone_file_load(const msg_cron *cron, msg_zone **out, msg_err *err);

#endif
