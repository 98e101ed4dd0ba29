#include "store/subscriptions.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "store/store.h"

typedef struct msg_subscription_row row;

void msg_subscriptions_release(msg_subscriptions *set) {
  if (!set || --set->refs > 0)
    return;
  for (size_t i = 0; i < set->n; i++)
    msg_pattern_free(set->rows[i].pattern);
  msg_texts_clear(&set->names);
  msg_free(set->rows);
  msg_free(set);
}

static int add_record(void *arg, const msg_named_record *record, msg_err *err) {
  msg_subscriptions *set = arg;
  msg_subscription stored;
  msg_subscription_decode(record->name, record->body, &stored);
  row added = {.ttl_ms = stored.ttl_ms, .since_ms = stored.since_ms};
  if (msg_grow(&set->rows, &set->cap, set->n + 1, sizeof added) != MSG_OK)
    return msg_err_nomem(err);
  int rc = msg_pattern_new(stored.pattern, &added.pattern, NULL);
  if (rc != MSG_OK) /* A pattern that only another version accepts matches nothing. */
    return rc == MSG_NOMEM ? msg_err_nomem(err) : MSG_OK;
  added.name = msg_texts_keep(&set->names, stored.name);
  set->rows[set->n++] = added;
  return added.name ? MSG_OK : msg_err_nomem(err);
}

static int compare_names(const void *a, const void *b) {
  return strcmp(((const row *)a)->name, ((const row *)b)->name);
}

static int check_unreadable(const msg_unit *unit, msg_err *err) {
  const msg_message *event = unit ? msg_unit_first_grouped_event(unit) : NULL;
  if (!event)
    return MSG_OK;
  return msg_err_set(err, MSG_AUTH,
                     "send: the event on topic '%s' has a group, so it is stored only with its "
                     "jobs, but its sender may not read the subscriptions: allow it to read "
                     "msg_subscriptions, or leave group out",
                     msg_show(event->topic).s);
}

/* A removal in the unit is ignored, because the unit may also have events from before it. */
static int load(msg_session *session, const msg_record_range *range, const msg_unit *unit,
                msg_subscriptions **out, msg_err *err) {
  msg_subscriptions *set = msg_zalloc(sizeof *set);
  *out = NULL;
  if (!set)
    return msg_err_nomem(err);
  set->refs = 1;
  int rc = session->ops->records.list(session, range, add_record, set, err);
  for (size_t i = 0; rc == MSG_OK && unit && i < unit->change_count; i++) {
    const msg_change *c = &unit->changes[i];
    if (c->body && strcmp(c->kind, MSG_SUBSCRIPTION_KIND) == 0)
      rc = add_record(set, &(msg_named_record){.name = c->name, .body = c->body}, err);
  }
  if (rc != MSG_OK || set->n == 0) {
    msg_subscriptions_release(set);
    /* On a server, the subscribers make the jobs that a sender could not. Nobody does in a file. */
    return rc == MSG_AUTH && !msg_session_is_local(session) ? check_unreadable(unit, err) : rc;
  }
  qsort(set->rows, set->n, sizeof *set->rows, compare_names);
  *out = set;
  return MSG_OK;
}

int msg_subscriptions_load(msg_session *session, const msg_unit *unit, msg_subscriptions **out,
                           msg_err *err) {
  return load(session, &(msg_record_range){.kind = MSG_SUBSCRIPTION_KIND}, unit, out, err);
}

int msg_subscriptions_digest(msg_session *session, uint64_t *digest, msg_subscriptions **out,
                             msg_err *err) {
  const msg_record_range all = {.kind = MSG_SUBSCRIPTION_KIND, .digest = digest};
  return out ? load(session, &all, NULL, out, err)
             : session->ops->records.list(session, &all, NULL, NULL, err);
}

static bool row_matches(const row *r, const char *only, const char *topic) {
  return (!only || r->name == only) && msg_pattern_match(r->pattern, topic);
}

bool msg_subscriptions_match(const msg_subscriptions *set, const char *only, const char *topic) {
  for (size_t i = 0; set && i < set->n; i++)
    if (row_matches(&set->rows[i], only, topic))
      return msg_topic_has_events(topic);
  return false;
}

const msg_message *msg_subscriptions_unmatched(const msg_subscriptions *set, const msg_unit *unit) {
  for (size_t i = 0; i < unit->put_count; i++) {
    const msg_message *m = unit->puts[i].message;
    if (msg_message_is_grouped_event(m) && !msg_subscriptions_match(set, NULL, m->topic))
      return m;
  }
  return NULL;
}

/* --- the jobs -------------------------------------------------------------------------------- */

/* The first job of an event owns the key, which the others share. */
static int add_job(msg_fanout *f, msg_put *event, char *name, int64_t ttl_ms, msg_err *err) {
  const size_t old_cap = f->cap;
  if (msg_grow(&f->jobs, &f->cap, f->n + 1, sizeof *f->jobs) != MSG_OK)
    return msg_err_nomem(err);
  for (size_t i = 0; f->cap != old_cap && i < f->n; i++)
    f->jobs[i].put.message = &f->jobs[i].message;
  char *key =
      event->has_jobs ? f->jobs[f->n - 1].message.key : msg_subscription_job_key(event->message);
  if (!key)
    return msg_err_nomem(err);
  struct msg_fanout_job *job = &f->jobs[f->n++];
  job->message = msg_subscription_job(event->message, key, name, ttl_ms);
  job->put = (msg_put){.message = &job->message, .id = job->message.id};
  job->event = event;
  event->has_jobs = true;
  return MSG_OK;
}

int msg_fanout_add(msg_fanout *fanout, const msg_subscriptions *set, const char *only,
                   msg_put *item, msg_err *err) {
  const msg_message *event = item->message;
  if (!set || item->repeated || !msg_message_is_event(event))
    return MSG_OK;
  /* A stored event that has expired still reaches the subscriptions that existed in its life. */
  const int64_t ended_ms = event->state == MSG_STATE_EXPIRED ? event->delete_at_ms : MSG_NEVER;
  int rc = MSG_OK;
  for (const row *r = set->rows, *end = r + set->n; rc == MSG_OK && r < end;) {
    char *name = r->name;
    int64_t ttl_ms = 0; /* The longest lifetime among the name's matching rows applies. */
    for (; r < end && r->name == name; r++)
      if (r->ttl_ms > ttl_ms && r->since_ms < ended_ms && row_matches(r, only, event->topic))
        ttl_ms = r->ttl_ms;
    if (ttl_ms > 0)
      rc = add_job(fanout, item, name, ttl_ms, err);
  }
  return rc;
}

void msg_fanout_clear(msg_fanout *fanout) {
  for (size_t i = 0; i < fanout->n; i++) {
    if (fanout->jobs[i].event->has_jobs)
      msg_free(fanout->jobs[i].message.key);
    fanout->jobs[i].event->has_jobs = false;
  }
  msg_free(fanout->jobs);
  *fanout = (msg_fanout){0};
}
