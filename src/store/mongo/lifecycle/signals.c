#include "store/mongo/lifecycle/signals.h"

#include "store/mongo/catalog/place.h"
#include "store/mongo/format/change.h"
#include "store/mongo/lifecycle/steps.h"

#define WHAT "msg_signal"

typedef struct delivery {
  msg_step signal;
  bool has_job;
} delivery;

/* A job with another timestamp only reuses the id. One that was sent together with its signal got
 * its timestamp when it was stored. */
static int note_job(void *arg, const bson_t *doc, msg_err *err) {
  delivery *d = arg;
  (void)err;
  int64_t sent_ms = msg_mongo_get_int(doc, "sq.sent", msg_mongo_get_int(doc, "timestamp", 0));
  if (d->signal.sent_ms == 0)
    d->signal.sent_ms = sent_ms;
  d->has_job = d->signal.sent_ms == sent_ms;
  return MSG_OK;
}

static int deliver_in(msg_mongo_txn *t, const char *collection, delivery *d, msg_err *err) {
  bson_t filter = BSON_INITIALIZER, *change = msg_mongo_change_signal(d->signal.name);
  bson_t *opts =
      BCON_NEW("projection", "{", "timestamp", BCON_INT32(1), "sq.sent", BCON_INT32(1), "}");
  msg_mongo_append_oid(&filter, "_id", &d->signal.id);
  int rc = msg_mongo_txn_each(t, collection, WHAT, &filter, opts, note_job, d, err);
  if (rc == MSG_OK && d->has_job)
    rc = msg_mongo_txn_update(t, collection, WHAT, &filter, change, NULL, err);
  if (rc == MSG_OK && d->has_job)
    rc = msg_mongo_steps_add(t, &(msg_unit){.steps = &d->signal, .step_count = 1}, err);
  bson_destroy(opts);
  bson_destroy(change);
  bson_destroy(&filter);
  return rc;
}

int msg_mongo_signal_add(msg_mongo_txn *t, const msg_signal *signal, bool *has_job, msg_err *err) {
  delivery d = {.signal = signal->step};
  msg_mongo_places places = {0};
  int rc = msg_mongo_places_ever(t->s, signal->job, &places, err);
  for (size_t i = 0; rc == MSG_OK && !d.has_job && i < places.n; i++)
    rc = deliver_in(t, places.at[i]->at.messages, &d, err);
  msg_mongo_places_clear(&places);
  *has_job = d.has_job;
  return rc;
}
