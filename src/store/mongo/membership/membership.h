/* membership.h - the store operations that manage participants, subscriptions and lanes. The
 * headers in src/store state their contracts. */
#ifndef MSG_MONGO_MEMBERSHIP_MEMBERSHIP_H
#define MSG_MONGO_MEMBERSHIP_MEMBERSHIP_H

#include "store/mongo/client/store.h"

int msg_mongo_listen_to(msg_session *, const msg_actor *, const char *, bool, msg_err *);
int msg_mongo_unlisten(msg_session *, const msg_actor *, const char *, msg_err *);
int msg_mongo_listeners(msg_session *, msg_listener_fn, void *, msg_err *);
/** Also tells whether there is a live Java node whose topics are not known. */
int msg_mongo_known_listeners(msg_mongo_session *, msg_listener_fn, void *, bool *has_unknown,
                              msg_err *);
int msg_mongo_unanswered(msg_session *, const msg_actor *, const msg_message *, msg_err *);
void msg_mongo_layout_warning(msg_session *, char *, size_t);
int msg_mongo_presence_put(msg_session *, const msg_participant *, msg_err *);
int msg_mongo_presence_list(msg_session *, msg_participant_fn, void *, msg_err *);
int msg_mongo_presence_withdraw(msg_session *, const char *, bool, msg_err *);
int msg_mongo_lanes(msg_session *, msg_lane_fn, void *, msg_err *);
int msg_mongo_lane_drop(msg_session *, const char *, msg_err *);

#endif
