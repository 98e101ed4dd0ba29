#include "engine/cache/cache.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "engine/node/node_int.h"
#include "model/topic.h"

#define TYPE_TOPIC   MSG_CACHE_TYPE_TOPIC
#define RECORD_TOPIC MSG_CACHE_RECORD_TOPIC
#define ANSWER_TOPIC "clearCacheAnswer"
#define ALL          "ALL"
#define COUNTER_KIND "cache"
#define COUNTER_NAME "notices"

enum { TYPE_MAX = 512, BATCH = 1000, DRAIN_GRACE_MS = 100 };

typedef struct cache_table {
  char *type, *table, *key;
  bool stale;
} cache_table;

/* The monotonic clock stops while the machine is suspended, and the wall clock can be set back. */
typedef struct instant {
  int64_t mono_ms, wall_ms;
} instant;

struct msg_cache {
  msg_node *node, *receiver;
  cache_table *tables;
  size_t n, cap;
  bool subscribed;
  instant synced;    /* Every notice from before this instant was applied. */
  int64_t accounted; /* The part of the store's notice counter that was received or written off. */
};

static instant now(void) {
  return (instant){msg_clock_mono_ms(), msg_clock_now_ms()};
}

/* ---- the notice counter ----
 * In a store that joins the host's transaction, a notice can expire before its transaction commits.
 * Senders therefore count their notices there, once a receiver has created the counter. */

static bool has_counter(const msg_node *node) {
  return msg_store_has(node->store, MSG_CAP_HOST_TXN);
}

/* *value is -1 if the counter does not exist. */
static int read_counter(msg_session *s, int64_t *value, msg_err *err) {
  char *body = NULL;
  int64_t version;
  int rc = s->ops->records.get(s, COUNTER_KIND, COUNTER_NAME, &body, &version, err);
  *value = body ? strtoll(body, NULL, 10) : -1;
  msg_free(body);
  return rc;
}

static int write_counter(msg_session *s, int64_t value, int64_t version, msg_err *err) {
  char body[24];
  snprintf(body, sizeof body, "%lld", (long long)value);
  msg_named_record record = {COUNTER_KIND, COUNTER_NAME, body, version};
  return s->ops->records.put(s, &record, err);
}

/* ---- sending ---- */

int msg_cache_check_type(const char *type, bool allow_all, msg_err *err) {
  if (!allow_all && strcmp(type, ALL) == 0)
    return msg_err_set(err, MSG_INVALID,
                       "the cache type 'ALL' stands for every type: name one type");
  return msg_name_check("cache type", type, TYPE_MAX, err);
}

/* The message borrows all its texts. Its lifetime is Morphium's, which receivers rely on. */
static int send_borrowed(msg_node *node, msg_call *call, msg_message m, msg_oid *id, msg_err *err) {
  m.lent = true;
  m.priority = MSG_PRIORITY_DEFAULT;
  m.ttl_ms = MSG_TTL_DEFAULT_MS;
  return msg_node_send_one(node, call, &m, &(msg_options){.has_ttl = true}, id, err);
}

typedef struct counted_send {
  msg_node *node;
  msg_call call;
  msg_message notice;
  msg_oid *id;
} counted_send;

static int send_and_count(msg_session *session, void *arg, msg_err *err) {
  counted_send *send = arg;
  int64_t counter = -1;
  send->call.session = session;
  int rc = send_borrowed(send->node, &send->call, send->notice, send->id, err);
  if (rc == MSG_OK)
    rc = read_counter(session, &counter, err);
  if (rc == MSG_OK && counter >= 0 && counter < INT64_MAX)
    rc = write_counter(session, counter + 1, MSG_RECORD_ANY, err);
  return rc;
}

int msg_cache_invalidate(msg_node *node, msg_call *call, const char *type, const char *ids,
                         msg_oid *id, msg_err *err) {
  msg_message notice = {.topic = (char *)(ids ? RECORD_TOPIC : TYPE_TOPIC),
                        .msg = (char *)"invalidate",
                        .value = msg_value_text(type),
                        .additional = (char *)ids};
  if (!has_counter(node))
    return send_borrowed(node, call, notice, id, err);
  counted_send send = {node, *call, notice, id};
  return call->session->ops->transaction.atomically(call->session, send_and_count, &send, err);
}

/* ---- registering ---- */

int msg_cache_new(msg_node *node, msg_cache **out, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  msg_settings settings = u.policy->settings;
  settings.sender_id = NULL;
  settings.window_size = BATCH;
  msg_node *receiver = NULL;
  rc = msg_node_open(node->store, &settings, &receiver, err);
  msg_use_end(&u);
  if (rc != MSG_OK)
    return rc;
  *out = msg_alloc(sizeof **out);
  if (!*out) {
    msg_node_close(receiver);
    return msg_err_nomem(err);
  }
  **out = (msg_cache){.node = node, .receiver = receiver};
  return MSG_OK;
}

static void clear_table(cache_table *t) {
  msg_free(t->type);
  msg_free(t->table);
  msg_free(t->key);
}

void msg_cache_free(msg_cache *cache) {
  if (!cache)
    return;
  for (size_t i = 0; i < cache->n; i++)
    clear_table(&cache->tables[i]);
  msg_free(cache->tables);
  msg_node_close(cache->receiver);
  msg_free(cache);
}

void msg_cache_withdraw(msg_cache *cache, msg_call *call) {
  if (!cache)
    return;
  msg_node_withdraw(cache->receiver, call, NULL);
  cache->subscribed = false;
}

void msg_cache_mark_stale(msg_cache *cache) {
  for (size_t i = 0; cache && i < cache->n; i++)
    cache->tables[i].stale = true;
}

/* Subscribe, or confirm that no rollback or operator has removed the subscription. */
static int subscribe(msg_cache *cache, msg_call *call, msg_err *err) {
  const bool catch_up = false;
  int rc = cache->subscribed
               ? msg_node_listen(cache->receiver, call, TYPE_TOPIC, NULL, &catch_up, err)
               : MSG_OK;
  if (rc != MSG_OK)
    return rc == MSG_EXISTS ? MSG_OK : rc;
  msg_cache_mark_stale(cache);
  cache->synced = now();
  rc = msg_node_announce(cache->receiver, call, err);
  if (rc == MSG_OK)
    rc = msg_node_listen(cache->receiver, call, TYPE_TOPIC, NULL, &catch_up, err);
  if (rc == MSG_OK || rc == MSG_EXISTS)
    rc = msg_node_listen(cache->receiver, call, RECORD_TOPIC, NULL, &catch_up, err);
  if (rc == MSG_EXISTS)
    rc = MSG_OK;
  if (rc == MSG_OK && has_counter(cache->node)) {
    rc = write_counter(msg_call_looks(call), 0, MSG_RECORD_ABSENT, err);
    if (rc == MSG_OK || rc == MSG_LOCKED)
      rc = read_counter(msg_call_looks(call), &cache->accounted, err);
  }
  cache->subscribed = rc == MSG_OK;
  return rc;
}

int msg_cache_register(msg_cache *cache, msg_call *call, const char *type, const char *table,
                       const char *key, bool has_rows, msg_err *err) {
  int rc = subscribe(cache, call, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t i = 0; i < cache->n; i++) {
    const cache_table *t = &cache->tables[i];
    if (strcmp(t->type, type) == 0 && strcmp(t->table, table) == 0 && strcmp(t->key, key) == 0)
      return MSG_EXISTS;
  }
  cache_table t = {msg_strdup(type), msg_strdup(table), msg_strdup(key), has_rows};
  if (!t.type || !t.table || !t.key ||
      msg_grow(&cache->tables, &cache->cap, cache->n + 1, sizeof t) != MSG_OK) {
    clear_table(&t);
    return msg_err_nomem(err);
  }
  cache->tables[cache->n++] = t;
  return MSG_OK;
}

int64_t msg_cache_unregister(msg_cache *cache, const char *type) {
  int64_t removed = 0;
  for (size_t i = cache ? cache->n : 0; i-- > 0;) {
    if (strcmp(cache->tables[i].type, type) == 0) {
      clear_table(&cache->tables[i]);
      memmove(&cache->tables[i], &cache->tables[i + 1], (--cache->n - i) * sizeof(cache_table));
      removed++;
    }
  }
  return removed;
}

/* ---- applying ---- */

typedef struct sync_run {
  msg_cache *cache;
  const msg_cache_host *host;
  bool answers_all;
  int64_t max_gap_ms; /* After a longer pause a notice may have expired. */
  int64_t applied, received;
  int64_t last_sent_ms;
} sync_run;

static bool is_foreign_notice(void *arg, size_t i, const msg_message *m) {
  const msg_cache *cache = arg;
  (void)i;
  return msg_topic_is_cache_notice(m->topic) && msg_oid_is_zero(&m->in_answer_to) &&
         m->value.type == MSG_TEXT && !(m->sender && strcmp(m->sender, cache->node->id) == 0);
}

static bool clears_all(const msg_message *notice) {
  return strcmp(notice->topic, TYPE_TOPIC) == 0 && strcmp(notice->value.p, ALL) == 0;
}

static bool concerns(const msg_message *notice, const cache_table *t) {
  return clears_all(notice) || strcmp(notice->value.p, t->type) == 0;
}

/* Apply a batch of notices to one table with a single statement. */
static int evict(const sync_run *run, const cache_table *t, const msg_list *notices, msg_err *err) {
  msg_str ids = MSG_STR_INIT;
  bool whole = false;
  for (size_t i = 0; i < notices->n && !whole; i++) {
    const msg_message *m = &notices->at[i];
    if (concerns(m, t)) {
      whole = !m->additional || strcmp(m->topic, TYPE_TOPIC) == 0;
      msg_str_append(&ids, ids.n ? "," : "[");
      msg_str_append(&ids, m->additional);
    }
  }
  if (ids.n)
    msg_str_append(&ids, "]");
  int rc = ids.nomem ? msg_err_nomem(err) : MSG_OK;
  if (rc == MSG_OK && ids.n)
    rc = run->host->evict(run->host->arg, t->table, t->key, whole ? NULL : ids.s, err);
  msg_str_clear(&ids);
  return rc;
}

static int answer(const sync_run *run, msg_message *notice, bool known, msg_err *err) {
  msg_node *node = run->cache->node;
  msg_str text = MSG_STR_INIT;
  if (clears_all(notice))
    msg_str_append(&text, "cache completely cleared");
  else
    msg_str_appendf(&text, "%s: %s", known ? "cache cleared for type" : "class not found",
                    notice->value.p);
  msg_message m = {.topic = (char *)ANSWER_TOPIC,
                   .msg = text.s,
                   .value = msg_value_text(node->id),
                   .in_answer_to = notice->id,
                   .recipients = &notice->sender,
                   .recipient_count = 1};
  msg_call call;
  msg_oid id;
  int rc = text.nomem ? msg_err_nomem(err)
                      : run->host->call(run->host->arg, MSG_CACHE_ANSWER, &call, err);
  if (rc == MSG_OK) {
    rc = send_borrowed(node, &call, m, &id, err);
    if (rc == MSG_INVALID || rc == MSG_MISUSE) /* The sender has left or has no valid name. */
      rc = MSG_OK;
  }
  msg_str_clear(&text);
  return rc;
}

/* Receive, apply and answer one batch. Errors: MSG_TIMEOUT if nothing came. */
static int apply_batch(sync_run *run, msg_call *call, int64_t timeout_ms, msg_err *err) {
  msg_cache *cache = run->cache;
  msg_list notices = MSG_LIST_INIT;
  int rc = msg_node_await(cache->receiver, call, NULL, timeout_ms, BATCH, NULL, &notices, err);
  run->received += (int64_t)notices.n;
  cache->accounted = msg_clock_add(cache->accounted, (int64_t)notices.n);
  if (notices.n > 0)
    run->last_sent_ms = notices.at[notices.n - 1].deliver_at_ms;
  msg_list_keep(&notices, is_foreign_notice, cache);
  for (size_t i = 0; notices.n > 0 && i < cache->n; i++) {
    if (rc == MSG_OK)
      rc = evict(run, &cache->tables[i], &notices, err);
    if (rc != MSG_OK) /* The notices will not come again. */
      cache->tables[i].stale = true;
  }
  for (size_t i = 0; rc == MSG_OK && i < notices.n; i++) {
    msg_message *notice = &notices.at[i];
    bool known = false;
    for (size_t k = 0; k < cache->n && !known; k++)
      known = concerns(notice, &cache->tables[k]);
    run->applied += known;
    if (notice->sender && (run->answers_all || clears_all(notice)))
      rc = answer(run, notice, known, err);
  }
  msg_list_clear(&notices);
  return rc;
}

/* Apply every notice that is in the store now, then empty the tables that may have missed one. */
static int drain(sync_run *run, msg_err *err) {
  msg_cache *cache = run->cache;
  const msg_cache_host *host = run->host;
  const instant start = now();
  int64_t counter = 0;
  msg_call call;
  int rc = host->call(host->arg, MSG_CACHE_POLL, &call, err);
  if (rc == MSG_OK)
    rc = subscribe(cache, &call, err);
  if (rc == MSG_OK && has_counter(cache->node))
    rc = read_counter(msg_call_looks(&call), &counter, err);
  if (rc == MSG_OK && cache->accounted > counter) /* Notices from msg_send are not counted. */
    cache->accounted = counter;
  while (rc == MSG_OK) {
    rc = apply_batch(run, &call, 0, err);
    if (rc != MSG_OK || run->last_sent_ms > start.wall_ms + DRAIN_GRACE_MS)
      break;
    rc = host->call(host->arg, MSG_CACHE_POLL, &call, err);
  }
  if (rc != MSG_OK && rc != MSG_TIMEOUT)
    return rc;

  const instant end = now();
  if (cache->accounted < counter || end.mono_ms - cache->synced.mono_ms > run->max_gap_ms ||
      end.wall_ms - cache->synced.wall_ms > run->max_gap_ms)
    msg_cache_mark_stale(cache);
  if (cache->accounted < counter)
    cache->accounted = counter;
  cache->synced = start;
  bool emptied = false;
  for (size_t i = 0; i < cache->n; i++) {
    cache_table *t = &cache->tables[i];
    if (!t->stale)
      continue;
    rc = host->evict(host->arg, t->table, t->key, NULL, err);
    if (rc != MSG_OK)
      return rc;
    t->stale = false;
    emptied = true;
  }
  if (emptied && run->applied == 0)
    run->applied = 1;
  return MSG_OK;
}

int msg_cache_sync(msg_cache *cache, const msg_cache_host *host, int64_t timeout_ms, int64_t *count,
                   msg_err *err) {
  if (!cache || cache->n == 0)
    return msg_err_set(err, MSG_MISUSE,
                       "msg_cache_sync: this connection has no cache table for its current node: "
                       "call msg_cache_register first");
  msg_use u;
  int rc = msg_use_begin(&u, cache->node, err);
  if (rc != MSG_OK)
    return rc;
  const msg_settings *settings = &u.policy->settings;
  int64_t ttl_ms =
      settings->default_ttl_ms < MSG_TTL_DEFAULT_MS ? settings->default_ttl_ms : MSG_TTL_DEFAULT_MS;
  /* A sixth of the lifetime is left for slow writes and for clocks that differ. */
  sync_run run = {.cache = cache,
                  .host = host,
                  .answers_all = settings->cache_commit_messages,
                  .max_gap_ms = ttl_ms - ttl_ms / 6};
  msg_use_end(&u);

  const int64_t deadline_ms = msg_clock_add(msg_clock_mono_ms(), timeout_ms);
  const int64_t slice_ms = run.max_gap_ms / 5 + 1; /* A long wait must not look like a pause. */
  rc = drain(&run, err);
  while (rc == MSG_OK && run.applied == 0) {
    int64_t left_ms = deadline_ms - msg_clock_mono_ms();
    if (left_ms <= 0)
      break;
    msg_call call;
    rc = host->call(host->arg, MSG_CACHE_WAIT, &call, err);
    /* Once the host's transaction holds our receipts, nothing more can arrive in it. */
    if (rc != MSG_OK || (call.blind && run.received > 0))
      break;
    rc = apply_batch(&run, &call, left_ms < slice_ms ? left_ms : slice_ms, err);
    if (rc == MSG_OK || rc == MSG_TIMEOUT)
      rc = drain(&run, err);
  }
  *count = run.applied;
  return rc;
}
