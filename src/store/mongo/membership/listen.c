/* listen.c - who listens to what. A process goes by its memory: which broadcasts a node has had is
 * told by their processed_by. Others read it in its nodes' participants; Java nodes tell it in
 * their answers to status requests. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/str.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"
#include "store/mongo/membership/listen.h"
#include "store/mongo/membership/membership.h"
#include "store/mongo/membership/presence.h"
#include "store/mongo/membership/presence_people.h"
#include "store/mongo/membership/status_answers.h"
#include "store/mongo/membership/tend.h"
#include "store/mongo/membership/watch_interest.h"

/* A new listener remembers the broadcasts of the last MSG_CLOCK_SKEW_MS that exist already, so that
 * it loses none that become visible later. Above this number, the youngest's time counts. */
#define BEFORE_MAX 256

static size_t find_locked(const msg_mongo_tend *t, const msg_mongo_queue *queue, const char *node,
                          const char *pattern) {
  size_t i = 0;
  for (; i < t->heard_count; i++) {
    const msg_mongo_heard *h = &t->heard[i];
    if (h->queue == queue && strcmp(h->node, node) == 0 && strcmp(h->pattern, pattern) == 0)
      break;
  }
  return i;
}

/* --- where a listener starts --------------------------------------------------------------- */

/* One that begins to listen now, looking at what is there. */
struct beginning {
  msg_mongo_session *s;
  const char *node;
  const msg_pattern *pattern;
  int64_t since_ms, youngest_ms, epoch_ms;
  msg_mongo_ids before;
  bool inherited;
};

static int note_visible(void *arg, const bson_t *doc, msg_err *err) {
  struct beginning *b = arg;
  msg_oid id;
  const char *topic = msg_mongo_get_text(doc, "topic");
  int64_t at_ms = msg_mongo_get_int(doc, "timestamp", 0);
  if (!topic)
    topic = msg_mongo_get_text(doc, "name");
  if (!topic || !msg_pattern_match(b->pattern, topic) || !msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  /* A broadcast from a clock that ran ahead must not move the start into the future. */
  if (at_ms > b->youngest_ms && at_ms <= msg_mongo_now_ms(b->s->store) + MSG_CLOCK_SKEW_MS)
    b->youngest_ms = at_ms;
  if (b->before.n > BEFORE_MAX)
    return MSG_OK;
  return msg_mongo_ids_add(&b->before, &id) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

/* Reads the pattern's broadcasts that are younger than since_ms. A delayed message has a younger
 * timestamp too, and only sq_topic skips it. A hint would fail in a collection without our indexes,
 * so the query leads the server to that index in two other ways:
 * - A wildcard gets a condition on the index's first key. Its null admits old nodes' messages.
 * - No index gives the order, so the server takes the plan that finishes first. It would otherwise
 *   judge each plan by its first rows, which come before the delayed messages. */
static int look_at(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  struct beginning *b = arg;
  const bool exact = msg_pattern_kind_of(b->pattern) == MSG_PATTERN_EXACT;
  msg_auto_bson *filter = MSG_BSON({
    "timestamp": {"$gt": Long(b->since_ms)}, "exclusive": {"$ne": true},
    ...Take(msg_mongo_unaddressed(at->queue->layout, "recipients")),
    If(exact) "topic": Text(msg_pattern_text(b->pattern))});
  if (!exact) {
    msg_texts cover = {0};
    const int rc = msg_pattern_cover(b->pattern, &cover);
    msg_mongo_append_cover(filter, "topic", &cover, true);
    msg_texts_clear(&cover);
    if (rc != MSG_OK)
      return msg_err_nomem(err);
  }
  msg_auto_bson *opts =
      MSG_BSON({
    "projection": {"topic": 1, "name": 1, "timestamp": 1},
    "sort": {"timestamp": 1, "name": 1}, "allowDiskUse": true});
  msg_mongo_append_durable(at->store, opts);
  return msg_mongo_each(u, at->names.messages, "listen", filter, opts, note_visible, b, err);
}

static int64_t start_of(const struct beginning *b) {
  return b->since_ms > b->youngest_ms ? b->since_ms : b->youngest_ms;
}

static int begin_now(struct beginning *b, msg_err *err) {
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(b->s, "listen", &u, err);
  if (rc != MSG_OK)
    return rc;
  msg_mongo_places places = {0};
  int64_t now_ms = msg_mongo_now_ms(b->s->store);
  b->since_ms = now_ms - MSG_CLOCK_SKEW_MS;
  b->epoch_ms = now_ms - msg_clock_mono_ms();
  rc = msg_mongo_places_of(b->s, &u, b->pattern, NULL, &places, err);
  if (rc == MSG_OK)
    rc = msg_mongo_places_each(b->s, &u, &places, look_at, b, err);
  if (rc == MSG_OK && b->before.n > BEFORE_MAX) {
    b->since_ms = start_of(b);
    msg_mongo_ids_clear(&b->before);
  }
  msg_mongo_places_clear(&places);
  msg_mongo_give(&u);
  return rc;
}

static msg_oid *copy_ids(const msg_oid *ids, size_t n) {
  msg_oid *copy = msg_alloc((n + 1) * sizeof *copy);
  if (copy && n > 0)
    memcpy(copy, ids, n * sizeof *copy);
  return copy;
}

/* An exact topic that an earlier pattern covers has been listened to since then. */
static int covered_since(struct beginning *b, bool *found_out, msg_err *err) {
  msg_mongo_tend *t = b->s->store->tend;
  const msg_mongo_heard *first = NULL;
  msg_oid *before = NULL;
  *found_out = false;
  if (msg_pattern_kind_of(b->pattern) != MSG_PATTERN_EXACT)
    return MSG_OK;
  msg_mutex_lock(t->mtx);
  for (size_t i = 0; i < t->heard_count; i++) {
    const msg_mongo_heard *h = &t->heard[i];
    if (h->queue != b->s->queue || strcmp(h->node, b->node) != 0 ||
        !msg_pattern_match(h->compiled, msg_pattern_text(b->pattern)) ||
        (first && h->since_ms >= first->since_ms))
      continue;
    first = h;
  }
  if (first && (before = copy_ids(first->before, first->before_count))) {
    b->since_ms = first->since_ms;
    b->youngest_ms = first->start_ms;
    b->epoch_ms = first->epoch_ms;
    b->inherited = first->before_count > 0;
    b->before = (msg_mongo_ids){before, first->before_count, first->before_count + 1};
  }
  msg_mutex_unlock(t->mtx);
  *found_out = first != NULL;
  return first && !before ? msg_err_nomem(err) : MSG_OK;
}

/* --- listen, unlisten ---------------------------------------------------------------------- */

static bool is_heard_locked(const msg_mongo_tend *t, const msg_mongo_queue *queue,
                            const char *pattern) {
  for (size_t i = 0; i < t->heard_count; i++)
    if (t->heard[i].queue == queue && strcmp(t->heard[i].pattern, pattern) == 0)
      return true;
  return false;
}

/* Takes `compiled` and b's ids over. MSG_EXISTS: another thread was faster. */
static int add(msg_mongo_session *s, const char *node, msg_pattern *compiled, struct beginning *b,
               msg_err *err) {
  msg_mongo_tend *t = s->store->tend;
  msg_mongo_heard h = {s->queue,    msg_strdup(node), msg_strdup(msg_pattern_text(compiled)),
                       compiled,    b->since_ms,      b->before.at,
                       b->before.n, start_of(b),      b->epoch_ms,
                       b->inherited};
  int rc = h.node && h.pattern ? MSG_OK : MSG_NOMEM;
  msg_mutex_lock(t->mtx);
  if (rc == MSG_OK && find_locked(t, s->queue, node, h.pattern) < t->heard_count)
    rc = MSG_EXISTS;
  bool widens = !is_heard_locked(t, s->queue, msg_pattern_text(compiled));
  if (rc == MSG_OK)
    rc = msg_grow(&t->heard, &t->heard_cap, t->heard_count + 1, sizeof *t->heard);
  if (rc == MSG_OK) {
    t->heard[t->heard_count++] = h;
    t->heard_version++;
  }
  msg_mutex_unlock(t->mtx);
  if (rc == MSG_OK && widens)
    msg_mongo_interest_widen(s->store);
  if (rc == MSG_OK)
    return MSG_OK;
  msg_mongo_heard_clear(&h);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

static bool is_known(msg_mongo_session *s, const char *node, const char *pattern) {
  msg_mongo_tend *t = s->store->tend;
  msg_mutex_lock(t->mtx);
  bool known = find_locked(t, s->queue, node, pattern) < t->heard_count;
  msg_mutex_unlock(t->mtx);
  return known;
}

int msg_mongo_listen_to(msg_session *base, const msg_actor *actor, const char *pattern,
                        bool catch_up, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  struct beginning b = {.s = s, .node = actor->node, .since_ms = INT64_MIN};
  msg_pattern *compiled;
  if (is_known(s, actor->node, pattern))
    return MSG_EXISTS;
  int rc = msg_pattern_new(pattern, &compiled, err);
  if (rc != MSG_OK)
    return rc;
  bool covered = false;
  b.pattern = compiled;
  if (!catch_up)
    rc = covered_since(&b, &covered, err);
  if (rc == MSG_OK && !catch_up && !covered)
    rc = begin_now(&b, err);
  if (rc == MSG_OK) {
    rc = add(s, actor->node, compiled, &b, err);
    if (rc == MSG_OK)
      msg_mongo_presence_tell(s, actor->node, pattern, true, start_of(&b));
    return rc;
  }
  msg_mongo_ids_clear(&b.before);
  msg_pattern_free(compiled);
  return rc;
}

int msg_mongo_unlisten(msg_session *base, const msg_actor *actor, const char *pattern,
                       msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_tend *t = s->store->tend;
  msg_mongo_heard old = {0};
  msg_mutex_lock(t->mtx);
  size_t i = find_locked(t, s->queue, actor->node, pattern);
  if (i < t->heard_count) {
    old = t->heard[i];
    t->heard_count--;
    t->heard_version++;
    memmove(&t->heard[i], &t->heard[i + 1], (t->heard_count - i) * sizeof *t->heard);
  }
  msg_mutex_unlock(t->mtx);
  if (!old.node)
    return msg_err_set(err, MSG_NOTFOUND, "node '%s' does not listen to '%s'",
                       msg_show(actor->node).s, msg_show(pattern).s);
  msg_mongo_heard_clear(&old);
  msg_mongo_presence_tell(s, actor->node, pattern, false, 0);
  return MSG_OK;
}

/* --- looking ------------------------------------------------------------------------------- */

/* If the server's clock was set back, the listener's start moves back with it. Otherwise new
 * broadcasts would seem to be older than the listener. */
static int64_t corrected_since_ms(const msg_mongo_heard *h, int64_t epoch_ms) {
  if (h->since_ms == INT64_MIN)
    return INT64_MIN;
  int64_t back_ms = h->epoch_ms - epoch_ms;
  return back_ms > MSG_CLOCK_SKEW_MS / 2 ? h->since_ms - back_ms : h->since_ms;
}

int msg_mongo_listens(msg_mongo_session *s, const char *node, const msg_pattern *only,
                      msg_mongo_listen **out, size_t *n, msg_err *err) {
  msg_mongo_tend *t = s->store->tend;
  const int64_t mono_ms = msg_clock_mono_ms(), epoch_ms = msg_mongo_now_ms(s->store) - mono_ms;
  msg_mutex_lock(t->mtx);
  msg_mongo_listen *list = msg_zalloc((t->heard_count + 1) * sizeof *list);
  size_t count = 0;
  bool ok = list != NULL;
  for (size_t i = 0; ok && i < t->heard_count; i++) {
    const msg_mongo_heard *h = &t->heard[i];
    if (h->queue != s->queue || strcmp(h->node, node) != 0 ||
        (only && strcmp(h->pattern, msg_pattern_text(only)) != 0))
      continue;
    list[count] = (msg_mongo_listen){msg_pattern_ref(h->compiled),
                                     corrected_since_ms(h, epoch_ms),
                                     copy_ids(h->before, h->before_count),
                                     h->before_count,
                                     h->inherited,
                                     NULL};
    ok = list[count].before != NULL;
    count++;
  }
  msg_mutex_unlock(t->mtx);
  if (!ok) {
    msg_mongo_listens_free(list, count);
    return msg_err_nomem(err);
  }
  *out = list;
  *n = count;
  return MSG_OK;
}

void msg_mongo_listens_free(msg_mongo_listen *l, size_t n) {
  for (size_t i = 0; l && i < n; i++) {
    msg_pattern_free(l[i].pattern);
    msg_free(l[i].before);
  }
  msg_free(l);
}

/* A copy of what the queue's nodes listen to: no callback runs under the lock. */
static int copy_all(msg_mongo_session *s, msg_listener **out, size_t *n) {
  msg_mongo_tend *t = s->store->tend;
  msg_mutex_lock(t->mtx);
  msg_listener *list = msg_zalloc((t->heard_count + 1) * sizeof *list);
  size_t count = 0;
  bool ok = list != NULL;
  for (size_t i = 0; ok && i < t->heard_count; i++) {
    const msg_mongo_heard *h = &t->heard[i];
    if (h->queue != s->queue)
      continue;
    list[count] = (msg_listener){msg_strdup(h->node), msg_strdup(h->pattern), true};
    ok = list[count].node && list[count].pattern;
    count++;
  }
  msg_mutex_unlock(t->mtx);
  *out = list;
  *n = count;
  return ok ? MSG_OK : MSG_NOMEM;
}

/* --- what others tell ---------------------------------------------------------------------- */

struct telling {
  msg_mongo_session *s;
  const msg_mongo_own *own; /* this process's */
  size_t own_count;
  msg_listener_fn fn;
  void *arg;
  msg_texts answered; /* These Java nodes have named their topics. */
  bool has_unknown;
};

static bool is_own(const struct telling *t, const char *node) {
  for (size_t i = 0; i < t->own_count; i++)
    if (strcmp(t->own[i].row.node, node) == 0)
      return true;
  return false;
}

/* The participants come after the answers. */
static int tell_participant(void *arg, const bson_t *doc, msg_err *err) {
  struct telling *t = arg;
  const char *node = msg_mongo_get_text(doc, "_id");
  bson_iter_t pattern;
  int rc = MSG_OK;
  (void)err;
  if (!node || is_own(t, node) || !msg_mongo_is_alive(t->s, doc))
    return MSG_OK;
  if (!msg_mongo_get_array(doc, "sq.listens", &pattern)) {
    t->has_unknown |= !msg_texts_have(&t->answered, node);
    return MSG_OK;
  }
  while (rc == MSG_OK && bson_iter_next(&pattern)) {
    if (!BSON_ITER_HOLDS_UTF8(&pattern))
      continue;
    msg_listener row = {(char *)node, (char *)bson_iter_utf8(&pattern, NULL), true};
    rc = t->fn(t->arg, &row);
  }
  return rc;
}

static int tell_answer(void *arg, const msg_mongo_answer *a, msg_err *err) {
  struct telling *t = arg;
  bson_iter_t topic = a->topics;
  int rc = msg_texts_add(&t->answered, a->node) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  while (rc == MSG_OK && !is_own(t, a->node) && bson_iter_next(&topic)) {
    msg_listener row = {(char *)a->node, (char *)bson_iter_key(&topic), true};
    if (strcmp(row.pattern, MSG_MONGO_STATUS_TOPIC) != 0)
      rc = t->fn(t->arg, &row);
  }
  return rc;
}

static int tell_all(msg_mongo_session *s, msg_listener_fn fn, void *arg, bool *has_unknown,
                    msg_err *err) {
  msg_mongo_own *own = NULL;
  msg_mongo_use u;
  struct telling t = {.s = s, .fn = fn, .arg = arg};
  int rc = msg_mongo_own_list(s->store, s->queue, &own, &t.own_count, err);
  if (rc == MSG_OK)
    rc = msg_mongo_take_for_call(s, "listeners", &u, err);
  if (rc == MSG_OK) {
    t.own = own;
    rc = msg_mongo_answers_and_listeners(s, &u, tell_answer, tell_participant, &t, err);
    msg_mongo_give(&u);
  }
  *has_unknown = t.has_unknown;
  msg_texts_clear(&t.answered);
  msg_mongo_own_free(own, t.own_count);
  return rc;
}

int msg_mongo_known_listeners(msg_mongo_session *s, msg_listener_fn fn, void *arg,
                              bool *has_unknown, msg_err *err) {
  msg_listener *list = NULL;
  size_t n = 0;
  int rc = copy_all(s, &list, &n);
  if (rc != MSG_OK)
    msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = fn(arg, &list[i]);
  for (size_t i = 0; i < n; i++) {
    msg_free(list[i].node);
    msg_free(list[i].pattern);
  }
  msg_free(list);
  return rc == MSG_OK ? tell_all(s, fn, arg, has_unknown, err) : rc;
}

int msg_mongo_listeners(msg_session *base, msg_listener_fn fn, void *arg, msg_err *err) {
  return msg_mongo_known_listeners((msg_mongo_session *)base, fn, arg, &(bool){}, err);
}
