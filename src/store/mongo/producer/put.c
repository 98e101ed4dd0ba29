/* put.c - adding messages: one alone goes with those of other threads (put_combine.c), more go by
 * one transaction. */
#include "store/mongo/producer/put.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/write.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/sets.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/producer/put_combine.h"
#include "store/mongo/producer/put_keys.h"
#include "store/mongo/producer/unique_ids.h"

#define BATCH_BYTES (12 * 1024 * 1024)
#define BATCH_ROWS  1000

/* ---- one document ---- */

/* Does it stand in its group's order? A dead letter does not. */
static bool in_order(const msg_message *m) {
  return m->group && m->exclusive && m->state != MSG_STATE_DEAD;
}

msg_message msg_mongo_stamped(const msg_message *m, int64_t now_ms) {
  msg_message copy = *m;
  if (m->copied)
    return copy;
  /* The time to live starts now, unless the message is not due yet. */
  int64_t birth_ms = m->deliver_at_ms > m->timestamp_ms ? m->deliver_at_ms : m->timestamp_ms;
  if (m->deliver_at_ms == m->timestamp_ms ||
      (m->timing_out && m->deliver_at_ms == birth_ms && birth_ms < now_ms))
    copy.deliver_at_ms = now_ms;
  if (birth_ms < now_ms && m->delete_at_given) /* A Java node computes the end from the ttl. */
    copy.ttl_ms = BSON_MAX(m->delete_at_ms - now_ms, 1);
  else if (birth_ms < now_ms)
    copy.delete_at_ms = msg_clock_add(m->delete_at_ms, now_ms - birth_ms);
  copy.timestamp_ms = now_ms;
  return copy;
}

/* A group is ordered by sq.sent and then sq.turn. Whatever its clock says, a sender chooses an
 * sq.sent at the group's end. Copies keep their times, and equal ones go by their ids. */
static void join_group(msg_mongo_session *s, const msg_message *m, struct msg_mongo_group *group,
                       msg_mongo_standing *standing) {
  int64_t sent_ms = m->timestamp_ms + standing->shift_ms;
  standing->head = !group->head;
  standing->blocked = group->head;
  group->head = true;
  if (sent_ms >= group->not_before_ms)
    group->not_before_ms = sent_ms;
  else if (!m->copied)
    standing->sent_ms = group->not_before_ms;
  if (!m->copied)
    standing->turn = atomic_fetch_add(&s->store->turns, 1) + 1;
}

/* `now_ms`: server's time by which it was routed. `group` is NULL unless the job stands in one. */
static int build(msg_mongo_session *s, const msg_put *item, int64_t now_ms,
                 struct msg_mongo_group *group, bson_t *doc, msg_err *err) {
  const msg_message *m = item->message;
  bool later = msg_mongo_is_later(s, m, now_ms);
  msg_mongo_standing standing = {.has_jobs = item->has_jobs,
                                 .now_ms = later ? now_ms : INT64_MAX,
                                 .shift_ms = msg_mongo_clock_offset_ms(s->store)};
  msg_message sent = item->stamp_ms ? msg_mongo_stamped(m, item->stamp_ms) : *m;
  sent.id = item->id;
  if (group)
    join_group(s, &sent, group, &standing);
  return msg_mongo_document(&sent, &standing, doc, err);
}

/* ---- one alone ---- */

static int put_one(msg_mongo_session *s, const msg_mongo_routes *r, msg_err *err) {
  bson_t doc = BSON_INITIALIZER;
  msg_mongo_session at = msg_mongo_session_at(s, r->at[0].place);
  const msg_message *m = r->at[0].items[0]->message;
  int rc = build(&at, r->at[0].items[0], r->now_ms, NULL, &doc, err);
  if (rc == MSG_OK)
    rc = msg_mongo_combine(&at, m, &doc, err);
  bson_destroy(&doc);
  return rc;
}

/* ---- many ---- */

/* One run of the work, at one place. */
struct putting {
  msg_mongo_session *s;
  msg_mongo_use *u;
  msg_mongo_putting *p;
  const msg_mongo_route *route;
  msg_mongo_groups groups; /* head: it has one */
  bool lone_head;          /* the batch is one head, outside a transaction */
  size_t next;             /* This item of the route begins the next batch. */
};

/* Within a millisecond, the server orders messages by their ids, and a node by their seq. Neither
 * follows the order of sending if different processes have made the ids. */
static bool would_overtake(const msg_put *item, const msg_put *earlier) {
  const msg_message *m = item->message, *before = earlier->message;
  return item->stamp_ms == earlier->stamp_ms && !m->id_given && !before->id_given &&
         (msg_oid_cmp(&m->id, &before->id) < 0 || msg_oid_seq(&m->id) < msg_oid_seq(&before->id));
}

/* Gives the items up to `last` their times, in order. A broadcast that would overtake the one
 * before it waits for the next millisecond, because a time in the future would be a delay. */
static void stamp_up_to(msg_mongo_putting *p, const msg_put *last) {
  while (p->stamp && last->stamp_ms == 0) {
    msg_put *item = &p->items[p->stamped++];
    item->stamp_ms = msg_clock_now_ms();
    if (!msg_message_is_broadcast(item->message))
      continue;
    if (p->last_broadcast && would_overtake(item, p->last_broadcast)) {
      msg_clock_sleep_ms(1);
      item->stamp_ms = msg_clock_now_ms();
    }
    p->last_broadcast = item;
  }
}

/* Finds where the batch's groups end, and which have a head or are about to get one. */
static int read_groups(struct putting *w, msg_err *err) {
  int64_t from_ms = msg_mongo_now_ms(w->s->store);
  int64_t offset_ms = msg_mongo_clock_offset_ms(w->s->store);
  for (size_t i = 0; i < w->route->n; i++) {
    const msg_message *m = w->route->items[i]->message;
    if (!m->group || !m->exclusive || w->route->items[i]->existed)
      continue;
    if (!msg_mongo_groups_add(&w->groups, m->topic, m->group))
      return msg_err_nomem(err);
    stamp_up_to(w->p, w->route->items[i]);
    int64_t sent_ms = w->p->stamp ? w->route->items[i]->stamp_ms : m->timestamp_ms;
    if (!m->copied && sent_ms + offset_ms < from_ms)
      from_ms = sent_ms + offset_ms;
  }
  if (w->groups.n == 0)
    return MSG_OK;
  msg_mongo_note_grouped(w->s);
  int rc = msg_mongo_groups_find_ends(w->s, w->u, &w->groups, from_ms, err);
  return rc == MSG_OK ? msg_mongo_groups_occupied(w->s, w->u, &w->groups, err) : rc;
}

/* Returns the entry that read_groups has made, or NULL if the message stands in no group. */
static struct msg_mongo_group *group_of(struct putting *w, const msg_message *m) {
  return in_order(m) ? msg_mongo_groups_add(&w->groups, m->topic, m->group) : NULL;
}

/* Without a transaction, all senders that find a key pending insert under its id, and one wins. */
static int id_is_taken(const struct putting *w, const msg_put *item, msg_err *err) {
  const msg_message *m = item->message;
  const bool is_same_send = item->repeated || item->resumes || (m->key && !m->id_given);
  return is_same_send && !w->u->attempt.session ? MSG_OK
                                                : msg_mongo_refuse_id(w->s, w->u, item, err);
}

/* The documents of one insert, and their items. */
struct batch {
  bson_t *docs[BATCH_ROWS];
  const msg_put *items[BATCH_ROWS];
  size_t n;
};

/* Goes through the errors of an insert whose first error was a duplicate key. */
static int check_duplicates(const struct putting *w, const struct batch *b, const bson_t *reply,
                            msg_err *err) {
  bson_iter_t errors;
  bson_error_t error;
  int64_t index;
  int rc = msg_mongo_write_errors(reply, &errors) ? MSG_OK : MSG_EXISTS;
  while (rc == MSG_OK && msg_mongo_next_write_error(&errors, &index, &error)) {
    const enum msg_mongo_duplicate duplicate = msg_mongo_duplicate_of(&errors);
    if (duplicate == MSG_MONGO_DUPLICATE_ID && index >= 0 && index < (int64_t)b->n) {
      rc = id_is_taken(w, b->items[index], err);
    } else {
      rc = msg_mongo_fail(w->s->store, "send", &error, reply, err);
      /* Another sender may have become a group's head first. */
      w->u->attempt.again = w->groups.n > 0 && duplicate != MSG_MONGO_DUPLICATE_OTHER;
    }
  }
  return rc;
}

static int insert_batch(const struct putting *w, const struct batch *b, msg_err *err) {
  bson_t reply;
  int rc = msg_mongo_insert(w->u, w->s->names.messages, "send", (const bson_t *const *)b->docs,
                            b->n, &reply, err);
  if (rc == MSG_EXISTS)
    rc = check_duplicates(w, b, &reply, err);
  bson_destroy(&reply);
  return rc;
}

/* Fills the batch from the item w->next on. Without a transaction a head goes alone, so that
 * nothing is half done when it is refused. */
static int next_batch(struct putting *w, struct batch *b, msg_err *err) {
  size_t bytes = 0;
  int rc = MSG_OK;
  b->n = 0;
  w->lone_head = false;
  for (; rc == MSG_OK && !w->lone_head && w->next < w->route->n && b->n < BATCH_ROWS &&
         bytes < BATCH_BYTES;
       w->next++) {
    const msg_put *item = w->route->items[w->next];
    if (item->existed)
      continue;
    struct msg_mongo_group *g = group_of(w, item->message);
    bool alone = g && !g->head && !w->u->attempt.session;
    if (alone && b->n)
      break;
    w->lone_head = alone;
    b->items[b->n] = item;
    b->docs[b->n] = bson_new();
    stamp_up_to(w->p, item);
    rc = build(w->s, item, w->p->routes->now_ms, g, b->docs[b->n], err);
    bytes += b->docs[b->n++]->len;
  }
  return rc;
}

static int insert_all(struct putting *w, msg_err *err) {
  struct batch *b = msg_alloc(sizeof *b);
  int rc = b ? MSG_OK : msg_err_nomem(err);
  while (rc == MSG_OK && w->next < w->route->n) {
    rc = next_batch(w, b, err);
    if (rc == MSG_OK && b->n)
      rc = insert_batch(w, b, err);
    if (rc == MSG_EXISTS && w->lone_head && w->u->attempt.again) { /* once more, as a follower */
      w->u->attempt.again = false;
      rc = MSG_OK;
      w->next--;
    }
    for (size_t k = 0; k < b->n; k++)
      bson_destroy(b->docs[k]);
  }
  msg_free(b);
  return rc;
}

static int put_at(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_putting *p,
                  const msg_mongo_route *route, msg_err *err) {
  msg_mongo_session at = msg_mongo_session_at(s, route->place);
  struct putting w = {.s = &at, .u = u, .p = p, .route = route};
  int rc = msg_mongo_reserve_ids(&at, u, route, err);
  if (rc == MSG_OK)
    rc = read_groups(&w, err);
  if (rc == MSG_OK)
    rc = insert_all(&w, err);
  msg_mongo_groups_clear(&w.groups);
  return rc;
}

static int read_unknown_history(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_putting *p,
                                msg_err *err) {
  size_t i = 0;
  while (i < p->n && p->items[i].keep_ms != MSG_KEEP_UNKNOWN)
    i++;
  msg_policies *policies = NULL;
  const int rc = i < p->n ? msg_mongo_policies_load(s, u, &policies, err) : MSG_OK;
  for (; rc == MSG_OK && i < p->n; i++)
    if (p->items[i].keep_ms == MSG_KEEP_UNKNOWN)
      p->items[i].keep_ms = msg_policies_keep_ms(policies, p->items[i].message->topic);
  msg_policies_release(policies);
  return rc;
}

int msg_mongo_put_work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  msg_mongo_putting *p = arg;
  for (size_t i = 0; i < p->n; i++) {
    p->items[i].existed = p->items[i].resumes = false;
    p->items[i].id = p->items[i].message->id;
    p->items[i].stamp_ms = 0;
  }
  msg_mongo_replaced replaced = {0};
  int rc = read_unknown_history(s, u, p, err);
  if (rc == MSG_OK)
    rc = msg_mongo_set_places_add(s, u, p->items, p->n, err);
  if (rc == MSG_OK)
    rc = msg_mongo_keys_enter(s, u, p->items, p->n, &replaced, err);
  for (size_t i = 0; p->jobs && i < p->jobs->n; i++) {
    struct msg_fanout_job *job = &p->jobs->jobs[i];
    stamp_up_to(p, job->event);
    job->put.stamp_ms = job->event->stamp_ms;
    job->put.existed = job->event->existed;
  }
  for (size_t i = 0; rc == MSG_OK && i < p->routes->n; i++)
    rc = put_at(s, u, p, &p->routes->at[i], err);
  if (rc != MSG_OK || (rc = msg_mongo_keys_confirm(s, u, p->items, p->n, err)) != MSG_OK)
    goto done;
  rc = msg_mongo_replaced_delete(s, u, &replaced, err);
  for (size_t i = 0; i < p->n; i++) {
    msg_put *item = &p->items[i];
    if (item->repeated || msg_oid_cmp(&item->id, &item->message->id) != 0)
      item->existed = true;
  }
done:
  msg_mongo_replaced_clear(&replaced);
  return rc;
}

/* ---- the verb ---- */

static int by_id(const void *a, const void *b) {
  return msg_oid_cmp(&(*(const msg_put *const *)a)->message->id,
                     &(*(const msg_put *const *)b)->message->id);
}

/* The same id twice in one batch: known without the server. */
static int check_ids(msg_put *items, size_t n, msg_err *err) {
  const msg_put **sorted = msg_alloc(n * sizeof *sorted);
  int rc = MSG_OK;
  if (!sorted)
    return msg_err_nomem(err);
  for (size_t i = 0; i < n; i++)
    sorted[i] = &items[i];
  qsort(sorted, n, sizeof *sorted, by_id);
  for (size_t i = 1; rc == MSG_OK && i < n; i++)
    if (by_id(&sorted[i - 1], &sorted[i]) == 0)
      rc = msg_mongo_taken(&sorted[i]->message->id, err);
  msg_free(sorted);
  return rc;
}

bool msg_mongo_is_plain(const msg_message *m) {
  return !m->key && !m->group && !m->copied && !msg_message_uses_sets(m);
}

static int follow_up_at(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_route *route) {
  msg_mongo_session at = msg_mongo_session_at(s, route->place);
  msg_mongo_affected affected = {0};
  for (size_t i = 0; i < route->n; i++) {
    const msg_message *m = route->items[i]->message;
    if (m->group && m->exclusive && !route->items[i]->existed)
      (void)msg_mongo_groups_add(&affected.groups, m->topic, m->group);
  }
  return msg_mongo_follow_up(&at, u, &affected, NULL);
}

void msg_mongo_put_follow_up(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_routes *r,
                             const msg_put *items, size_t n) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < r->n; i++)
    rc = follow_up_at(s, u, &r->at[i]);
  msg_mongo_sets_after_put(s, u, items, n);
}

void msg_mongo_note_jobs(msg_mongo_session *s, const msg_fanout *jobs) {
  for (size_t i = 0; i < jobs->n; i++) {
    msg_mongo_note_puts_due(s, &jobs->jobs[i].put, 1);
    msg_mongo_note_sent(s, &jobs->jobs[i].put, 1);
  }
}

static int put_many(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_putting *p, msg_err *err) {
  int rc = check_ids(p->items, p->n, err);
  if (rc == MSG_OK)
    rc = msg_mongo_routes_ready(s, u, p->routes, err);
  if (rc == MSG_OK)
    rc = msg_mongo_transact(s, u, "send", msg_mongo_put_work, p, err);
  if (rc == MSG_OK)
    msg_mongo_put_follow_up(s, u, p->routes, p->items, p->n);
  return rc;
}

int msg_mongo_put_unit(msg_mongo_session *s, const msg_actor *actor, msg_unit *unit,
                       msg_fanout *jobs, msg_err *err) {
  msg_put *items = unit->puts;
  const size_t n = unit->put_count;
  msg_mongo_use u;
  msg_mongo_routes routes;
  msg_mongo_putting p = {.actor = actor, .items = items, .n = n, .routes = &routes, .jobs = jobs};
  int rc = MSG_OK;
  if (msg_mongo_clock_is_stale(s->store)) {
    /* Taking a client measures the server's clock, by which the documents are then built. */
    rc = msg_mongo_take_bounded(s, "send", &u, err);
    msg_mongo_give(&u);
  }
  if (rc == MSG_OK)
    rc = msg_mongo_routes_of(s, items, n, &routes, err);
  if (rc != MSG_OK)
    return rc;
  if (n == 1 && jobs->n == 0 && routes.n == 1 && msg_mongo_is_plain(items[0].message) &&
      !msg_mongo_needs_reservation(s->store, items[0].message)) {
    items[0].id = items[0].message->id;
    items[0].existed = false;
    rc = put_one(s, &routes, err);
  } else if ((rc = msg_mongo_routes_add_jobs(s, jobs, &routes, err)) == MSG_OK) {
    rc = msg_mongo_take_bounded(s, "send", &u, err);
    if (rc == MSG_OK)
      rc = put_many(s, &u, &p, err);
    msg_mongo_give(&u);
  }
  msg_mongo_routes_clear(&routes);
  return rc;
}
