#include "store/mongo/client/clock.h"

#include <stdlib.h>

#include "base/clock.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/format/poppydb_query.h"

#define INTERVAL_MS 5000
#define SAMPLES     3
/* Smaller changes are ignored. Messages are ordered by their timestamps, so an estimate that
 * followed the noise of each measurement would reorder them. */
#define TOLERANCE_MS 250

/* Returns the wall clock minus the monotonic clock, which changes only in a step. The tests' shift
 * is left out, because it is meant to move the server's time too. */
static int64_t local_epoch_ms(void) {
  for (;;) {
    int64_t mono_ms = msg_clock_mono_ms(), shift_ms = msg_clock_shifted();
    int64_t wall_ms = msg_clock_now_ms() - shift_ms;
    /* A thread that was suspended between the readings would see a step that did not happen. */
    if (msg_clock_mono_ms() - mono_ms <= 1 && shift_ms == msg_clock_shifted())
      return wall_ms - mono_ms;
  }
}

int64_t msg_mongo_clock_offset_ms(const msg_mongo_store *store) {
  msg_mongo_clock *clock = store->cluster ? &store->cluster->clock : NULL;
  if (!clock || !clock->epoch_ms)
    return 0;
  int64_t measured_ms = clock->offset_ms, bridged_ms = clock->epoch_ms - local_epoch_ms();
  return llabs(bridged_ms - measured_ms) > TOLERANCE_MS ? bridged_ms : measured_ms;
}

int64_t msg_mongo_now_ms(const msg_mongo_store *store) {
  return msg_clock_now_ms() + msg_mongo_clock_offset_ms(store);
}

bson_t *msg_mongo_bind_now(const msg_mongo_store *store, const bson_t *doc, bool is_filter) {
  if (!store->poppydb)
    return NULL;
  /* Each Now has added the tests' shift already. */
  return msg_mongo_poppydb_query(doc, is_filter, msg_mongo_now_ms(store) - msg_clock_shifted());
}

/* A machine that wakes from suspension also sees a step, but there the monotonic clock is the one
 * that is wrong. Only the server can tell the two cases apart. */
bool msg_mongo_clock_is_stale(const msg_mongo_store *store) {
  if (!store->cluster)
    return true;
  msg_mongo_clock *clock = &store->cluster->clock;
  return msg_clock_mono_ms() >= clock->due_ms ||
         msg_mongo_clock_offset_ms(store) != clock->offset_ms;
}

/* The thread sent its last command at this monotonic time, after it had connected and logged in. */
static thread_local int64_t sent_ms;

void msg_mongo_clock_note_command(void) {
  sent_ms = msg_clock_mono_ms();
}

/* Call this as soon as the reply has arrived. */
static bool read_sample(const bson_t *hello, msg_mongo_clock_sample *out) {
  bson_iter_t it;
  if (!bson_iter_init_find(&it, hello, "localTime") || !BSON_ITER_HOLDS_DATE_TIME(&it))
    return false;
  int64_t half_ms = (msg_clock_mono_ms() - sent_ms + 1) / 2;
  out->epoch_ms = bson_iter_date_time(&it) - sent_ms - half_ms;
  out->offset_ms = out->epoch_ms - local_epoch_ms();
  out->within_ms = half_ms + 2; /* Each clock is rounded to whole milliseconds. */
  return true;
}

bool msg_mongo_hello(mongoc_client_t *client, bson_t *reply, bson_error_t *error) {
  bson_t *hello = BCON_NEW("hello", BCON_INT32(1));
  bool ok = mongoc_client_command_simple(client, "admin", hello, NULL, reply, error);
  bson_destroy(hello);
  return ok;
}

bool msg_mongo_clock_measure(mongoc_client_t *client, msg_mongo_clock_sample *out) {
  bson_t reply;
  bool ok = msg_mongo_hello(client, &reply, NULL) && read_sample(&reply, out);
  bson_destroy(&reply);
  return ok;
}

void msg_mongo_clock_update(msg_mongo_store *store, mongoc_client_t *client, const bson_t *hello) {
  msg_mongo_clock *clock = &store->cluster->clock;
  msg_mongo_clock_sample best, next;
  if (!read_sample(hello, &best))
    return;
  int64_t offset_ms = msg_mongo_clock_offset_ms(store);
  const int64_t error_ms = llabs(best.offset_ms - offset_ms);
  /* One quick reply is enough to confirm that the clocks agree. */
  if (clock->epoch_ms ? error_ms > best.within_ms + TOLERANCE_MS
                      : error_ms > best.within_ms || best.within_ms > TOLERANCE_MS) {
    for (int i = 1; i < SAMPLES && msg_mongo_clock_measure(client, &next); i++)
      if (next.within_ms < best.within_ms)
        best = next;
    offset_ms = llabs(best.offset_ms) > best.within_ms ? best.offset_ms : 0;
  }
  clock->offset_ms = offset_ms;
  clock->epoch_ms = best.epoch_ms - best.offset_ms + offset_ms;
  clock->due_ms = msg_clock_mono_ms() + INTERVAL_MS;
}
