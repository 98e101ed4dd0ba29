/* lane.h - the life of a lane where it is a collection: made when its owner opens, dropped when it
 * closes or is gone, never with a message in it. Private to store/mongo.
 *
 * On dual, Java nodes count a lane's documents and then drop it if there were none, even where its
 * owner lives: what is sent between the two is lost. So a lane of ours holds a keeper, a document
 * that is no message and that expires unless its owner renews it. */
#ifndef MSG_MONGO_LANE_H
#define MSG_MONGO_LANE_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/pool.h"

#define MSG_MONGO_RENEW_MS 900000 /* between two renewals of a keeper */

/** The node's lane, its indexes and its keeper; no I/O where layouts have none. */
int msg_mongo_lane_make(msg_mongo_session *s, msg_mongo_use *u, const char *node, msg_err *err);
/** The same for every node of this process on the queue. */
int msg_mongo_lanes_keep(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** To a filter of a lane's documents: all but the keeper. */
void msg_mongo_append_no_keeper(bson_t *filter);
/** Is it one that is about to be dropped? */
bool msg_mongo_lane_is_aside(const char *collection);
/** Returns whether the name ends like an automatic id, in ten random digits and a counter. */
bool msg_mongo_lane_is_automatic(const char *lane);
/** Drops the empty lanes of automatic nodes whose process is known to have ended. Returns true if
 *  it ran out of time and should be called again soon. Errors are ignored. */
bool msg_mongo_lanes_drop_ended(msg_mongo_session *s, msg_mongo_use *u);
/** Drop a lane, unless something is in it or its owner lives: *dropped. Whoever sends meanwhile
 *  makes a new one. */
int msg_mongo_lane_drop_empty(msg_mongo_session *s, msg_mongo_use *u, const char *lane,
                              bool *dropped, msg_err *err);
/** Drop the queue's lanes that nobody needs: empty, and of nobody who lives or answered a status
 *  request lately. */
int msg_mongo_lanes_sweep(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** The node goes. ours_alone: nobody will ever be it again, for its id was made here: then the lane
 *  goes with what is in it; else if it is empty. */
int msg_mongo_lane_leave(msg_mongo_session *s, msg_mongo_use *u, const char *node, bool ours_alone,
                         msg_err *err);

#endif
