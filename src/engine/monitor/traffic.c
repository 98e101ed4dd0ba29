#include "engine/monitor/traffic.h"

#include <string.h>

#include "base/mem.h"
#include "engine/monitor/traffic_table.h"
#include "engine/node/node_int.h"

enum {
  ROWS_MAX = 1000,      /* A feed stops soon after it has caused this many rows, ... */
  BYTES_MAX = 16 << 20, /* ... or this much content. */
  ROUND_MS = 250,       /* A wait notices an interrupt this late. Each round costs a round trip. */
  CATCH_UP_MS = 1000    /* Skipping other topics may prolong a call by this much. */
};

typedef msg_traffic_entry entry;

struct msg_traffic {
  msg_feed_sink sink;
  msg_pattern *pattern;
  msg_feed *feed; /* This is NULL before the start. */
  bool is_lost;   /* The feed has to be opened again. */
  bool nomem;     /* A change was dropped for lack of memory, and no row says so yet. */
  msg_traffic_row *rows;
  size_t next, n, cap, bytes; /* The rows from `next` on have not been taken. */
  msg_traffic_table table;
};

/* --- rows ---------------------------------------------------------------------------------- */

static void set_text(msg_traffic *t, char **field, const char *text) {
  msg_free(*field);
  *field = msg_strdup(text);
  t->nomem |= text && !*field;
}

/* Takes the message over. */
static void add_row(msg_traffic *t, const char *event, const char *kind, int64_t at_ms,
                    msg_message *m) {
  t->nomem = t->nomem || msg_grow(&t->rows, &t->cap, t->n + 1, sizeof *t->rows) != MSG_OK;
  if (t->nomem) {
    msg_message_clear(m);
    return;
  }
  t->bytes += msg_message_bytes(m);
  t->rows[t->n++] = (msg_traffic_row){event, kind, at_ms, *m};
  msg_message_init(m);
  t->sink.is_full = t->n >= ROWS_MAX || t->bytes >= BYTES_MAX;
}

static void add_gap(msg_traffic *t, const char *text) {
  msg_message m = MSG_MESSAGE_INIT;
  const msg_value value = msg_value_text(text);
  t->nomem |= msg_value_copy(&m.value, &value) != MSG_OK;
  add_row(t, "missed", NULL, msg_clock_now_ms(), &m);
}

static bool has_expired(const entry *e, int64_t at_ms) {
  return e->expires_ms > 0 && at_ms >= e->expires_ms;
}

static void add_job_row(msg_traffic *t, entry *e, const char *event, int64_t at_ms) {
  msg_message m = MSG_MESSAGE_INIT;
  m.id = e->job.id;
  m.since_ms = e->changed_ms;
  e->changed_ms = at_ms;
  set_text(t, &m.topic, e->topic);
  set_text(t, &m.sender, e->owner);
  if (strcmp(event, "removed") == 0 && has_expired(e, at_ms))
    m.value = msg_value_text("expired");
  add_row(t, event, "job", at_ms, &m);
}

bool msg_traffic_take(msg_traffic *t, msg_traffic_row *out) {
  if (t->next == t->n)
    return false;
  *out = t->rows[t->next++];
  if (t->next == t->n) {
    t->next = t->n = t->bytes = 0;
    t->sink.is_full = false;
  }
  return true;
}

/* --- messages ------------------------------------------------------------------------------ */

static const char *kind_of(const msg_message *m) {
  if (!msg_oid_is_zero(&m->in_answer_to))
    return "answer";
  return m->exclusive ? "job" : m->recipient_count > 0 ? "direct" : "broadcast";
}

/* `m` needs only a topic and its kind. Returns NULL when memory is out. */
static entry *remember(msg_traffic *t, msg_feed_job job, const msg_message *m) {
  const bool is_job = strcmp(kind_of(m), "job") == 0;
  if (!is_job)
    job.state = m->state == MSG_STATE_DELAYED ? MSG_FEED_WAITING : MSG_FEED_DONE;
  entry *e = msg_traffic_add(&t->table, &job);
  t->nomem |= !e;
  if (!e)
    return NULL;
  e->is_job = is_job;
  e->sent_ms = m->timestamp_ms;
  e->expires_ms = m->delete_at_ms;
  e->changed_ms = m->deliver_at_ms > m->timestamp_ms ? m->deliver_at_ms : m->timestamp_ms;
  e->deletes_when_done = m->delete_after_processing;
  set_text(t, &e->topic, is_job ? m->topic : NULL);
  return e;
}

/* A finished message's id may be used again. Java nodes date each recipient's copy anew. */
static bool is_same_message(const entry *e, const msg_message *m) {
  return !msg_traffic_is_finished(e) || e->sent_ms == m->timestamp_ms || m->recipient_count > 1;
}

static void note_stored(msg_traffic *t, entry *e, const msg_feed_change *c) {
  msg_message *m = c->message;
  if (e && is_same_message(e, m)) {
    e->job.place = c->place;
    return;
  }
  if (e)
    msg_traffic_remove(&t->table, e);
  if (!msg_pattern_match(t->pattern, m->topic))
    return;
  /* A dead letter that has moved to a new id was reported under its first one. */
  const bool has_moved = m->state == MSG_STATE_DEAD && !msg_oid_is_zero(&m->origin);
  const enum msg_feed_kind state = has_moved ? MSG_FEED_DEAD : MSG_FEED_WAITING;
  remember(t, (msg_feed_job){m->id, state, c->place, c->since_ms, c->attempts, 0}, m);
  if (!has_moved)
    add_row(t, "sent", kind_of(m), m->timestamp_ms, m);
}

/* --- jobs ---------------------------------------------------------------------------------- */

/* Ends the claim, if there is one. A NULL event adds no row. */
static void enter(msg_traffic *t, entry *e, enum msg_feed_kind state, const char *event,
                  int64_t at_ms) {
  if (event)
    add_job_row(t, e, event, at_ms);
  set_text(t, &e->owner, NULL);
  e->is_locked = e->is_marked = false;
  msg_traffic_set_state(&t->table, e, state);
}

static void release(msg_traffic *t, entry *e, int64_t at_ms) {
  if (e->job.state != MSG_FEED_WAITING)
    enter(t, e, MSG_FEED_WAITING, e->job.state == MSG_FEED_CLAIMED ? "released" : NULL, at_ms);
}

static void claim(msg_traffic *t, entry *e, const msg_feed_change *c) {
  release(t, e, c->at_ms);
  msg_traffic_set_state(&t->table, e, MSG_FEED_CLAIMED);
  e->is_locked = c->kind == MSG_FEED_LOCKED;
  e->job.since_ms = c->since_ms;
  e->job.attempts = c->attempts;
  e->job.refunded = 0;
  set_text(t, &e->owner, c->actor);
  add_job_row(t, e, "claimed", c->at_ms);
}

/* A Java node may delete a job instead of marking it, before it gives up its lock. If a Java sender
 * deletes a job that our worker runs, the worker may store it again, which is no second send. */
static void note_deleted(msg_traffic *t, entry *e, const msg_feed_change *c) {
  const bool is_done =
      e->is_locked && (e->is_marked || e->deletes_when_done) && !has_expired(e, c->at_ms);
  if (e->job.state == MSG_FEED_CLAIMED && !e->is_locked) {
    e->job.since_ms = 0;
    enter(t, e, MSG_FEED_DONE, "removed", c->at_ms);
    return;
  }
  if (!msg_traffic_is_finished(e))
    add_job_row(t, e, is_done ? "done" : "removed", c->at_ms);
  msg_traffic_remove(&t->table, e);
}

/* A Java node takes no lock in its own lane, so there its mark alone ends a job. */
static void note_mark(msg_traffic *t, entry *e, const msg_feed_change *c) {
  if (e->is_locked) {
    e->is_marked |= e->owner && strcmp(e->owner, c->actor) == 0;
  } else if (e->job.state == MSG_FEED_WAITING) {
    set_text(t, &e->owner, c->actor);
    enter(t, e, MSG_FEED_DONE, "done", c->at_ms);
  }
}

static void change_job(msg_traffic *t, entry *e, const msg_feed_change *c) {
  switch (c->kind) {
  case MSG_FEED_WAITING:
    e->job.refunded = e->job.attempts - c->attempts;
    if (!e->is_locked && e->job.state != MSG_FEED_DONE)
      release(t, e, c->at_ms);
    break;
  case MSG_FEED_CLAIMED: /* After a redrive or a snooze, a new claim may equal the previous one. */
    if (e->job.state == MSG_FEED_WAITING || e->job.state == MSG_FEED_DEAD ||
        c->since_ms != e->job.since_ms || c->attempts != e->job.attempts)
      claim(t, e, c);
    break;
  case MSG_FEED_DONE:
  case MSG_FEED_DEAD:
    if (e->job.state != c->kind)
      enter(t, e, c->kind, c->kind == MSG_FEED_DONE ? "done" : "dead", c->at_ms);
    break;
  case MSG_FEED_DELETED: note_deleted(t, e, c); break;
  case MSG_FEED_TOPIC:
    if (e->topic && strcmp(e->topic, c->topic) == 0)
      break;
    if (!msg_pattern_match(t->pattern, c->topic))
      msg_traffic_remove(&t->table, e);
    else
      set_text(t, &e->topic, c->topic);
    break;
  case MSG_FEED_LOCKED: /* A node that locks any other job finds it taken, and gives up. */
    if (e->job.state == MSG_FEED_WAITING)
      claim(t, e, c);
    break;
  case MSG_FEED_UNLOCKED: /* A node may mark a job before it runs it, and its lock expires too. */
    if (e->is_marked)
      enter(t, e, MSG_FEED_DONE, has_expired(e, c->at_ms) ? "removed" : "done", c->at_ms);
    else if (e->is_locked)
      release(t, e, c->at_ms);
    break;
  case MSG_FEED_MARKED: note_mark(t, e, c); break;
  case MSG_FEED_UNMARKED:
    e->is_marked = false;
    if (!e->is_locked)
      release(t, e, c->at_ms);
    break;
  default: break;
  }
}

/* --- the sink ------------------------------------------------------------------------------ */

/* Begins to follow a job that was forgotten, or that was dead or on another topic before. */
static entry *adopt(msg_traffic *t, const msg_feed_change *c) {
  if ((c->kind != MSG_FEED_CLAIMED && c->kind != MSG_FEED_UNMARKED) || !c->topic ||
      !msg_pattern_match(t->pattern, c->topic))
    return NULL;
  return remember(t, (msg_feed_job){.id = c->id, .state = MSG_FEED_WAITING, .place = c->place},
                  &(msg_message){.topic = (char *)c->topic, .exclusive = true});
}

static void report(msg_feed_sink *sink, const msg_feed_change *c) {
  msg_traffic *t = (msg_traffic *)sink;
  if (c->kind == MSG_FEED_GAP || c->kind == MSG_FEED_LOST) {
    t->is_lost |= c->kind == MSG_FEED_LOST;
    add_gap(t, c->text);
    return;
  }
  entry *e = msg_traffic_find(&t->table, &c->id);
  if (c->kind == MSG_FEED_STORED) {
    note_stored(t, e, c);
    return;
  }
  if (!e && !(e = adopt(t, c)))
    return;
  if (c->kind == MSG_FEED_DELETED && e->job.place && e->job.place != c->place)
    return; /* The message has moved. */
  if (e->is_job)
    change_job(t, e, c);
  else if (c->kind == MSG_FEED_DELETED)
    msg_traffic_set_state(&t->table, e, MSG_FEED_DONE);
}

static msg_feed_job *list(msg_feed_sink *sink, size_t *n) {
  const msg_traffic_table *table = &((msg_traffic *)sink)->table;
  msg_feed_job *jobs = msg_alloc((table->unfinished.n + table->finished.n) * sizeof *jobs);
  *n = 0;
  for (const entry *e = table->unfinished.oldest; jobs && e; e = e->newer)
    jobs[(*n)++] = e->job;
  for (const entry *e = table->finished.oldest; jobs && e; e = e->newer)
    if (e->job.state == MSG_FEED_DEAD)
      jobs[(*n)++] = e->job;
  return jobs;
}

/* --- starting ------------------------------------------------------------------------------ */

static void remember_existing(msg_traffic *t, const msg_message *m, bool is_local) {
  if (!msg_pattern_match(t->pattern, m->topic) || msg_traffic_find(&t->table, &m->id))
    return;
  const bool is_claimed = m->state == MSG_STATE_CLAIMED;
  msg_feed_job job = {m->id,
                      m->state == MSG_STATE_DEAD ? MSG_FEED_DEAD : MSG_FEED_WAITING,
                      is_local ? m->seq : 0,
                      msg_clock_now_ms(),
                      m->attempts,
                      0};
  if (is_claimed) {
    job.state = MSG_FEED_CLAIMED;
    job.since_ms = m->since_ms;
  }
  entry *e = remember(t, job, m);
  if (!e || !is_claimed)
    return;
  set_text(t, &e->owner, m->owner);
  e->changed_ms = m->since_ms;
  e->is_locked = !m->token[0];
  e->is_marked = e->is_locked && strcmp(m->processed_by, "[]") != 0;
}

/* Stops after one message too many, so that a long queue is reported as a gap. */
static int load(msg_traffic *t, msg_session *s, const msg_filter *filter,
                const struct msg_traffic_list *into, msg_err *err) {
  msg_find *find;
  int rc = s->ops->admin.find(s, filter, &find, err);
  if (rc != MSG_OK)
    return rc;
  msg_message m;
  for (bool is_last = false; !is_last && (rc = find->ops->find_next(find, &m, err)) == MSG_OK;) {
    is_last = into->n == MSG_TRAFFIC_JOBS_MAX;
    remember_existing(t, &m, msg_session_is_local(s));
    msg_message_clear(&m);
  }
  find->ops->find_close(find);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

typedef struct topic_choice {
  const msg_pattern *pattern;
  msg_filter filter;
} topic_choice;

static int choose_topic(void *arg, const msg_count *topic) {
  topic_choice *c = arg;
  return msg_pattern_match(c->pattern, topic->name) ? msg_filter_add_topic(&c->filter, topic->name)
                                                    : MSG_OK;
}

/* The delayed messages are read too, because a store may move them when they become due. */
static int load_existing(msg_traffic *t, msg_session *s, msg_err *err) {
  const char *text = msg_pattern_text(t->pattern);
  topic_choice c = {.pattern = t->pattern};
  msg_filter *f = &c.filter;
  msg_filter_init(f);
  int rc = MSG_OK;
  if (strcmp(text, "*") != 0) {
    const bool is_exact = msg_pattern_kind_of(t->pattern) == MSG_PATTERN_EXACT;
    rc = s->ops->admin.topics(s, is_exact ? text : NULL, choose_topic, &c, err);
    f->none = f->topic_count == 0;
  }
  f->unused = MSG_FIELDS_PAYLOAD;
  const unsigned states[] = {1U << MSG_STATE_DELAYED, 1U << MSG_STATE_DEAD,
                             MSG_STATES_ALL & ~(unsigned)MSG_STATES_ENDED};
  for (size_t i = 0; rc == MSG_OK && !f->none && i < sizeof states / sizeof *states; i++) {
    f->states = states[i];
    f->jobs = i > 0;
    rc = load(t, s, f, i == 1 ? &t->table.finished : &t->table.unfinished, err);
  }
  msg_filter_clear(f);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

/* The feed is opened first, so that no change falls between it and the existing jobs. */
static int start(msg_traffic *t, msg_session *s, const msg_settings *settings, msg_err *err) {
  if (t->feed)
    t->feed->close(t->feed);
  t->feed = NULL;
  t->is_lost = true;
  msg_traffic_clear(&t->table);
  int rc = s->ops->feed.open(s, settings, t->pattern, &t->feed, err);
  if (rc == MSG_OK)
    rc = load_existing(t, s, err);
  t->is_lost = rc != MSG_OK;
  return rc;
}

/* --- reading ------------------------------------------------------------------------------- */

int msg_traffic_read(msg_traffic *t, msg_session *s, const msg_settings *settings, int64_t wait_ms,
                     msg_err *err) {
  if (t->nomem) {
    t->nomem = false;
    report(&t->sink, &(msg_feed_change){.kind = MSG_FEED_LOST, .text = "memory ran out"});
  }
  t->sink.is_behind = false;
  int rc = t->feed && !t->is_lost ? MSG_OK : start(t, s, settings, err);
  if (rc == MSG_OK)
    rc = s->ops->feed.read(s, t->feed, t->n || t->table.forgotten ? 0 : wait_ms, &t->sink, err);
  if (rc == MSG_OK && t->is_lost) /* The row about the gap promises that the gap has ended. */
    rc = start(t, s, settings, err);
  if (t->table.forgotten > 0)
    add_gap(t, "there are more than 10000 unfinished jobs, so events of some will be missing");
  t->table.forgotten = 0;
  return t->nomem ? msg_err_nomem(err) : rc;
}

static int wait_for_rows(msg_traffic *t, msg_wait *w, msg_err *err) {
  const msg_call *call = w->call;
  for (;;) {
    const int64_t left_ms = w->deadline_ms - msg_clock_mono_ms();
    const int64_t wait_ms = call->blind || left_ms < 0 ? 0
                            : left_ms < ROUND_MS       ? left_ms
                                                       : ROUND_MS;
    int rc = msg_traffic_read(t, call->session, &w->use->policy->settings, wait_ms, err);
    if (rc != MSG_OK || t->n > 0 || (rc = msg_wait_probe(w, err)) != MSG_OK)
      return rc;
    if (msg_clock_mono_ms() - (t->sink.is_behind ? CATCH_UP_MS : 0) >= w->deadline_ms ||
        msg_waker_take(call->waker))
      return MSG_OK;
    if (call->blind && !t->sink.is_behind)
      return w->waits ? msg_err_set(err, MSG_MISUSE,
                                    "msg_watch cannot wait here, because this statement locks the "
                                    "file or cannot see new commits: give a timeout of 0")
                      : MSG_OK;
  }
}

int msg_traffic_wait(msg_traffic *t, msg_node *node, msg_call *call, int64_t timeout_ms,
                     msg_err *err) {
  msg_use use;
  msg_wait w;
  int rc = msg_use_begin(&use, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_wait_begin(&w, &use, call, "watch", msg_pattern_text(t->pattern),
                      timeout_ms < 0 ? use.policy->settings.await_timeout_ms : timeout_ms, err);
  if (rc == MSG_OK && (t->n == 0 || t->is_lost))
    rc = wait_for_rows(t, &w, err);
  msg_use_end(&use);
  return rc;
}

int msg_traffic_follow(msg_traffic *t, msg_node *node, msg_call *call, msg_traffic_span *span,
                       msg_err *err) {
  while (t->n == 0 && !span->is_over) {
    const int64_t left_ms = span->end_ms - msg_clock_mono_ms();
    const int rc = msg_traffic_wait(t, node, call, left_ms > 0 ? left_ms : 0, err);
    const bool is_away = rc == MSG_UNAVAILABLE || rc == MSG_BUSY;
    if (rc != MSG_OK && !is_away)
      return rc;
    const bool is_behind = is_away || t->sink.is_behind;
    span->is_over = left_ms <= (is_behind ? -CATCH_UP_MS : 0);
    if (span->is_over && is_behind)
      add_gap(t, is_away ? "the store could not be read at the end of the span"
                         : "the span ended before the watch had read all of its events");
    else if (is_away)
      msg_clock_sleep_ms(ROUND_MS);
  }
  return t->nomem ? msg_err_nomem(err) : MSG_OK;
}

/* --- life ---------------------------------------------------------------------------------- */

int msg_traffic_new(const char *pattern, msg_traffic **out, msg_err *err) {
  msg_traffic *t = msg_zalloc(sizeof *t);
  if (!t)
    return msg_err_nomem(err);
  t->sink = (msg_feed_sink){.report = report, .list = list};
  const int rc = msg_pattern_new(pattern, &t->pattern, err);
  if (rc == MSG_OK)
    *out = t;
  else
    msg_free(t);
  return rc;
}

void msg_traffic_free(msg_traffic *t) {
  if (!t)
    return;
  if (t->feed)
    t->feed->close(t->feed);
  while (t->next < t->n)
    msg_message_clear(&t->rows[t->next++].message);
  msg_free(t->rows);
  msg_traffic_clear(&t->table);
  msg_pattern_free(t->pattern);
  msg_free(t);
}

bool msg_traffic_has_pattern(const msg_traffic *t, const char *pattern) {
  return t && strcmp(msg_pattern_text(t->pattern), pattern) == 0;
}
