/* claim.c - leasing exclusive messages: mark, then read the locks.
 *
 * The message document is the truth, for a lock that anybody deletes would make two owners. But
 * Java nodes lock first and mark then, so after the mark the locks are read once more: who is seen
 * there is waited for. In order:
 *   1. candidates by sq_claim   2. less those that are locked   3. a guarded update marks them
 *   4. the locks, then the messages   5. a lock seen: look again until it is gone or its owner's
 *   mark is there; who is not sure steps back.
 * A job that was pushed or predicted (claim_prediction.c) begins with step 3. */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "model/unknown_task.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/catalog/place_where.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/consumer/consumer.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/compensation.h"
#include "store/mongo/lifecycle/ending.h"
#include "store/mongo/lifecycle/finished.h"
#include "store/mongo/lifecycle/follow_up.h"
#include "store/mongo/lifecycle/sets.h"
#include "store/mongo/lifecycle/sweep.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/lifecycle/transaction.h"
#include "store/mongo/membership/watch_interest.h"

#define ROUND_MAX   5000 /* messages */
#define MANY_PLACES 8
#define LOSSES_MAX  256 /* A claim fails after this many lost rounds. */

void msg_mongo_claiming_go(msg_mongo_claiming *c, size_t spot) {
  c->s = &c->spots[spot].s;
  c->topics = c->spots[spot].topics;
  c->mortal = c->spots[spot].mortal;
  c->n = 0;
  c->moves_dying = false;
  msg_mongo_ids_clear(&c->dying);
  msg_mongo_ids_clear(&c->ids);
  msg_mongo_ids_clear(&c->locked);
}

static void claiming_clear(msg_mongo_claiming *c) {
  msg_mongo_ids_clear(&c->dying);
  msg_mongo_ids_clear(&c->ids);
  msg_mongo_ids_clear(&c->locked);
  msg_mongo_ids_clear(&c->shared);
  msg_list_clear(&c->got);
  msg_free(c->at);
  c->at = NULL;
  c->n = c->cap = 0;
  for (size_t i = 0; i < c->spot_count; i++)
    msg_texts_clear(&c->spots[i].topics);
  msg_free(c->spots);
  c->spots = NULL;
  c->spot_count = 0;
}

/* ---- where ---- */

static int add_spot(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  msg_mongo_claiming *c = arg;
  const msg_claim *q = c->claim;
  msg_mongo_claim_spot *spot = &c->spots[c->spot_count];
  *spot = (msg_mongo_claim_spot){.s = *at};
  /* An idle worker is better off with the query, which finds that it has nothing else to do. */
  int rc = c->trusts_prediction
               ? msg_mongo_possible_topics(at, u, q->pattern, q->skipped, &spot->topics, err)
               : msg_mongo_topics_of(at, u, q->pattern, q->skipped, &spot->topics, err);
  if (rc == MSG_OK && spot->topics.n)
    c->spot_count++;
  else
    msg_texts_clear(&spot->topics);
  return rc;
}

/* Keeps the collections that hold a job in any state, so that due leases and groups are swept.
 * That takes one command for all of them. The term on `topic` only lets the server use sq_topic. */
static int drop_idle_places(msg_mongo_claiming *c, msg_mongo_places *places, msg_err *err) {
  msg_mongo_places busy = {0};
  msg_auto_bson *any = BCON_NEW("$lt", BCON_MAXKEY);
  msg_auto_bson *match = MSG_BSON({"topic": Doc(any), "exclusive": true});
  int rc = msg_mongo_places_matching(c->u, "claim", places, match, &busy, err);
  msg_mongo_places_clear(places);
  *places = busy;
  return rc;
}

int msg_mongo_claiming_find(msg_mongo_session *s, msg_mongo_claiming *c, bool skip_idle,
                            msg_err *err) {
  msg_mongo_places places = {0};
  int rc = msg_mongo_places_of(s, c->u, c->claim->pattern, c->actor->node, &places, err);
  if (rc == MSG_OK && skip_idle && places.n >= MANY_PLACES)
    rc = drop_idle_places(c, &places, err);
  if (rc == MSG_OK && !(c->spots = msg_zalloc((places.n + 1) * sizeof *c->spots)))
    rc = msg_err_nomem(err);
  if (rc == MSG_OK)
    rc = msg_mongo_places_each(s, c->u, &places, add_spot, c, err);
  msg_mongo_places_clear(&places);
  return rc;
}

/* ---- the verb ---- */

static int bury(msg_mongo_claiming *c, msg_err *err) {
  char mark[MSG_OID_HEX + 1];
  msg_oid call = msg_oid_new();
  msg_oid_hex(&call, mark);
  bson_t filter = BSON_INITIALIZER, *change = msg_mongo_change_bury(mark, "max_attempts");
  msg_mongo_append_ids(&filter, "_id", "$in", c->dying.at, c->dying.n);
  msg_mongo_append_untaken(&filter);
  msg_mongo_ending ending = {"claim", &filter, change, .mark = mark};
  int rc = msg_mongo_end_by_policy(c->s, c->u, &ending, 0, NULL, err);
  bson_destroy(change);
  bson_destroy(&filter);
  msg_mongo_note_returned(c->s, &c->dying);
  msg_mongo_affected buried = {.ids = c->dying.at, .n = c->dying.n};
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; c->moves_dying && i < c->dying.n; i++)
    (void)msg_mongo_ids_add(&buried.dying, &c->dying.at[i]);
  return msg_mongo_groups_drop_refusal(c->s, c->u, msg_mongo_follow_up(c->s, c->u, &buried, err),
                                       err);
}

static int hand_over(msg_list *from, msg_list *out, msg_err *err) {
  msg_list_sort(from);
  for (size_t i = 0; i < from->n; i++) {
    msg_message *to = msg_list_add(out);
    if (!to)
      return msg_err_nomem(err);
    *to = from->at[i];
    msg_message_init(&from->at[i]);
  }
  return MSG_OK;
}

/* An error after the mark: nothing of it may stay claimed by a caller who does not know. */
static int give_up(msg_mongo_claiming *c, int rc) {
  msg_mongo_compensate_claim(c->s, &c->ids, c->token, c->claim->lease_ms);
  return rc;
}

static int add_picked(msg_mongo_claiming *c, const msg_mongo_candidate *x, size_t spot,
                      msg_err *err) {
  if (msg_grow(&c->picked, &c->picked_cap, c->picked_count + 1, sizeof *c->picked) != MSG_OK)
    return msg_err_nomem(err);
  c->picked[c->picked_count] = *x;
  c->picked[c->picked_count++].spot = spot;
  return MSG_OK;
}

/* What may be had, over all spots: c->picked. What has died is buried on the way. */
static int pick_at(msg_mongo_claiming *c, size_t spot, size_t count, bool *tried, msg_err *err) {
  c->spots[spot].mortal = false;
  msg_mongo_claiming_go(c, spot);
  int rc = msg_mongo_find_free(c, count, err);
  c->spots[spot].mortal = c->mortal;
  *tried = *tried || (rc == MSG_OK && (c->ids.n || c->dying.n));
  if (rc == MSG_OK && c->dying.n)
    rc = bury(c, err);
  for (size_t i = 0, k = 0; rc == MSG_OK && i < c->n && k < c->ids.n; i++) {
    if (msg_oid_cmp(&c->at[i].id, &c->ids.at[k]) != 0) /* locked */
      continue;
    k++;
    rc = add_picked(c, &c->at[i], spot, err);
  }
  return rc;
}

static int pick_everywhere(msg_mongo_claiming *c, size_t count, bool *tried, msg_err *err) {
  int rc = MSG_OK;
  c->picked_count = 0;
  for (size_t i = 0; rc == MSG_OK && i < c->spot_count; i++)
    rc = pick_at(c, i, count, tried, err);
  if (c->spot_count > 1 && c->picked_count > 1)
    qsort(c->picked, c->picked_count, sizeof *c->picked, msg_mongo_candidate_cmp);
  return rc;
}

static bool is_cut(const msg_mongo_claiming *c) {
  return c->claim->batch && c->claim->batch->is_cut;
}

/* *tried: there may be something that others of this process are not at. */
static int pick(msg_mongo_claiming *c, size_t count, bool *tried, msg_err *err) {
  size_t batch = msg_mongo_window_draw(c) % (ROUND_MAX / count);
  size_t asked = msg_mongo_claiming_ask(c, (batch + 1) * count);
  const bool predicts = c->predicts && asked == 1; /* No rival is known. */
  asked += predicts;
  int rc = pick_everywhere(c, asked, tried, err);
  size_t found = c->picked_count;
  c->next = (msg_mongo_prediction){0};
  if (rc == MSG_OK && predicts)
    msg_mongo_predict_from_picked(c);
  msg_mongo_window_choose(c, count, batch);
  msg_mongo_claiming_hold(c, count);
  *tried = *tried && (found == 0 || (found >= asked && !is_cut(c)) || c->picked_count > 0);
  return rc;
}

/* Few jobs have this reason, so a second write for them is cheaper than a test in every mark. */
static int forget_unknown_tasks(msg_mongo_claiming *c, size_t from, msg_err *err) {
  msg_mongo_ids ids = {0};
  int rc = MSG_OK;
  for (size_t i = from; rc == MSG_OK && i < c->got.n; i++) {
    msg_message *job = &c->got.at[i];
    if (!msg_reason_is_unknown_task(job->reason))
      continue;
    msg_free(job->reason);
    job->reason = NULL;
    rc = msg_mongo_ids_add(&ids, &job->id) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  }
  if (rc == MSG_OK && ids.n > 0) {
    msg_auto_bson *filter =
        MSG_BSON({"sq.token": Text(c->token), "_id": {"$in": ObjectIds(ids.at, ids.n)}});
    msg_auto_bson *change = MSG_BSON([{"$unset": ["sq.reason"]}]);
    rc = msg_mongo_update_batch(c->s, c->u, "claim", ids.n, filter, change, NULL, err);
  }
  msg_mongo_ids_clear(&ids);
  return rc;
}

/* Marks those that were picked at one spot. */
static int win_at(msg_mongo_claiming *c, size_t spot, msg_err *err) {
  size_t before = c->got.n;
  int rc = MSG_OK;
  msg_mongo_claiming_go(c, spot);
  for (size_t i = 0; rc == MSG_OK && i < c->picked_count; i++)
    if (c->picked[i].spot == spot && msg_mongo_ids_add(&c->ids, &c->picked[i].id) != MSG_OK)
      return msg_err_nomem(err);
  if (c->ids.n == 0 || msg_mongo_claiming_is_late(c))
    return MSG_OK;
  if (c->handed + before == 0)
    c->marked_ms = msg_clock_mono_ms();
  rc = msg_mongo_mark_claimed(c, err);
  if (rc == MSG_OK)
    rc = msg_mongo_read_back(c, err);
  if (rc == MSG_OK)
    rc = forget_unknown_tasks(c, before, err);
  if (rc == MSG_OK && c->got.n > before)
    msg_mongo_finished_expect(c->s, c->got.at + before, c->got.n - before);
  if (rc == MSG_OK)
    return MSG_OK;
  msg_list_truncate(&c->got, before);
  return give_up(c, rc);
}

/* *won: how many. *tried: there was something to win. What was won before a failure is handed
 * out. */
static int play_round(msg_mongo_claiming *c, size_t count, msg_list *out, size_t *won, bool *tried,
                      msg_err *err) {
  msg_list_clear(&c->got);
  c->now_ms = msg_mongo_now_ms(c->s->store);
  *won = 0;
  *tried = false;
  int rc = pick(c, count, tried, err);
  for (size_t i = 0; rc == MSG_OK && i < c->spot_count; i++)
    rc = win_at(c, i, err);
  c->losses += c->picked_count > 0 && c->got.n == 0;
  if (rc == MSG_OK)
    msg_mongo_window_adapt(c);
  msg_mongo_claiming_let_go(c);
  *won = c->got.n;
  return c->got.n ? hand_over(&c->got, out, err) : rc;
}

/* Sets *more if a second query could find a job. */
static int sweep_after_miss(msg_mongo_claiming *c, bool *more, msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < c->spot_count; i++)
    rc = msg_mongo_sweep_after_miss(&c->spots[i].s, c->u, c->spots[i].swept, more, err);
  if (rc == MSG_OK && msg_mongo_sets_sweep(c->s, c->u))
    *more = true;
  return rc;
}

/* The result is empty only if no candidate is left, or the first does not fit into the batch. */
static int play(msg_mongo_claiming *c, msg_list *out, msg_err *err) {
  const size_t count = c->claim->count;
  bool looked = c->among_offers; /* A sweep cannot free an offered job. */
  while (c->handed < count) {
    size_t won, ask = count - c->handed < ROUND_MAX ? count - c->handed : ROUND_MAX;
    bool tried, more = false;
    int rc = play_round(c, ask, out, &won, &tried, err);
    if (rc != MSG_OK) /* what earlier rounds claimed must reach the caller */
      return c->handed ? MSG_OK : rc;
    c->handed += won;
    if (won == ask && !c->claim->batch)
      continue;
    if (c->handed) /* what is left is for the next claim */
      return MSG_OK;
    if (tried && c->losses >= LOSSES_MAX) {
      msg_err_set(
          err, MSG_UNAVAILABLE,
          "claim: jobs remain, but other workers were faster %d times in a row: claim again",
          LOSSES_MAX);
      err->retry = true;
      return MSG_UNAVAILABLE;
    }
    if (tried)
      continue;
    if (looked || is_cut(c))
      return MSG_OK;
    looked = true;
    rc = sweep_after_miss(c, &more, err);
    if (rc != MSG_OK || !more)
      return rc;
  }
  return MSG_OK;
}

/* Finds the spots, and prepares them for a query. */
static int ready(msg_mongo_session *s, msg_mongo_claiming *c, msg_err *err) {
  int rc = msg_mongo_sweep_apart(s, c->u, c->trusts_prediction, err);
  if (rc == MSG_OK)
    rc = msg_mongo_claiming_find(s, c, true, err);
  for (size_t i = 0; rc == MSG_OK && i < c->spot_count; i++) {
    msg_mongo_claiming_go(c, i);
    rc = msg_mongo_indexes(c->s, c->u, err);
    if (rc == MSG_OK)
      rc = msg_mongo_sweep_throttled(c->s, c->u, msg_mongo_window_rivals(c), &c->spots[i].swept,
                                     err);
  }
  return rc;
}

/* ---- what was pushed ---- */

static size_t spot_of(msg_mongo_session *s, msg_mongo_claiming *c, msg_mongo_place *p) {
  size_t i = 0;
  while (i < c->spot_count && c->spots[i].s.place != p)
    i++;
  if (i == c->spot_count)
    c->spots[c->spot_count++] =
        (msg_mongo_claim_spot){.s = msg_mongo_session_at(s, p), .mortal = true};
  return i;
}

/* If they are likely free, they stand for steps 1 and 2. *known: it is known where all of them
 * are. */
static int take_offered(msg_mongo_session *s, msg_mongo_claiming *c, bool *known, msg_err *err) {
  const msg_claim *q = c->claim;
  int rc = MSG_OK;
  c->spots = msg_zalloc((q->offered_count + 1) * sizeof *c->spots);
  if (!c->spots)
    return msg_err_nomem(err);
  *known = true;
  for (size_t i = 0; rc == MSG_OK && i < q->offered_count; i++) {
    msg_mongo_candidate x = {.id = q->offered[i]};
    msg_mongo_place *p = msg_mongo_last_met(s, &x.id);
    *known = p != NULL;
    if (!p)
      break;
    const size_t spot = spot_of(s, c, p);
    rc = msg_texts_note(&c->spots[spot].topics, q->offered_topics[i]) == MSG_OK
             ? add_picked(c, &x, spot, err)
             : msg_err_nomem(err);
  }
  return rc;
}

static int win_offered(msg_mongo_claiming *c, msg_list *out, msg_err *err) {
  int rc = MSG_OK;
  c->s = &c->spots[0].s;
  if (!c->claim->offers_likely_free) {
    c->among_offers = true;
    return play(c, out, err);
  }
  msg_mongo_claiming_hold(c, c->picked_count);
  for (size_t i = 0; rc == MSG_OK && i < c->spot_count; i++) {
    msg_mongo_claiming_go(c, i);
    rc = msg_mongo_indexes(c->s, c->u, err);
    c->now_ms = msg_mongo_now_ms(c->s->store);
    if (rc == MSG_OK)
      rc = win_at(c, i, err);
  }
  msg_mongo_claiming_let_go(c);
  return c->got.n ? hand_over(&c->got, out, err) : rc;
}

/* ---- what was predicted ---- */

static int win_predicted(msg_mongo_session *s, msg_mongo_claiming *c, msg_err *err) {
  int rc = ready(s, c, err);
  size_t spot = 0;
  while (spot < c->spot_count && c->spots[spot].s.place != c->prediction.place)
    spot++;
  if (rc != MSG_OK || spot == c->spot_count || !msg_mongo_prediction_fits(c))
    return rc;
  if ((rc = add_picked(c, &(msg_mongo_candidate){.id = c->prediction.id}, spot, err)) != MSG_OK)
    return rc;
  c->spots[spot].mortal = true;
  c->now_ms = msg_mongo_now_ms(s->store);
  msg_mongo_claiming_hold(c, 1);
  rc = win_at(c, spot, err);
  msg_mongo_claiming_let_go(c);
  return rc;
}

static int claim_with(msg_mongo_session *s, msg_mongo_claiming *c, void *out, msg_err *err) {
  if (c->claim->offered_count) {
    bool known = false;
    int rc = take_offered(s, c, &known, err);
    if (rc != MSG_OK || known)
      return rc == MSG_OK ? win_offered(c, out, err) : rc;
    claiming_clear(c);
  }
  if (c->trusts_prediction) {
    int rc = win_predicted(s, c, err);
    c->trusts_prediction = false;
    c->prediction = (msg_mongo_prediction){0};
    if (rc != MSG_OK || c->got.n > 0)
      return rc == MSG_OK ? hand_over(&c->got, out, err) : rc;
    claiming_clear(c);
  }
  int rc = ready(s, c, err);
  return rc == MSG_OK && c->spot_count ? play(c, out, err) : rc;
}

/* The spot that failed has lost its indexes: nothing was claimed yet. */
static bool has_lost(const msg_mongo_claiming *c, const msg_err *err) {
  return c->spot_count && msg_mongo_lost_indexes(c->s, c->u, err);
}

int msg_mongo_claiming_run(msg_session *base, msg_mongo_claiming *c, const char *what,
                           msg_mongo_claiming_fn work, void *arg, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  msg_err own = MSG_ERR_INIT;
  err = err ? err : &own;
  c->u = &u;
  msg_mongo_interest_claim(s, c->claim->pattern, c->claim->waits);
  int rc = msg_mongo_take_bounded(s, what, &u, err);
  if (rc != MSG_OK)
    return rc;
  if ((rc = msg_mongo_migrate_leases(s, &u, err)) == MSG_OK)
    rc = work(s, c, arg, err);
  if (rc != MSG_OK && has_lost(c, err)) {
    claiming_clear(c);
    rc = work(s, c, arg, err);
  }
  claiming_clear(c);
  msg_free(c->picked);
  msg_mongo_give(&u);
  return rc;
}

int msg_mongo_claim(msg_session *base, const msg_actor *actor, const msg_claim *claim,
                    msg_list *out, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  size_t before = out->n, bytes = 0;
  msg_mongo_claiming c = {.actor = actor, .claim = claim};
  msg_mongo_prediction_take(s, &c);
  int rc = msg_mongo_claiming_run(base, &c, "claim", claim_with, out, err);
  if (out->n > before)
    msg_mongo_prediction_keep(s, &c);
  if (rc == MSG_OK)
    msg_mongo_note_waits(s, out, before);
  for (size_t i = before; rc == MSG_OK && i < out->n; i++) {
    msg_mongo_note_due(s->store, s->queue, out->at[i].until_ms);
    if (msg_message_uses_sets(&out->at[i]))
      s->queue->uses_sets = true;
    bytes += out->at[i].value.n;
  }
  msg_mongo_runs_note_claim(s, bytes);
  if (rc == MSG_OK && out->n == before)
    msg_mongo_ask_due(s->store, s->queue);
  return rc;
}

static int peek_with(msg_mongo_session *s, msg_mongo_claiming *c, void *priority, msg_err *err) {
  int rc = ready(s, c, err);
  for (bool swept = false; rc == MSG_OK && c->spot_count > 0; swept = true) {
    bool tried = false, more = false;
    c->now_ms = msg_mongo_now_ms(s->store);
    rc = pick_everywhere(c, 1, &tried, err);
    if (rc != MSG_OK)
      return rc;
    if (c->picked_count > 0) {
      *(int64_t *)priority = c->picked[0].priority;
      return MSG_OK;
    }
    if (!swept)
      rc = sweep_after_miss(c, &more, err);
    if (!more)
      break;
  }
  return rc;
}

int msg_mongo_peek(msg_session *base, const msg_actor *actor, const msg_claim *claim,
                   int64_t *priority, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_claiming c = {.actor = actor, .claim = claim, .peeks = true};
  int rc = msg_mongo_claiming_run(base, &c, "claim", peek_with, priority, err);
  if (rc != MSG_OK || c.picked_count > 0)
    return rc;
  msg_mongo_ask_due(s->store, s->queue);
  return MSG_NOTFOUND;
}
