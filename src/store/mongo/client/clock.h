/* clock.h - estimates the server's time.
 *
 * The difference between the clocks is measured again every few seconds of use, and after a step of
 * this machine's wall clock. Until that measurement the monotonic clock bridges the step. */
#ifndef MSG_MONGO_CLIENT_CLOCK_H
#define MSG_MONGO_CLIENT_CLOCK_H

#include "store/mongo/client/store.h"

/* One cluster's clock. Zeroes mean that it was never measured. Any thread may use it. */
typedef struct msg_mongo_clock {
  _Atomic int64_t offset_ms; /* The server's time minus the wall clock. */
  _Atomic int64_t epoch_ms;  /* The server's time minus the monotonic clock. */
  _Atomic int64_t due_ms;    /* The monotonic time of the next measurement. */
} msg_mongo_clock;

/** The server's time as this machine knows it: for index bounds and times of messages. */
int64_t msg_mongo_now_ms(const msg_mongo_store *store);
/** The server's time minus this machine's; 0 if they agree within the round trip. Never blocks. */
int64_t msg_mongo_clock_offset_ms(const msg_mongo_store *store);

/** PoppyDB takes $$NOW for null in a filter or an aggregation. For that server, this returns a copy
 *  of a query or command in which each Now counts from msg_mongo_now_ms. That includes updates, so
 *  that a filter never lags behind a time that this process has written. It returns NULL for
 *  MongoDB. */
bson_t *msg_mongo_bind_now(const msg_mongo_store *store, const bson_t *doc, bool is_filter);

/** Whether the last measurement is old, or the wall clock has stepped since. */
bool msg_mongo_clock_is_stale(const msg_mongo_store *store);
/** The driver's callback calls this on the thread that is about to send a command. */
void msg_mongo_clock_note_command(void);
/** Runs the command `hello`. The caller destroys *reply, also after a failure. */
bool msg_mongo_hello(mongoc_client_t *client, bson_t *reply, bson_error_t *error);
/** Corrects the estimate by the reply to the `hello` that this thread has just run. If that reply
 *  contradicts the estimate, this asks the server again. */
void msg_mongo_clock_update(msg_mongo_store *store, mongoc_client_t *client, const bson_t *hello);

typedef struct msg_mongo_clock_sample {
  int64_t offset_ms, epoch_ms; /* These mean the same as in msg_mongo_clock. */
  int64_t within_ms;           /* The possible error, which is half of the round trip. */
} msg_mongo_clock_sample;

/** Ask the server for its time once. Returns false on failure. */
bool msg_mongo_clock_measure(mongoc_client_t *client, msg_mongo_clock_sample *out);

#endif
