#include "store/mongo/membership/presence.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/hash.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "store/closed_nodes.h"
#include "store/health.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/client/work.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/membership/lane.h"
#include "store/mongo/membership/layout_foreign.h"
#include "store/mongo/membership/membership.h"
#include "store/mongo/membership/presence_people.h"
#include "store/mongo/membership/tend.h"
#include "store/mongo/membership/watch_interest.h"

/* Morphium removes the document of a node that was silent for three time-outs. */
#define PRUNE_TIMEOUTS 3

int msg_mongo_presence_list(msg_session *base, msg_participant_fn fn, void *arg, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_people people = {0};
  msg_mongo_use u;
  int rc = msg_mongo_take_for_call(s, "participants", &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_people_load_all(s, &u, &people, err);
  msg_mongo_give(&u);
  for (size_t i = 0; rc == MSG_OK && i < people.n; i++)
    rc = fn(arg, &people.at[i]);
  msg_mongo_people_clear(&people);
  return rc;
}

/* --- writing ------------------------------------------------------------------------------- */

msg_mongo_field msg_mongo_pattern_field(const char *prefix, const char *pattern) {
  msg_mongo_field field;
  snprintf(field.s, sizeof field.s, "%sp%016llx", prefix,
           (unsigned long long)msg_hash_text(MSG_HASH_INIT, pattern));
  return field;
}

/* Returns the fields with the node's patterns and their starts. */
static bson_t *listens_of(const msg_mongo_session *s, const char *node) {
  msg_mongo_tend *t = s->store->tend;
  msg_auto_bson *starts = bson_new();
  msg_mutex_lock(t->mtx);
  char **patterns = bson_malloc(t->heard_count * sizeof *patterns);
  size_t n = 0;
  for (size_t i = 0; i < t->heard_count; i++) {
    const msg_mongo_heard *h = &t->heard[i];
    if (h->queue != s->queue || strcmp(h->node, node) != 0)
      continue;
    patterns[n++] = h->pattern;
    bson_append_int64(starts, msg_mongo_pattern_field("", h->pattern).s, -1, h->start_ms);
  }
  bson_t *fields = MSG_BSON({"listens": Texts(patterns, n), If(n > 0) "starts": Doc(starts)});
  msg_mutex_unlock(t->mtx);
  bson_free(patterns);
  return fields;
}

/* As Morphium writes them: $set of the whole document, its _id too. */
static bson_t *document_of(const msg_mongo_session *s, const msg_participant *p,
                           int64_t last_seen_ms) {
  const msg_mongo_layout *layout = s->queue->layout;
  return MSG_BSON({"$set": {
    "_id": Text(p->node), "implementation": Name(layout->implementation),
    "hostname": Text(p->host ? p->host : ""),
    "started_at": Long(p->started_at_ms), "last_seen": Long(last_seen_ms),
    "sq": {"implementation": Text(p->implementation),
           "layout": Text(p->layout && p->layout[0] ? p->layout : layout->name),
           "process": Text(p->process), "pid": Int32(p->pid), "automatic": Bool(p->automatic),
           "claims": Bool(msg_mongo_interest_claims(s)), ...Take(listens_of(s, p->node))}}});
}

typedef struct heartbeats {
  const msg_mongo_own *nodes;
  size_t n;
  int64_t last_seen_ms;
} heartbeats;

static int write_heartbeats(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const heartbeats *all = arg;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->names.participants, "announce");
  for (size_t i = 0; i < all->n; i++) {
    msg_auto_bson *filter = MSG_BSON({"_id": Text(all->nodes[i].row.node)});
    msg_auto_bson *change = document_of(s, &all->nodes[i].row, all->last_seen_ms);
    msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_UPSERT);
  }
  return msg_mongo_bulk_finish(&bulk, err);
}

/* --- the verbs ----------------------------------------------------------------------------- */

static int delete_one(msg_mongo_session *s, msg_mongo_use *u, const char *node, int64_t *count,
                      msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"_id": Text(node)});
  return msg_mongo_update(u, s->names.participants, "withdraw", filter, NULL, count, err);
}

/* Two nodes that share a lane take each other's messages. */
static int check_lane(msg_mongo_session *s, msg_mongo_use *u, const msg_participant *p,
                      msg_err *err) {
  msg_mongo_people people = {0};
  if (!s->queue->layout->lanes)
    return MSG_OK;
  const msg_mongo_place *mine = msg_mongo_place_lane(s, p->node);
  int rc = msg_mongo_people_load(s, u, &people, err);
  for (size_t i = 0; rc == MSG_OK && i < people.n; i++) {
    const msg_participant *other = &people.at[i];
    if (other->alive && strcmp(other->node, p->node) != 0 &&
        msg_mongo_place_lane(s, other->node) == mine)
      rc = msg_err_set(err, MSG_MISUSE,
                       "announce: sender ids '%s' and '%s' would share lane '%s': choose another",
                       msg_show(p->node).s, msg_show(other->node).s, mine->at.messages);
  }
  msg_mongo_people_clear(&people);
  return rc;
}

/* Its lane comes last: from then on whoever would drop it sees that its owner lives. */
static int put(msg_mongo_session *s, msg_mongo_use *u, const msg_participant *p, msg_err *err) {
  int64_t gone;
  int rc = check_lane(s, u, p, err);
  if (rc != MSG_OK)
    return rc;
  const msg_mongo_own node = {.row = *p};
  heartbeats one = {&node, 1, p->last_seen_ms + msg_mongo_clock_offset_ms(s->store)};
  rc = msg_mongo_alone(s, u, write_heartbeats, &one, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_foreign_check(s, u, p->node, err);
  if (rc == MSG_OK)
    rc = msg_mongo_lane_make(s, u, p->node, err);
  if (rc != MSG_OK)
    delete_one(s, u, p->node, &gone, NULL);
  return rc;
}

/* From now on the store is to ask who else is there: registry.c. */
static void begin_registry(msg_mongo_queue *queue) {
  int64_t never = 0;
  atomic_compare_exchange_strong(&queue->registry_due_ms, &never, msg_clock_mono_ms());
}

/* A short connection has no heartbeat, so the first announcement after a failed withdrawal repeats
 * it as well. */
static void withdraw_newly_closed(msg_mongo_session *s, msg_mongo_use *u) {
  static atomic_uint closed_nodes;
  const unsigned count = msg_closed_nodes_count();
  if (closed_nodes != count && msg_mongo_withdraw_closed(s, u, NULL) == MSG_OK)
    closed_nodes = count;
}

int msg_mongo_presence_put(msg_session *base, const msg_participant *p, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, "announce", &u, err);
  if (rc != MSG_OK)
    return rc;
  if ((rc = put(s, &u, p, err)) == MSG_OK)
    withdraw_newly_closed(s, &u);
  msg_mongo_give(&u);
  if (msg_mongo_lacks_right(rc, err))
    msg_err_native(err, rc, MSG_DOMAIN_SERVER, err->native,
                   "announce: the user is not authorized to add a node to the queue (MongoDB at "
                   "%s): log in as a user with the role readWrite. To inspect the queue "
                   "without sending or receiving, use the setting read_only instead",
                   s->store->hosts);
  s->queue->announcements++;
  if (rc == MSG_OK && strcmp(p->process, msg_process_self()) == 0)
    rc = msg_mongo_own_put(s, p, err);
  if (rc == MSG_OK && s->queue->layout->advice)
    msg_mongo_warn(s->store, MSG_MONGO_WARN_ADVICE, s->queue->layout->advice);
  if (rc == MSG_OK && s->registry)
    begin_registry(s->queue);
  if (rc == MSG_OK && !p->automatic)
    msg_mongo_interest_widen(s->store);
  return rc;
}

static uint64_t heard_version(const msg_mongo_session *s) {
  msg_mutex_lock(s->store->tend->mtx);
  uint64_t version = s->store->tend->heard_version;
  msg_mutex_unlock(s->store->tend->mtx);
  return version;
}

static int beat(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_own *own, size_t n,
                msg_err *err) {
  heartbeats all = {own, n, msg_mongo_now_ms(s->store)};
  int rc = msg_mongo_alone(s, u, write_heartbeats, &all, err);
  if (rc != MSG_OK)
    return rc;
  int64_t before_ms = all.last_seen_ms - PRUNE_TIMEOUTS * s->participant_timeout_ms;
  msg_auto_bson *stale = MSG_BSON({"last_seen": {"$lt": Long(before_ms)}});
  return msg_mongo_update(u, s->names.participants, "announce", stale, NULL, NULL, err);
}

/* What somebody began to listen to meanwhile may be overwritten: again. */
int msg_mongo_heartbeat(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  msg_mongo_own *own = NULL;
  size_t n = 0;
  uint64_t version;
  int rc = msg_mongo_own_list(s->store, s->queue, &own, &n, err);
  if (rc == MSG_OK && n > 0) {
    do {
      version = heard_version(s);
      rc = beat(s, u, own, n, err);
    } while (rc == MSG_OK && version != heard_version(s));
    if (rc == MSG_OK)
      rc = msg_mongo_foreign_check(s, u, NULL, err);
  }
  msg_mongo_own_free(own, n);
  return rc;
}

int64_t msg_mongo_beat_ms(const msg_mongo_session *s) {
  const msg_mongo_tend *t = s->store->tend;
  int64_t ms = s->update_ms;
  msg_mutex_lock(t->mtx);
  for (size_t i = 0; i < t->own_count; i++)
    if (t->own[i].queue == s->queue && t->own[i].update_ms < ms)
      ms = t->own[i].update_ms;
  msg_mutex_unlock(t->mtx);
  return ms;
}

/* Best effort: the next heartbeat says so, too. Who looks asks the primary. */
void msg_mongo_presence_tell(msg_mongo_session *s, const char *node, const char *pattern,
                             bool listens, int64_t start_ms) {
  msg_mongo_use u;
  if (!msg_mongo_own_has(s->store, s->queue, node) ||
      msg_mongo_take_bounded(s, "listen", &u, NULL) != MSG_OK)
    return;
  msg_mongo_field start = msg_mongo_pattern_field("sq.starts.", pattern);
  msg_mongo_field missed = msg_mongo_pattern_field("sq_missed.", pattern);
  msg_auto_bson *filter = MSG_BSON({"_id": Text(node)});
  msg_auto_bson *change = MSG_BSON({
    If(listens) ...{"$addToSet": {"sq.listens": Text(pattern)},
                    "$set": {Name(start.s): Long(start_ms)}},
    If(!listens) ...{"$pull": {"sq.listens": Text(pattern)}, "$unset": {Name(missed.s): 1}}});
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(&u, s->names.participants, "listen");
  bulk.once = bulk.primary_only = true;
  msg_mongo_bulk_add(&bulk, filter, change, MSG_MONGO_WRITE_ONE);
  (void)msg_mongo_bulk_finish(&bulk, NULL);
  msg_mongo_give(&u);
}

static int no_participant(const char *node, msg_err *err) {
  return msg_err_set(err, MSG_NOTFOUND, "withdraw: no participant '%s': see table msg_participants",
                     msg_show(node).s);
}

static void stop_heartbeats(msg_mongo_session *s, const char *node, bool automatic) {
  msg_mongo_own_drop(s->store, s->queue, node);
  if (automatic)
    msg_mongo_heard_drop(s->store, s->queue, node);
}

static int remove_node(msg_mongo_session *s, msg_mongo_use *u, const char *node,
                       const msg_participant *p, msg_err *err) {
  int64_t gone = 0;
  stop_heartbeats(s, node, p && p->automatic); /* A later heartbeat would bring it back. */
  int rc = delete_one(s, u, node, &gone, err);
  if (rc == MSG_OK && p)
    rc = msg_mongo_lane_leave(s, u, node,
                              p->automatic && strcmp(p->process, msg_process_self()) == 0, err);
  return rc == MSG_OK && gone == 0 ? no_participant(node, err) : rc;
}

static int withdraw(msg_mongo_session *s, msg_mongo_use *u, const char *node, bool only_dead,
                    msg_err *err) {
  msg_mongo_people people;
  int rc = msg_mongo_people_load(s, u, &people, err);
  const msg_participant *p = rc == MSG_OK ? msg_mongo_people_find(&people, node) : NULL;
  if (rc == MSG_OK && only_dead && p && p->alive)
    rc = msg_err_set(err, MSG_MISUSE,
                     "participant '%s' is alive: close it there, or end its process first",
                     msg_show(node).s);
  if (rc == MSG_OK)
    rc = remove_node(s, u, node, p, err);
  msg_mongo_people_clear(&people);
  return rc;
}

int msg_mongo_withdraw_closed(msg_mongo_session *s, msg_mongo_use *u, msg_err *err) {
  const unsigned count = msg_closed_nodes_count();
  if (s->queue->closed_nodes == count)
    return MSG_OK;
  msg_mongo_people people;
  int rc = msg_mongo_people_load(s, u, &people, err);
  for (size_t i = 0; (rc == MSG_OK || rc == MSG_NOTFOUND) && i < people.n; i++) {
    const msg_participant *p = &people.at[i];
    if (msg_closed_nodes_have(p->node, p->process, p->automatic))
      rc = remove_node(s, u, p->node, p, err);
  }
  msg_mongo_people_clear(&people);
  if (rc != MSG_OK && rc != MSG_NOTFOUND)
    return rc;
  s->queue->closed_nodes = count;
  return MSG_OK;
}

/* No close waits through an outage. The node's heartbeats end in any case. */
int msg_mongo_presence_withdraw(msg_session *base, const char *node, bool only_dead, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  msg_participant own = {.process = (char *)msg_process_self()};
  const bool is_own = !only_dead && msg_mongo_own_find(s->store, s->queue, node, &own.automatic);
  if (is_own)
    stop_heartbeats(s, node, own.automatic);
  int rc = only_dead || base->is_optional ? MSG_OK : msg_health_require(base->store, err);
  if (rc != MSG_OK || (rc = msg_mongo_take_bounded(s, "withdraw", &u, err)) != MSG_OK)
    return rc;
  rc = is_own ? remove_node(s, &u, node, &own, err) : withdraw(s, &u, node, only_dead, err);
  msg_mongo_give(&u);
  if (rc == MSG_OK && !only_dead) /* who has the id next shall not be handed the same */
    msg_mongo_seen_flush(s);
  return rc;
}
