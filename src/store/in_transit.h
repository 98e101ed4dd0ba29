/* in_transit.h - the reason with which sql/migrate_bridge.sql parks a job that it is moving.
 *
 * A removal frees a message's key, but not that of such a dead letter: the job lives on in the
 * other store, so a repeated send is still a duplicate. */
#ifndef MSG_STORE_IN_TRANSIT_H
#define MSG_STORE_IN_TRANSIT_H

#define MSG_REASON_IN_TRANSIT "migrate: in transit"

/* Both scripts add this to the delivery time of a copy, until the original is gone. */
#define MSG_IN_TRANSIT_DELAY_MS 200000000000000

#endif
