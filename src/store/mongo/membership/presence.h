/* presence.h - participants, as Morphium writes them, with ours in `sq`. Private to store/mongo. */
#ifndef MSG_MONGO_PRESENCE_H
#define MSG_MONGO_PRESENCE_H

#include "store/mongo/client/pool.h"

typedef struct msg_mongo_field {
  char s[40];
} msg_mongo_field;

/** Return the prefix and the pattern's hash, because a pattern cannot be a field name. */
msg_mongo_field msg_mongo_pattern_field(const char *prefix, const char *pattern);

/** A node of this process listens, or does not any more: its participant says so. */
void msg_mongo_presence_tell(msg_mongo_session *s, const char *node, const char *pattern,
                             bool listens, int64_t start_ms);
/** The own nodes live on, and those long dead are removed. Then the implementation
 *  check of what the others say. */
int msg_mongo_heartbeat(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Repeat the withdrawals of this process's unnamed nodes that have failed (closed_nodes.h). */
int msg_mongo_withdraw_closed(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** How often, by the settings of the process's nodes. */
int64_t msg_mongo_beat_ms(const msg_mongo_session *s);

#endif
