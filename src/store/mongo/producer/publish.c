#include "store/mongo/producer/publish.h"

#include <string.h>

#include "store/mongo/client/events.h"
#include "store/mongo/lifecycle/compensation.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/producer/copy_events.h"
#include "store/mongo/producer/producer.h"
#include "store/mongo/producer/put.h"
#include "store/mongo/producer/subscriptions.h"

static bool changes_subscriptions(const msg_unit *unit) {
  for (size_t i = 0; i < unit->change_count; i++)
    if (strcmp(unit->changes[i].kind, MSG_SUBSCRIPTION_KIND) == 0)
      return true;
  return false;
}

/* A unit without events reads nothing. */
static int subscriptions_for(msg_mongo_session *s, const msg_unit *unit, msg_subscriptions **out,
                             msg_err *err) {
  for (size_t i = 0; i < unit->put_count; i++)
    if (msg_message_is_event(unit->puts[i].message))
      return changes_subscriptions(unit) ? msg_subscriptions_load(&s->base, unit, out, err)
                                         : msg_mongo_subscriptions_acquire(s, out, err);
  return MSG_OK;
}

/* Returns MSG_TOOBIG, without a text, if the jobs do not fit into the unit's transaction. */
static int make_jobs(const msg_subscriptions *set, msg_unit *unit, msg_fanout *jobs, msg_err *err) {
  size_t bytes = 0;
  for (size_t i = 0; set && i < unit->put_count; i++) {
    const size_t before = jobs->n;
    int rc = msg_fanout_add(jobs, set, NULL, &unit->puts[i], err);
    if (rc != MSG_OK)
      return rc;
    if (jobs->n > before)
      bytes += (1 + jobs->n - before) * msg_mongo_insert_bytes(unit->puts[i].message);
    if (bytes > MSG_MONGO_FANOUT_BYTES)
      return MSG_TOOBIG;
  }
  return MSG_OK;
}

int msg_mongo_publish(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                      msg_mongo_unit_fn write_unit, msg_err *err) {
  msg_subscriptions *set = NULL;
  msg_fanout jobs = {0};
  int rc = subscriptions_for(s, unit, &set, err);
  if (rc != MSG_OK)
    return rc;
  rc = make_jobs(set, unit, &jobs, err);
  if (rc == MSG_OK)
    rc = write_unit(s, actor, unit, &jobs, err);
  if (rc == MSG_OK)
    msg_mongo_note_jobs(s, &jobs);
  const int refusal = jobs.n > 0 && msg_mongo_is_refusal(rc) ? rc : MSG_OK;
  msg_fanout_clear(&jobs);
  msg_subscriptions_release(set);

  if (refusal != MSG_OK)
    rc = write_unit(s, actor, unit, &jobs, err);
  if (changes_subscriptions(unit))
    msg_records_generation++;
  /* The events could expire before any worker claims, so their publisher copies them now. */
  if (rc == MSG_OK && refusal != MSG_OK && refusal != MSG_AUTH)
    msg_mongo_copy_events_now(s);
  return rc;
}

int msg_mongo_put(msg_session *base, const msg_actor *actor, msg_put *items, size_t n,
                  msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_unit unit = {.puts = items, .put_count = n};
  int rc = msg_mongo_compensate_before(s, &unit, err);
  if (rc != MSG_OK || (rc = msg_mongo_publish(s, actor, &unit, msg_mongo_put_unit, err)) != MSG_OK)
    return rc;
  msg_mongo_compensations_forget(s, &unit);
  msg_mongo_note_puts_due(s, items, n);
  msg_mongo_note_sent(s, items, n);
  return MSG_OK;
}
