/* claim_window.c - keeps the claims of several processes from all marking the same first jobs.
 *
 * A process remembers a window for each topic or pattern that it claims. Lost races widen it, and
 * wins narrow it. A round of a claim takes a random batch of the window. */
#include "base/clock.h"
#include "base/process.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/membership/watch_interest.h"

#define WINDOW_FIRST   8    /* The window opens with this many batches. */
#define WINDOW_MAX     64   /* batches */
#define FORGET_MS      3000 /* The window closes after this long without a sign of a rival. */
#define WINS_TO_NARROW 16   /* A win takes this part off the window. */
#define FIRST_EVERY    8    /* One in this many rounds takes the first batch, so no job starves. */

/* A claim that has lost this many rounds also chooses among less urgent jobs. Otherwise a distant
 * worker would never win if each job has a priority of its own. */
#define STRICT_LOSSES 32

/* Locks the table of patterns. The result is NULL if there was no memory for the claim's entry. */
static msg_mongo_window *lock_window(const msg_mongo_claiming *c) {
  const msg_mongo_session *s = c->s;
  msg_mutex_lock(s->store->tend->mtx);
  struct msg_mongo_claimed *claimed =
      msg_mongo_claimed_locked(s->store->tend, s->queue, msg_pattern_text(c->claim->pattern));
  if (!claimed)
    return NULL;
  if (msg_clock_mono_ms() >= claimed->window.forget_ms)
    claimed->window = (msg_mongo_window){.batches = 1};
  return &claimed->window;
}

size_t msg_mongo_window_rivals(const msg_mongo_claiming *c) {
  const msg_mongo_window *w = lock_window(c);
  size_t batches = w ? (size_t)w->batches : 1;
  msg_mutex_unlock(c->s->store->tend->mtx);
  return (batches + 1) / 2;
}

size_t msg_mongo_window_draw(const msg_mongo_claiming *c) {
  msg_mongo_window *w = lock_window(c);
  size_t batches = w && ++w->rounds % FIRST_EVERY != 0 ? (size_t)w->batches : 1;
  msg_mutex_unlock(c->s->store->tend->mtx);
  uint32_t random = 0;
  if (batches > 1)
    msg_process_random(&random, sizeof random);
  return random % batches;
}

/* A wide window makes losses rare. Rivals then show by taking the first job that a round has
 * left. */
static void note_first(const msg_mongo_claiming *c, bool leaves_it) {
  msg_mongo_window *w = lock_window(c);
  if (w && !msg_oid_is_zero(&w->left) && msg_oid_cmp(&w->left, &c->picked->id) != 0)
    w->forget_ms = msg_clock_mono_ms() + FORGET_MS;
  if (w)
    w->left = leaves_it ? c->picked->id : (msg_oid){0};
  msg_mutex_unlock(c->s->store->tend->mtx);
}

void msg_mongo_window_choose(msg_mongo_claiming *c, size_t count, size_t batch) {
  if (c->picked_count == 0)
    return;
  size_t among = c->picked_count;
  while (c->losses < STRICT_LOSSES && among > 0 &&
         c->picked[among - 1].priority != c->picked[0].priority)
    among--;
  msg_mongo_candidate *chosen = c->picked + (among > count ? batch % (among / count) * count : 0);
  note_first(c, chosen != c->picked);
  for (size_t i = 0; chosen != c->picked && i < count; i++) {
    msg_mongo_candidate front = c->picked[i];
    c->picked[i] = chosen[i];
    chosen[i] = front;
  }
}

/* One loss does not open the window, because a lone worker also loses a job that is cancelled. */
static void widen(msg_mongo_window *w) {
  if (w->batches >= 2)
    w->batches = 2 * w->batches < WINDOW_MAX ? 2 * w->batches : WINDOW_MAX;
  else if (w->lost_last)
    w->batches = WINDOW_FIRST;
  w->forget_ms = msg_clock_mono_ms() + FORGET_MS;
}

void msg_mongo_window_adapt(const msg_mongo_claiming *c) {
  if (c->picked_count == 0)
    return;
  bool lost = 10 * c->got.n < 9 * c->picked_count; /* Even a small overlap repeats a batch. */
  msg_mongo_window *w = lock_window(c);
  if (w) {
    if (lost)
      widen(w);
    else
      w->batches -= (w->batches - 1) / WINS_TO_NARROW;
    w->lost_last = lost;
  }
  msg_mutex_unlock(c->s->store->tend->mtx);
}
