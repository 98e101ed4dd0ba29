#include "store/mongo/lifecycle/signals.h"

#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/format/change.h"
#include "store/mongo/lifecycle/steps.h"

#define WHAT "msg_signal"

typedef struct delivery {
  msg_mongo_txn *t;
  msg_step signal;
  int64_t before_ms;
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
  d->has_job = d->signal.sent_ms == sent_ms && sent_ms < d->before_ms;
  return MSG_OK;
}

static int deliver_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  delivery *d = arg;
  msg_mongo_txn *t = d->t;
  const char *collection = at->names.messages;
  (void)u;
  if (d->has_job)
    return MSG_OK;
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

static int deliver(delivery *d, const msg_message *job, msg_err *err) {
  msg_mongo_places places = {0};
  int rc = msg_mongo_places_ever(d->t->s, job, &places, err);
  if (rc == MSG_OK)
    rc = msg_mongo_places_each(d->t->s, d->t->u, &places, deliver_at, d, err);
  msg_mongo_places_clear(&places);
  return rc;
}

int msg_mongo_signal_add(msg_mongo_txn *t, const msg_signal *signal, bool *has_job, msg_err *err) {
  delivery d = {.t = t, .signal = signal->step, .before_ms = MSG_NEVER};
  int rc = deliver(&d, signal->job, err);
  *has_job = d.has_job;
  return rc;
}

int msg_mongo_signal_redirect(msg_mongo_txn *t, const msg_signal *signal, int64_t before_ms,
                              msg_err *err) {
  delivery d = {.t = t, .signal = signal->step, .before_ms = before_ms};
  int rc = deliver(&d, signal->job, err);
  if (rc != MSG_OK || d.has_job || !t->s->queue->layout->topics)
    return rc; /* Only the layout multi keeps jobs in their recipients' collections. */
  bson_t filter = BSON_INITIALIZER;
  msg_mongo_append_oid(&filter, "_id", &signal->step.id);
  rc = msg_mongo_wherever(t->s, t->u, &filter, deliver_at, &d, err);
  bson_destroy(&filter);
  return rc;
}
