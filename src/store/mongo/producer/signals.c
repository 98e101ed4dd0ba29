#include "store/mongo/producer/signals.h"

#include "base/mem.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/steps.h"
#include "store/mongo/producer/put_keys.h"

#define WHAT "msg_signal"

enum { BATCH = MSG_MONGO_BATCH_KEYS };

/* A signal and the search for its job. */
typedef struct target {
  msg_signal signal;
  enum { SOUGHT, FOUND, DROPPED } state;
  int64_t before_ms;      /* The job must have been sent before this, by the server's clock. */
  msg_mongo_place *place; /* The job was found here. */
  const msg_put *own;     /* This is the job's send, if the unit has it. */
  msg_put send;           /* This tells whether the job's send has repeated another. */
} target;

typedef struct delivery {
  msg_mongo_session *s;
  msg_mongo_use *u;
  target *at;
  size_t n;
  msg_mongo_place *searched; /* The running query reads this collection. */
  msg_mongo_places found;    /* These collections have some of the jobs. */
} delivery;

/* --- finding the jobs ------------------------------------------------------------------------ */

/* A job with another timestamp only reuses the id. One that was sent together with its signal got
 * its timestamp when it was stored. */
static int note_job(void *arg, const bson_t *doc, msg_err *err) {
  delivery *d = arg;
  msg_oid id;
  if (!msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  int64_t sent_ms = msg_mongo_get_int(doc, "sq.sent", msg_mongo_get_int(doc, "timestamp", 0));
  for (target *to = d->at; to < d->at + d->n; to++) {
    msg_step *step = &to->signal.step;
    if (to->state != SOUGHT || msg_oid_cmp(&step->id, &id) != 0 ||
        (step->sent_ms != 0 && step->sent_ms != sent_ms) || sent_ms >= to->before_ms)
      continue;
    step->sent_ms = sent_ms;
    to->state = FOUND;
    to->place = d->searched;
  }
  return msg_mongo_places_add(&d->found, d->searched, err);
}

/* Returns a filter for the jobs that are still sought, or NULL if there are none. */
static bson_t *new_sought_filter(const delivery *d) {
  msg_oid ids[BATCH];
  size_t n = 0;
  for (size_t i = 0; i < d->n; i++)
    if (d->at[i].state == SOUGHT)
      ids[n++] = d->at[i].signal.step.id;
  return n > 0 ? MSG_BSON({"_id": {"$in": ObjectIds(ids, n)}}) : NULL;
}

static int find_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  delivery *d = arg;
  msg_auto_bson *filter = new_sought_filter(d);
  if (!filter)
    return MSG_OK;
  msg_auto_bson *opts = MSG_BSON({"projection": {"timestamp": 1, "sq.sent": 1}});
  d->searched = at->place;
  return msg_mongo_each(u, at->names.messages, WHAT, filter, opts, note_job, d, err);
}

static int find_jobs(delivery *d, msg_err *err) {
  msg_mongo_places places = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < d->n; i++)
    if (d->at[i].state == SOUGHT)
      rc = msg_mongo_places_ever(d->s, d->at[i].signal.job, &places, err);
  if (rc == MSG_OK)
    rc = msg_mongo_places_each(d->s, d->u, &places, find_at, d, err);
  msg_mongo_places_clear(&places);
  return rc;
}

/* --- the signals of duplicate sends ---------------------------------------------------------- */

static const msg_put *find_put(const msg_unit *unit, const msg_oid *id) {
  for (size_t i = 0; i < unit->put_count; i++)
    if (msg_oid_cmp(&unit->puts[i].message->id, id) == 0)
      return &unit->puts[i];
  return NULL;
}

/* Sets `own` and `send` of the missing jobs that were sent with a key and with their signal. */
static int find_sends(delivery *d, const msg_unit *unit, msg_err *err) {
  msg_put *earlier[BATCH];
  size_t n = 0;
  for (target *to = d->at; to < d->at + d->n; to++) {
    const msg_signal *signal = &to->signal;
    if (to->state != SOUGHT || signal->step.sent_ms != 0 || !signal->job->key)
      continue;
    to->own = find_put(unit, &signal->step.id);
    to->send = to->own ? *to->own : (msg_put){.message = signal->job};
    /* If an earlier unit had the send, a job that is newer than the commit may be its successor. */
    if (!to->own && signal->committed_ms > 0) {
      to->before_ms = signal->committed_ms + msg_mongo_clock_offset_ms(d->s->store);
      earlier[n++] = &to->send;
    }
  }
  return msg_mongo_keys_find(d->s, d->u, earlier, n, err);
}

/* Another sender may have stored the key of a job that was sent together with its signal. That
 * send was then dropped as a duplicate, so the signal goes to the job that it repeats. It does so
 * even beyond that job's limit, because the sender has committed and can no longer be told. */
static int redirect(delivery *d, const msg_unit *unit, msg_err *err) {
  int rc = find_sends(d, unit, err);
  if (rc != MSG_OK)
    return rc;
  for (target *to = d->at; to < d->at + d->n; to++) {
    if (to->state != SOUGHT)
      continue;
    const msg_put *other = find_put(unit, &to->send.id);
    /* A later send may have replaced or followed the signal's job. */
    if (!to->send.existed || (other && (!to->own || other > to->own)))
      to->state = DROPPED;
    to->signal.step.id = to->send.id;
    to->signal.job = other ? other->message : to->signal.job;
  }
  rc = find_jobs(d, err);
  if (rc != MSG_OK || !d->s->queue->layout->topics)
    return rc;
  /* The repeated job may have other recipients, in whose collections the layout multi keeps it. */
  msg_auto_bson *filter = new_sought_filter(d);
  return filter ? msg_mongo_wherever(d->s, d->u, filter, find_at, d, err) : MSG_OK;
}

/* --- writing --------------------------------------------------------------------------------- */

static int wake_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  const delivery *d = arg;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, at->names.messages, WHAT);
  for (const target *to = d->at; to < d->at + d->n; to++) {
    if (to->place != at->place)
      continue;
    msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&to->signal.step.id)});
    msg_auto_bson *change = msg_mongo_change_signal(to->signal.step.name);
    msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_WRITE_MANY);
  }
  return msg_mongo_bulk_finish(&bulk, err);
}

/* The values keep their order, because the first signal of a name wins. */
static int store_values(const delivery *d, msg_err *err) {
  msg_unit values = {.steps = msg_alloc(d->n * sizeof *values.steps)};
  if (!values.steps)
    return msg_err_nomem(err);
  for (size_t i = 0; i < d->n; i++)
    if (d->at[i].state == FOUND)
      values.steps[values.step_count++] = d->at[i].signal.step;
  int rc = msg_mongo_steps_add(d->s, d->u, &values, err);
  msg_free(values.steps);
  return rc;
}

int msg_mongo_signals_add(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                          msg_err *err) {
  int rc = MSG_OK;
  for (size_t first = 0; rc == MSG_OK && first < unit->signal_count; first += BATCH) {
    size_t n = unit->signal_count - first < BATCH ? unit->signal_count - first : BATCH;
    delivery d = {.s = s, .u = u, .at = msg_alloc(n * sizeof *d.at), .n = n};
    if (!d.at)
      return msg_err_nomem(err);
    for (size_t i = 0; i < n; i++)
      d.at[i] = (target){.signal = unit->signals[first + i], .before_ms = MSG_NEVER};
    if ((rc = find_jobs(&d, err)) == MSG_OK && (rc = redirect(&d, unit, err)) == MSG_OK &&
        (rc = msg_mongo_places_each(s, u, &d.found, wake_at, &d, err)) == MSG_OK)
      rc = store_values(&d, err);
    msg_mongo_places_clear(&d.found);
    msg_free(d.at);
  }
  return rc;
}
