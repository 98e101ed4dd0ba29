/* update.c - changing and removing one message. */
#include "store/mongo/admin/update.h"

#include <string.h>

#include "base/clock.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/removal.h"
#include "store/mongo/admin/update_content.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/dead_letters.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/locks.h"
#include "store/mongo/lifecycle/outbox_receipt.h"
#include "store/mongo/lifecycle/sweep.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"
#include "store/moved_id.h"

#define TRIES 10

int msg_mongo_target_read(void *arg, const bson_t *doc, msg_err *err) {
  msg_mongo_target *w = arg;
  const char *state = msg_mongo_get_text(doc, "sq.state");
  snprintf(w->state, sizeof w->state, "%s", state ? state : "");
  w->waits = bson_has_field(doc, "sq.deliver_at");
  w->is_moving = bson_has_field(doc, "sq.moving");
  w->read_ms = msg_mongo_now_ms(w->s->store);
  const int rc = msg_mongo_message(doc, w->read_ms, true, &w->m, err);
  if (rc == MSG_OK && msg_message_uses_sets(&w->m))
    w->s->queue->uses_sets = true;
  w->there = rc == MSG_OK;
  const unsigned expected = msg_content_hashed(w->given->expect.content);
  w->unchanged = w->there ? msg_mongo_content_guard(doc, expected) : NULL;
  w->types = w->there ? msg_mongo_content_types(doc, w->given->content_fields) : NULL;
  const char *marks = msg_mongo_get_text(doc, "sq.edit");
  snprintf(w->marks, sizeof w->marks, "%s", marks ? marks : "");
  w->is_written =
      !msg_oid_is_zero(&w->given->mark) && strstr(w->marks, msg_oid_text(&w->given->mark).s);
  return rc;
}

void msg_mongo_target_clear(msg_mongo_target *w) {
  msg_message_clear(&w->m);
  bson_destroy(w->unchanged);
  bson_destroy(w->types);
  w->unchanged = w->types = NULL;
}

bool msg_mongo_target_meets(const msg_mongo_target *w, enum msg_state state, msg_expect expect) {
  return w->is_written || msg_expect_is_met(expect, &w->m, state);
}

static bool revives(const msg_mongo_target *w) {
  return w->given->makes_ready && w->m.state == MSG_STATE_DEAD && !w->is_written;
}

int msg_mongo_target_note(const msg_mongo_target *w, bool removes, msg_mongo_affected *affected) {
  const msg_message *m = &w->m;
  /* An earlier delivery may have revived the job, and died before the follow-up. */
  const bool is_revived = revives(w) || (w->given->makes_ready && w->is_written);
  if (!removes && !is_revived)
    return MSG_OK;
  affected->revives |= is_revived;
  if ((m->part_of && msg_texts_note(&affected->sets, m->part_of) != MSG_OK) ||
      (is_revived && m->wait_for && msg_texts_note(&affected->sets, m->wait_for) != MSG_OK) ||
      (m->topic && m->group && !msg_mongo_groups_add(&affected->groups, m->topic, m->group)))
    return MSG_NOMEM;
  return MSG_OK;
}

static int read_lock(const msg_mongo_target *w, bool *is_locked, msg_err *err) {
  msg_mongo_places place = {&w->s->place, 1, 1};
  msg_mongo_locks locks = {0};
  int rc = msg_mongo_locks_read(w->u, &place, w->id, msg_mongo_now_ms(w->s->store), &locks, err);
  *is_locked = locks.n > 0;
  msg_mongo_locks_clear(&locks);
  return rc;
}

/* A job is claimed while a Java node has its lock, whatever its document says. The lock is read
 * only if the result depends on it. */
static int check_expected(const msg_mongo_target *w, msg_expect expect, msg_err *err) {
  const enum msg_state state = w->m.state;
  const bool meets = msg_mongo_target_meets(w, state, expect);
  if (!w->m.exclusive || state == MSG_STATE_DEAD ||
      meets == msg_mongo_target_meets(w, MSG_STATE_CLAIMED, expect))
    return meets ? MSG_OK : MSG_NOTFOUND;
  bool locked;
  const int rc = read_lock(w, &locked, err);
  return rc == MSG_OK && meets == locked ? MSG_NOTFOUND : rc;
}

/* Adds the conditions under which the message still has the state and the claim that were read. */
static void append_as_read(const msg_mongo_target *w, bson_t *filter) {
  const bool is_claimed = w->m.state == MSG_STATE_CLAIMED;
  MSG_BSON_APPEND(filter, {
    "sq.state": Text(w->state[0] ? w->state : NULL),
    If(is_claimed && w->m.token[0]) "sq.token": Text(w->m.token),
    If(!is_claimed && strcmp(w->state, "claimed") == 0)
      "sq.until": {"$not": {"$gt": Date(w->read_ms)}}});
  if (w->m.exclusive && w->m.state == MSG_STATE_READY && !w->state[0])
    msg_mongo_append_untaken(filter);
}

static int read_it(msg_mongo_target *w, msg_expect expect, msg_err *err) {
  bson_t filter = BSON_INITIALIZER;
  w->there = false;
  msg_mongo_append_oid(&filter, "_id", w->id);
  msg_mongo_append_there(&filter);
  int rc = msg_mongo_each(w->u, w->s->names.messages, "update", &filter, NULL,
                          msg_mongo_target_read, w, err);
  bson_destroy(&filter);
  if (rc == MSG_OK)
    rc = w->there ? check_expected(w, expect, err) : MSG_NOTFOUND;
  if (rc == MSG_NOTFOUND && w->there && w->given->reports_conflict &&
      !msg_content_matches(&w->m, expect.content))
    rc = msg_err_set(err, MSG_LOCKED,
                     "update: another client has changed the job meanwhile: repeat the statement");
  if (rc != MSG_OK && w->there)
    msg_mongo_target_clear(w);
  return rc;
}

static int check_expiry(const msg_mongo_target *w, msg_err *err) {
  const msg_message *m = &w->m;
  if (!m->sender_deletes || m->state == MSG_STATE_DEAD ||
      msg_update_result(&w->update, m, msg_mongo_now_ms(w->s->store)).delete_at_ms <=
          m->delete_at_ms)
    return MSG_OK;
  return msg_err_set(
      err, MSG_MISUSE,
      "update: job '%s' cannot outlive its expiry, because a Java node may have sent "
      "it and would delete it then: enqueue it anew, and delete this job",
      msg_oid_text(&m->id).s);
}

int msg_mongo_target_prepare(msg_mongo_target *w, msg_err *err) {
  msg_update *u = &w->update;
  *u = w->is_written ? (msg_update){0} : *w->given;
  int rc = u->content_fields ? msg_mongo_content_check(w->s, &w->m, u, err) : MSG_OK;
  if (rc != MSG_OK || (rc = check_expiry(w, err)) != MSG_OK)
    return rc;
  const bool is_delayed = w->m.state == MSG_STATE_DELAYED ||
                          (revives(w) && !w->m.wait_for && w->m.deliver_at_ms > msg_clock_now_ms());
  if (u->makes_ready && !u->has_deliver_at && is_delayed) {
    u->has_deliver_at = true;
    u->deliver_at_ms = msg_clock_now_ms();
  }
  if (!u->has_deliver_at)
    return MSG_OK;
  if (w->m.state == MSG_STATE_CLAIMED)
    return msg_err_set(
        err, MSG_MISUSE,
        "update: the message is claimed, its delivery time cannot change: release it "
        "with a delay, or free it in msg_locks first");
  if (!w->m.exclusive && w->m.state != MSG_STATE_DELAYED &&
      u->deliver_at_ms > msg_mongo_now_ms(w->s->store))
    return msg_err_set(
        err, MSG_MISUSE,
        "update: the message is out to its listeners and cannot be delayed any more: "
        "delete it and send another");
  return MSG_OK;
}

/* ---- what changes ---- */

/* A claimed message outlasts its lease: the end of its life waits in sq.life. */
static bool is_life_deferred(const msg_mongo_target *w) {
  return w->update.ttl_ms > 0 && w->m.state == MSG_STATE_CLAIMED;
}

static void append_life(const msg_mongo_target *w, bson_t *set) {
  int64_t ttl_ms = w->update.ttl_ms;
  MSG_BSON_APPEND(set, {"ttl": Long(ttl_ms), "sq.ttl": "$$REMOVE", "timing_out": Bool(ttl_ms > 0),
                        If(ttl_ms > 0 && w->m.exclusive && !w->m.sender_deletes) "sq.own": true});
  if (is_life_deferred(w))
    MSG_BSON_APPEND(set, {
      "sq.life": Now(ttl_ms),
      "delete_at": {"$max": [Now(ttl_ms), {"$add": ["$sq.until", Long(MSG_MONGO_DONE_MS)]}]}});
  else if (ttl_ms > 0 && strcmp(w->state, "dead") != 0) /* a dead letter gets it when redriven */
    MSG_BSON_APPEND(set, {"delete_at": Now(ttl_ms)});
  else
    BSON_APPEND_NULL(set, "delete_at");
}

/* Where it stands with its new time: delayed, or out. */
static void append_standing(const msg_mongo_target *w, bson_t *set, bool *goes_out) {
  int64_t at_ms = w->update.deliver_at_ms + msg_mongo_clock_offset_ms(w->s->store);
  if (w->waits) {
    BSON_APPEND_INT64(set, "sq.deliver_at", at_ms);
    return;
  }
  bool apart = w->s->place->kind == MSG_MONGO_APART; /* the sweep moves it */
  bool late = apart || at_ms > msg_mongo_now_ms(w->s->store);
  /* what listeners had keeps their marks */
  bool out = !w->m.exclusive && w->m.state != MSG_STATE_DELAYED;
  bool placed = !out && strcmp(w->state, "blocked") != 0 && strcmp(w->state, "dead") != 0 &&
                w->m.state != MSG_STATE_PROCESSED;
  const bool snoozed =
      (w->m.signal || w->m.sleep) && w->m.deliver_at_ms > msg_mongo_now_ms(w->s->store);
  *goes_out = placed && !late;
  MSG_BSON_APPEND(set, {
    "timestamp": Long(at_ms), "sq.sent": {"$ifNull": ["$sq.sent", "$timestamp"]},
    If(late && snoozed) "sq.wait.until": Long(at_ms),
    If(placed && late) ...{"processed_by": ["~delayed"], "sq.state": "delayed",
                           "sq.until": Date(at_ms)},
    If(*goes_out) ...{"processed_by": [], "recipients": Take(msg_mongo_real_recipients())}});
}

/* A claim that has lapsed may have left the real expiry in sq.life. */
static bson_t *extend_life_stage(const msg_mongo_target *w, int64_t min_delete_at_ms) {
  const int64_t at_ms = min_delete_at_ms + msg_mongo_clock_offset_ms(w->s->store);
  return MSG_BSON({"$set": {
    "delete_at": {"$cond": [{"$gt": ["$delete_at", null]},
                            {"$max": ["$delete_at", Date(at_ms)]}, null]},
    "sq.life": {"$cond": [{"$gt": ["$sq.life", null]},
                          {"$max": ["$sq.life", Date(at_ms)]}, "$$REMOVE"]}}});
}

/* The revival comes last, because it starts the lifetime from the new times. */
bson_t *msg_mongo_target_change(const msg_mongo_target *w) {
  const msg_update *u = &w->update;
  if (!u->has_priority && !u->has_deliver_at && !u->has_ttl && !u->content_fields && !revives(w))
    return NULL;
  char marks[sizeof w->marks] = "";
  msg_oid_hex(&u->mark, marks);
  memcpy(marks + MSG_OID_HEX, w->marks, sizeof marks - 1 - MSG_OID_HEX);
  msg_auto_bson *set =
      MSG_BSON({"sq.edit": Literal(marks), If(u->has_priority) "priority": Int32(u->priority)});
  msg_auto_bson *content = u->content_fields ? msg_mongo_content_stage(u, w->types) : NULL;
  msg_auto_bson *revival =
      revives(w) ? msg_mongo_change_redrive(w->s->place->kind == MSG_MONGO_APART) : NULL;
  const int64_t min_delete_at_ms = msg_update_min_delete_at(u, &w->m, msg_clock_now_ms());
  bool goes_out = false;
  if (u->has_ttl)
    append_life(w, set);
  if (u->has_deliver_at)
    append_standing(w, set, &goes_out);
  return MSG_BSON([
    {"$set": Doc(set)},
    If(u->content_fields) Doc(content),
    If(goes_out) {"$unset": ["sq.state", "sq.until", "sq.to"]},
    If(!goes_out && u->has_ttl && !is_life_deferred(w)) {"$unset": "sq.life"},
    If(min_delete_at_ms) Take(extend_life_stage(w, min_delete_at_ms)),
    If(u->has_ttl || u->has_deliver_at) ...[Take(msg_mongo_expiry_stage()),
                                             Take(msg_mongo_ttl_stage())],
    If(revives(w)) ...Doc(revival)]);
}

/* ---- the change ---- */

/* Only as it was read. */
static bson_t *guard_of(const msg_mongo_target *w) {
  bson_t *filter =
      MSG_BSON({"_id": ObjectId(w->id),
                If(w->m.wait_for) "sq.deliver_at": {"$exists": Bool(w->waits)},
                ...Doc(w->unchanged)});
  append_as_read(w, filter);
  return filter;
}

/* If the receipt is not there after the message was read, no later batch had edited the message by
 * then. One that does so afterwards changes sq.edit, which the guard detects. */
static int change(msg_mongo_target *w, int64_t *matched, msg_err *err) {
  msg_auto_bson *filter = guard_of(w), *how = msg_mongo_target_change(w);
  *matched = !how;
  if (!how)
    return MSG_OK;
  const int rc = msg_mongo_outbox_receipt_check(w->s, w->u, w->receipt, err);
  return rc == MSG_OK
             ? msg_mongo_update(w->u, w->s->names.messages, "update", filter, how, matched, err)
             : rc;
}

static int follow_up(const msg_mongo_target *w, msg_err *err) {
  msg_mongo_affected affected = {0};
  const int noted = msg_mongo_target_note(w, false, &affected);
  const int rc = msg_mongo_follow_up(w->s, w->u, &affected, err);
  return noted == MSG_OK ? rc : msg_err_nomem(err);
}

/* A Java node's lock is an error too, unless the expectation has skipped the job for it. */
static int check_unlocked(const msg_mongo_target *w, msg_err *err) {
  if (!w->update.content_fields || !msg_expect_admits(w->given->expect, MSG_STATE_CLAIMED))
    return MSG_OK;
  const int rc = check_expected(w, (msg_expect){.refused = 1U << MSG_STATE_CLAIMED}, err);
  return rc == MSG_NOTFOUND ? msg_content_refuse_claimed(w->id, err) : rc;
}

static int run(msg_mongo_target *w, msg_err *err) {
  for (int i = 0; i < TRIES; i++) {
    int rc = read_it(w, w->given->expect, err);
    if (rc != MSG_OK)
      return rc;
    if (w->is_moving) {
      msg_mongo_target_clear(w);
      if ((rc = msg_mongo_dead_letters_move(w->s, w->u, w->id, 1, err)) != MSG_OK)
        return rc;
      continue;
    }
    int64_t matched = 0;
    rc = msg_mongo_target_prepare(w, err);
    if (rc == MSG_OK && (rc = check_unlocked(w, err)) == MSG_OK)
      rc = msg_mongo_content_explain(w->s->store, &w->update, change(w, &matched, err), err);
    if (rc == MSG_OK && matched)
      rc = follow_up(w, err);
    msg_mongo_target_clear(w);
    if (rc != MSG_OK || matched)
      return rc;
  }
  return msg_err_set(err, MSG_BACKEND,
                     "update: the message changes all the time: try again when it is at rest");
}

static int change_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  msg_mongo_target *w = arg;
  w->s = at;
  w->u = u;
  int rc = run(w, err);
  if (rc == MSG_OK && at->place->kind == MSG_MONGO_APART &&
      (w->given->has_deliver_at || w->given->makes_ready))
    rc = msg_mongo_sweep(at, u, NULL, err);
  if (rc == MSG_OK)
    msg_mongo_note_update_due(at, &w->update);
  return rc;
}

/* ---- removing ---- */

struct removing {
  msg_mongo_target read;
  msg_expect expect;
  const msg_policies *policies;
  const char *error; /* This is the error of the run. */
  msg_mongo_affected affected;
  msg_mongo_removal removal;
};

static bson_t *removable(const msg_oid *id) {
  bson_t *filter = MSG_BSON({"_id": ObjectId(id)});
  msg_mongo_append_there(filter);
  return filter;
}

/* A cancellation must succeed however often workers claim the job, so it tests only that the job
 * has not ended. Any narrower expectation holds if the message is still as it was read. */
static void append_expected(const struct removing *w, bson_t *filter) {
  if (msg_content_hashed(w->expect.content))
    MSG_BSON_APPEND(filter, {...Doc(w->read.unchanged)});
  if (w->expect.refused == MSG_STATES_ENDED && msg_oid_is_zero(&w->expect.token))
    MSG_BSON_APPEND(filter, {
      "sq.state": {"$ne": "dead"},
      /* Otherwise a Java node is working on it, and has marked it. */
      If(msg_message_is_unfinished_job(&w->read.m))
        "$or": [{"sq.state": {"$ne": null}}, {"processed_by": {"$in": [null, []]}}]});
  else if (w->expect.refused)
    append_as_read(&w->read, filter);
}

static int write_removal(struct removing *w, msg_err *err) {
  const msg_mongo_target *read = &w->read;
  const msg_message *m = &read->m;
  bool is_locked = false;
  msg_mongo_removal_finish(read->s, read->u, &w->removal, false);
  int rc = m->exclusive && m->state == MSG_STATE_PROCESSED && (m->key || m->part_of)
               ? read_lock(read, &is_locked, err)
               : MSG_OK;
  if (rc == MSG_OK)
    rc = msg_mongo_removal_add(&w->removal, m, is_locked, err);
  return rc == MSG_OK ? msg_mongo_removal_write(read->s, read->u, "delete", &w->removal, err) : rc;
}

/* If the message stays, MSG_NOTFOUND aborts the transaction, which undoes the other writes too. */
static int remove_work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct removing *w = arg;
  int64_t deleted = 0;
  int rc = msg_mongo_outbox_receipt_check(s, u, w->read.receipt, err);
  if (rc != MSG_OK || (rc = write_removal(w, err)) != MSG_OK)
    return rc;
  msg_auto_bson *filter = removable(w->read.id);
  append_expected(w, filter);
  msg_mongo_ending ending = {"delete", filter, .error = w->error, .policies = w->policies};
  rc = u->attempt.session ? msg_mongo_end(s, u, &ending, 1, &deleted, err)
                          : msg_mongo_end_all(s, u, &ending, 0, &deleted, err);
  return rc == MSG_OK && deleted == 0 ? MSG_NOTFOUND : rc;
}

static int note_followers(struct removing *w, msg_err *err) {
  return msg_mongo_target_note(&w->read, true, &w->affected) == MSG_OK ? MSG_OK
                                                                       : msg_err_nomem(err);
}

/* Deletes a job without reading it first, which saves a round trip. MSG_NOTFOUND aborts the
 * transaction, which brings back a job that turns out not to be as expected. */
static int remove_unread_work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct removing *w = arg;
  msg_mongo_target *read = &w->read;
  if (!u->attempt.session)
    return MSG_NOTFOUND;
  msg_auto_bson *filter = removable(read->id);
  msg_mongo_ending ending = {"delete",
                             filter,
                             .error = w->error,
                             .policies = w->policies,
                             .on_deleted = msg_mongo_target_read,
                             .arg = read};
  read->there = false;
  int rc = msg_mongo_outbox_receipt_check(s, u, read->receipt, err);
  if (rc == MSG_OK)
    rc = msg_mongo_end(s, u, &ending, 1, NULL, err);
  if (rc == MSG_OK)
    rc = read->there ? check_expected(read, w->expect, err) : MSG_NOTFOUND;
  if (rc == MSG_OK)
    rc = write_removal(w, err);
  if (rc == MSG_OK)
    rc = note_followers(w, err);
  if (read->there)
    msg_mongo_target_clear(read);
  return rc;
}

/* Sets *again if the message has changed since it was read. A job is removed in a transaction,
 * because a repeated commit tells whether it took effect, and a repeated delete would not. */
static int try_remove(struct removing *w, bool *again, msg_err *err) {
  msg_mongo_target *read = &w->read;
  const msg_message *m = &read->m;
  *again = false;
  int rc = read_it(read, w->expect, err);
  if (rc != MSG_OK)
    return rc;
  rc = note_followers(w, err);
  if (rc == MSG_OK) {
    rc = m->exclusive ? msg_mongo_write_atomically(read->s, read->u, "delete", remove_work, w, err)
                      : msg_mongo_alone(read->s, read->u, remove_work, w, err);
    *again = rc == MSG_NOTFOUND;
  }
  msg_mongo_target_clear(read);
  return rc;
}

static int remove_at(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct removing w = *(const struct removing *)arg;
  int rc = MSG_NOTFOUND;
  w.read.s = s;
  w.read.u = u;
  if ((w.expect.is_job || !msg_expect_admits(w.expect, MSG_STATE_READY)) && !s->store->sharded)
    rc = msg_mongo_write_atomically(s, u, "delete", remove_unread_work, &w, err);
  /* Only a read tells a job that is gone from one that has a Java node's lock. */
  bool again = rc == MSG_NOTFOUND;
  for (int i = 0; i < TRIES && again; i++)
    rc = try_remove(&w, &again, err);
  if (rc != MSG_OK)
    msg_mongo_groups_clear(&w.affected.groups);
  msg_mongo_removal_finish(s, u, &w.removal, rc == MSG_OK);
  (void)msg_mongo_follow_up(s, u, &w.affected, NULL);
  return rc;
}

/* ---- the operations ---- */

int msg_mongo_edit_one(msg_mongo_session *s, msg_mongo_use *u, const msg_policies *policies,
                       const msg_receipt *receipt, const msg_edit *edit, msg_err *err) {
  struct removing w = {.read = {.id = &edit->id, .given = &edit->update, .receipt = receipt},
                       .expect = edit->update.expect,
                       .policies = policies,
                       .error = edit->is_replaced ? MSG_RUN_REPLACED : NULL};
  if (edit->removes)
    return msg_mongo_where_each(s, u, &edit->id, remove_at, &w, err);
  const int rc = msg_mongo_where_each(s, u, &edit->id, change_at, &w.read, err);
  if (rc != MSG_NOTFOUND || !w.read.is_moving)
    return rc;
  /* The update has moved the dead letter, and follows it. */
  const msg_oid moved = msg_moved_id(&edit->id);
  w.read.id = &moved;
  return msg_mongo_where_each(s, u, &moved, change_at, &w.read, err);
}

static int take_and_edit(msg_session *base, const msg_actor *actor, msg_edit edit, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(s, edit.removes ? "delete" : "update", &u, err);
  if (rc != MSG_OK)
    return rc;
  if (msg_oid_is_zero(&edit.update.mark))
    edit.update.mark = msg_oid_new();
  if ((rc = msg_mongo_migrate_leases(s, &u, err)) == MSG_OK)
    rc = msg_mongo_edit_one(s, &u, actor->policies, NULL, &edit, err);
  msg_mongo_give(&u);
  return rc;
}

int msg_mongo_change(msg_session *base, const msg_actor *actor, const msg_oid *id,
                     const msg_update *update, msg_err *err) {
  return take_and_edit(base, actor, (msg_edit){.id = *id, .update = *update}, err);
}

int msg_mongo_remove(msg_session *base, const msg_actor *actor, const msg_oid *id,
                     msg_expect expect, msg_err *err) {
  return take_and_edit(base, actor, (msg_edit){.id = *id, .removes = true, .update.expect = expect},
                       err);
}
