/* watch_interest.h - what the nodes of this process want to hear of: the filter of its change
 * streams, which are opened anew when it widens. Private to store/mongo. Thread: any. */
#ifndef MSG_MONGO_WATCH_INTEREST_H
#define MSG_MONGO_WATCH_INTEREST_H

#include "store/mongo/membership/tend.h"

#define MSG_MONGO_ROUND_MS 500 /* one getMore: a stop waits no longer */

/* What another thread needs in order to kill the server cursor of a change stream. Only `id` and
 * `next` change while the cursor is followed. */
typedef struct msg_mongo_open_cursor {
  struct msg_mongo_open_cursor *next;  /* guarded by the mutex in tend.h */
  char collection[MSG_MONGO_NAME_MAX]; /* "$cmd.aggregate": of the database */
  uint32_t server_id;
  _Atomic int64_t id; /* 0: not open */
} msg_mongo_open_cursor;

/** For a stream's $match: inserts of what is wanted, requeues, and what ends it; marks of single
 *  nodes are nobody's business. *version: of the interest it is made of. */
bson_t *msg_mongo_interest_match(const msg_mongo_session *s, uint64_t *version);
uint64_t msg_mongo_interest_version(const msg_mongo_store *store);

/** It has widened: streams that are open end, as if they had failed. */
void msg_mongo_interest_widen(msg_mongo_store *store);
/** End the stream's round now, if it is open: the next fails. Blocks: some milliseconds, as long as
 *  a round where the server is gone. `replied_ms` is the monotonic time of its last reply. */
void msg_mongo_interest_end(msg_mongo_store *store, const msg_mongo_open_cursor *stream,
                            int64_t replied_ms);
/** The pattern is claimed from now on; `waits`: by a claim that waits, which streams tell. */
void msg_mongo_interest_claim(msg_mongo_session *s, const msg_pattern *pattern, bool waits);
/** Return the entry that the function above has made, or NULL. Holds: the mutex in tend.h. */
struct msg_mongo_claimed *msg_mongo_claimed_locked(const msg_mongo_tend *t,
                                                   const msg_mongo_queue *queue,
                                                   const char *pattern);
/** Does or did a claim wait in this process? */
bool msg_mongo_interest_claims(const msg_mongo_session *s);
/** Append the topics that claims wait or waited for. False: none. */
bool msg_mongo_interest_claimed(const msg_mongo_session *s, bson_t *filter);

/** A stream is open; before it closes. Owner: who opened it. */
void msg_mongo_interest_follow(msg_mongo_store *store, msg_mongo_open_cursor *stream);
void msg_mongo_interest_leave(msg_mongo_store *store, msg_mongo_open_cursor *stream);

#endif
