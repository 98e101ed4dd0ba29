#include "store/mongo/watch/watch_upkeep.h"

#include "base/clock.h"
#include "store/mongo/admin/counters.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/deadline.h"
#include "store/mongo/lifecycle/finished.h"
#include "store/mongo/lifecycle/group.h"
#include "store/mongo/lifecycle/sets.h"
#include "store/mongo/lifecycle/sweep.h"
#include "store/mongo/lifecycle/timers.h"
#include "store/mongo/membership/lane.h"
#include "store/mongo/membership/presence.h"
#include "store/mongo/membership/tend.h"
#include "store/mongo/membership/watch_interest.h"
#include "store/mongo/watch/registry.h"

#define REFRESH_MS 10000 /* what is due next is asked again: claims of others are not heard; and */
#define ASKED_MS   1000  /* that soon when a claim here found nothing */
/* The server is asked what the stream does not report, at the end of the round that passes this. */
#define CHECK_MS (2000 - MSG_MONGO_ROUND_MS / 2)
#define RETRY_MS 1000 /* what is due and could not be moved, or could not be asked for */
#define BACKLOG  200  /* messages moved by one sweep */

enum { PUBLISH_MS = 1000, PUBLISH_TIMEOUT_MS = 2000 };

static int64_t now_of(const msg_mongo_upkeep *k) {
  return msg_mongo_now_ms(k->session->store);
}

static void at_latest(int64_t *at_ms, int64_t ms) {
  if (ms < *at_ms)
    *at_ms = ms;
}

/* Asks for the next deadline; again soon, if it could not be asked. */
static void ask(msg_mongo_upkeep *k) {
  int64_t at_ms = MSG_NEVER, noted_ms = msg_mongo_take_due(k->session->store, k->session->queue);
  if (msg_mongo_deadline_tended(k->session, &at_ms, NULL) != MSG_OK)
    at_ms = now_of(k) + RETRY_MS;
  at_latest(&at_ms, noted_ms);
  k->due_ms = at_ms;
  k->asked_ms = msg_clock_mono_ms();
  k->asked = false;
}

static void refresh(msg_mongo_upkeep *k, bool streams) {
  ask(k);
  k->refresh_ms = k->asked_ms + REFRESH_MS;
  if (!streams) /* no word of a drop comes */
    msg_mongo_upkeep_lanes(k);
}

struct sweeping {
  const msg_mongo_upkeep *k;
  int64_t end_ms; /* monotonic */
  bool has_swept, moved;
};

/* In a busy queue something falls due during every sweep, and nobody reads the stream meanwhile:
 * it goes on only behind a backlog, and not for long. */
static int sweep_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  struct sweeping *w = arg;
  int moved, rc = MSG_OK;
  w->has_swept = true;
  for (bool more = true; more && !atomic_load(w->k->stop);) {
    rc = msg_mongo_sweep(at, u, &moved, err);
    w->moved = w->moved || moved > 0;
    more = moved >= BACKLOG && msg_clock_mono_ms() < w->end_ms;
  }
  return rc;
}

/* Moves what is due, or a part of it. False: nothing was moved. */
static bool sweep(msg_mongo_upkeep *k) {
  struct sweeping w = {.k = k, .end_ms = msg_clock_mono_ms() + MSG_MONGO_ROUND_MS};
  msg_mongo_use u;
  if (msg_mongo_take(k->session->store, "sweep", &u, NULL) == MSG_OK)
    msg_mongo_everywhere(k->session, &u, sweep_at, &w, NULL);
  msg_mongo_give(&u);
  return w.moved;
}

/* The stream does not report that a Java node has freed a lock, that a lease was shortened, or
 * that a job has expired. One query finds all of those for the claims that wait in this process.
 * Returns whether they should look. */
static bool check_for_claims(msg_mongo_upkeep *k) {
  msg_mongo_use u;
  struct sweeping w = {.k = k};
  msg_auto_bson *ready = MSG_BSON({"exclusive": true, "processed_by": {"$in": [null, []]}});
  k->check_ms = msg_clock_mono_ms() + CHECK_MS;
  if (!msg_mongo_interest_claimed(k->session, ready) ||
      msg_mongo_take(k->session->store, "watch", &u, NULL) != MSG_OK)
    return false;
  if (!bson_has_field(ready, "topic"))
    msg_mongo_append_any_topic(ready);
  msg_auto_bson *due = msg_mongo_due_filter(now_of(k));
  msg_mongo_wherever_any(k->session, &u, (const bson_t *[]){ready, due}, 2, sweep_at, &w, NULL);
  msg_mongo_give(&u);
  return w.has_swept;
}

/* A group whose head went without our doing: nobody else may call the next. True: one goes on. */
static bool tend_groups(msg_mongo_upkeep *k) {
  int moved = 0;
  msg_mongo_sweep_groups(k->session, &moved, NULL);
  return moved > 0;
}

/* Returns whether a waiting job was moved. Only a refresh asks whether the queue has any sets. */
static bool tend_sets(msg_mongo_upkeep *k, bool refreshes) {
  msg_mongo_use u;
  if ((!refreshes && !k->session->queue->uses_sets) ||
      msg_mongo_take(k->session->store, "look at sets", &u, NULL) != MSG_OK)
    return false;
  msg_mongo_sets_detect(k->session, &u, NULL);
  bool moved = msg_mongo_sets_sweep(k->session, &u);
  msg_mongo_give(&u);
  return moved;
}

static int look_grouped(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  (void)arg;
  return msg_mongo_is_grouped(at) ? MSG_OK : msg_mongo_look_grouped(at, u, err);
}

static void look_for_groups(msg_mongo_upkeep *k) {
  msg_mongo_use u;
  msg_auto_bson *head = MSG_BSON({"topic": {"$gt": ""}, "sq.head": true});
  if (msg_mongo_take(k->session->store, "look at groups", &u, NULL) == MSG_OK)
    msg_mongo_wherever(k->session, &u, head, look_grouped, NULL, NULL);
  msg_mongo_give(&u);
}

/* The others shall know whether claims wait here, and we of theirs. */
static void beat(msg_mongo_upkeep *k, bool claims) {
  msg_mongo_use u;
  if (msg_mongo_take(k->session->store, "announce", &u, NULL) == MSG_OK) {
    if (msg_mongo_heartbeat(k->session, &u, NULL) == MSG_OK &&
        msg_mongo_withdraw_closed(k->session, &u, NULL) == MSG_OK &&
        msg_clock_mono_ms() >= k->beat_ms)
      msg_mongo_indexes_repair(k->session, &u, &k->repair_turn);
  }
  msg_mongo_give(&u);
  k->claims = claims;
  k->beat_ms = msg_clock_mono_ms() + msg_mongo_beat_ms(k->session);
  k->rivals_ms = 0;
}

/* Workers mostly start together, so a new one asks at growing intervals until the heartbeats take
 * over. */
static void load_rivals(msg_mongo_upkeep *k) {
  msg_mongo_use u;
  if (msg_mongo_take(k->session->store, "watch", &u, NULL) == MSG_OK)
    msg_mongo_rivals_load(k->session, &u, &k->rivals, NULL);
  msg_mongo_give(&u);
  if (k->rivals_pause_ms < msg_mongo_beat_ms(k->session))
    k->rivals_pause_ms += k->rivals_pause_ms + RETRY_MS;
  k->rivals_ms = msg_clock_mono_ms() + k->rivals_pause_ms;
}

/* Lanes of ours that somebody dropped, hastily, are made anew, and their keepers renewed. */
static void keep_lanes(msg_mongo_upkeep *k) {
  msg_mongo_use u;
  bool kept = false;
  if (msg_mongo_take(k->session->store, "watch", &u, NULL) == MSG_OK)
    kept = msg_mongo_lanes_keep(k->session, &u, NULL) == MSG_OK;
  msg_mongo_give(&u);
  k->lanes_ms = msg_clock_mono_ms() + (kept ? MSG_MONGO_RENEW_MS : RETRY_MS);
}

static void drop_ended_lanes(msg_mongo_upkeep *k) {
  msg_mongo_session *s = k->session;
  msg_mongo_use u;
  k->ended_lanes_ms = MSG_NEVER;
  if (!s->queue->layout->lanes || !s->sweeps || k->settings->read_only ||
      msg_mongo_take(s->store, "drop lane", &u, NULL) != MSG_OK)
    return;
  if (msg_mongo_lanes_drop_ended(s, &u))
    k->ended_lanes_ms = msg_clock_mono_ms() + RETRY_MS;
  msg_mongo_give(&u);
}

static msg_mongo_session with_short_timeout(const msg_mongo_upkeep *k) {
  msg_mongo_session hurried = *k->session;
  if (hurried.write_timeout_ms > PUBLISH_TIMEOUT_MS)
    hurried.write_timeout_ms = PUBLISH_TIMEOUT_MS;
  return hurried;
}

static void sweep_steps(msg_mongo_upkeep *k) {
  msg_mongo_session hurried = with_short_timeout(k);
  msg_mongo_steps_sweep(&hurried, &k->steps);
}

static void publish(msg_mongo_upkeep *k) {
  msg_mongo_session hurried = with_short_timeout(k);
  (void)msg_mongo_counters_publish(&hurried, NULL);
  k->publish_ms = msg_clock_mono_ms() + PUBLISH_MS;
}

/* The server's TTL monitor removes expired broadcasts once a minute, uncounted. A process with
 * listeners tries to come first, and tries every second while broadcasts are being missed. */
static void sweep_for_listeners(msg_mongo_upkeep *k) {
  msg_mongo_tend *t = k->session->store->tend;
  bool missing = atomic_exchange(&k->session->queue->events->found_missed, false);
  msg_mutex_lock(t->mtx);
  bool listens = t->heard_count > 0;
  msg_mutex_unlock(t->mtx);
  if (!listens || (!missing && msg_clock_mono_ms() < k->expiry_ms))
    return;
  msg_mongo_use u;
  struct sweeping w = {.k = k, .end_ms = missing ? msg_clock_mono_ms() + MSG_MONGO_ROUND_MS : 0};
  msg_auto_bson *expired = MSG_BSON({"delete_at": {"$lte": Date(now_of(k))}});
  if (msg_mongo_take(k->session->store, "sweep", &u, NULL) == MSG_OK)
    msg_mongo_wherever(k->session, &u, expired, sweep_at, &w, NULL);
  msg_mongo_give(&u);
  k->expiry_ms = msg_clock_mono_ms() + REFRESH_MS;
}

void msg_mongo_upkeep_finish(msg_mongo_upkeep *k) {
  if (!k->session)
    return;
  publish(k);
  if (!k->steps.due_ms) /* A short script may end before its first sweep. */
    sweep_steps(k);
}

bool msg_mongo_upkeep_tend(msg_mongo_upkeep *k, bool streams) {
  int64_t mono_ms = msg_clock_mono_ms();
  bool claims = msg_mongo_interest_claims(k->session);
  if (mono_ms >= k->beat_ms || mono_ms >= k->ended_lanes_ms)
    drop_ended_lanes(k); /* It needs the participants that the heartbeat prunes. */
  if (mono_ms >= k->beat_ms || claims != k->claims)
    beat(k, claims);
  if (claims && mono_ms >= k->rivals_ms)
    load_rivals(k);
  if (atomic_exchange(&k->lanes_doubted, false) || mono_ms >= k->lanes_ms)
    keep_lanes(k);
  msg_mongo_registry_tend(k->session);
  sweep_steps(k);
  if (mono_ms >= k->publish_ms) {
    msg_mongo_session hurried = with_short_timeout(k);
    msg_mongo_finished_remove_all(&hurried, mono_ms + MSG_MONGO_ROUND_MS);
    sweep_for_listeners(k);
    publish(k);
  }
  at_latest(&k->due_ms, msg_mongo_take_due(k->session->store, k->session->queue));
  k->asked = msg_mongo_take_asked(k->session->store, k->session->queue) || k->asked;
  bool due = now_of(k) >= k->due_ms;
  if (due) {
    bool moved = sweep(k);
    ask(k);
    if (!moved && now_of(k) >= k->due_ms) /* it could not be moved */
      k->due_ms = now_of(k) + RETRY_MS;
  } else if (k->asked && mono_ms >= k->asked_ms + ASKED_MS) {
    ask(k);
  }
  bool called = tend_groups(k) || (due && !streams); /* which tell what the sweep moved */
  called = tend_sets(k, mono_ms >= k->refresh_ms) || called;
  if (mono_ms >= k->check_ms)
    called = check_for_claims(k) || called;
  if (mono_ms >= k->refresh_ms) {
    refresh(k, streams);
    look_for_groups(k);
  }
  return called;
}

int64_t msg_mongo_upkeep_pause_ms(const msg_mongo_upkeep *k, int64_t deadline_mono_ms) {
  int64_t mono_ms = msg_clock_mono_ms(), ms = MSG_MONGO_ROUND_MS;
  at_latest(&ms, deadline_mono_ms - mono_ms);
  at_latest(&ms, k->refresh_ms - mono_ms);
  at_latest(&ms, k->beat_ms - mono_ms);
  if (k->lanes_ms != MSG_NEVER)
    at_latest(&ms, k->lanes_ms - mono_ms);
  if (k->asked)
    at_latest(&ms, k->asked_ms + ASKED_MS - mono_ms);
  if (k->due_ms != MSG_NEVER)
    at_latest(&ms, k->due_ms - now_of(k));
  return ms < 1 ? 1 : ms;
}

void msg_mongo_upkeep_lanes(msg_mongo_upkeep *k) {
  atomic_store(&k->lanes_doubted, k->session->queue->layout->lanes);
}

void msg_mongo_upkeep_begin(msg_mongo_upkeep *k, msg_mongo_session *session,
                            const msg_settings *settings, const atomic_bool *stop) {
  k->session = session;
  k->settings = settings;
  k->stop = stop;
  k->publish_ms = msg_clock_mono_ms() + PUBLISH_MS;
  k->expiry_ms = msg_clock_mono_ms() + REFRESH_MS;
  k->due_ms = k->lanes_ms = MSG_NEVER;
  k->beat_ms = msg_clock_mono_ms() + msg_mongo_beat_ms(session);
  msg_mongo_upkeep_lanes(k);
}

void msg_mongo_upkeep_clear(msg_mongo_upkeep *k) {
  msg_texts_clear(&k->rivals);
}
