/* put.c - messages into the store. */
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "store/local/db/lifetimes.h"
#include "store/local/db/reading.h"
#include "store/local/db/reset.h"
#include "store/local/delivery/subscriptions.h"
#include "store/local/lifecycle/cancel.h"
#include "store/local/lifecycle/counters.h"
#include "store/local/lifecycle/lease.h"
#include "store/local/lifecycle/move.h"
#include "store/local/lifecycle/sets.h"

/* Of a plain message every column that is not given is empty, it is delivered when it was sent, and
 * it times out if it is ever deleted. */
#define INSERT(columns, state, values)                                                             \
  "INSERT INTO @.msg_store_message(id, queue, topic, state, priority, deliver_at, delete_at,"      \
  " sender, sender_host, exclusive, ttl, value, json, timestamp, timing_out" columns ")"           \
  " VALUES(?1, ?2, ?3, " state ", ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, " values ")"
#define INSERT_ALL(state, moved)                                                                   \
  INSERT(", due, grp, delete_after, in_answer_to, recipients, msg, map, additional, key,"          \
         " attempts, reason, redriven, moved",                                                     \
         state, "?14, ?15, ?16, ?17, ?18, ?19, ?20, ?21, ?22, ?23, ?24, ?25, ?26, ?27, " moved)

static const char SQL_INSERT_PLAIN[] = INSERT("", "?4", "?6, ?7 IS NOT NULL");
static const char SQL_INSERT[] = INSERT_ALL("?4", "NULL");
static const char SQL_INSERT_LATE[] =
    INSERT_ALL("?4", MSG_LOCAL_OUT_OF_PLACE("?2", "?3", "?5", "?6"));
/* A follower waits behind whatever of its group is not dead. */
static const char SQL_INSERT_GROUPED[] =
    INSERT_ALL("CASE WHEN EXISTS(SELECT 1 FROM @.msg_store_message INDEXED BY msg_store_message_grp"
               "  WHERE queue = ?2 AND topic = ?3 AND grp = ?17 AND state <> 7) THEN 5 "
               "ELSE ?4 END",
               "NULL");

struct batch {
  msg_put *items;
  size_t n;
  int64_t now_ms;
  bool counted;
  bool atomic; /* Without this, the batch is one message that is written without a savepoint. */
  const msg_subscriptions *subscriptions;
};

/* ---- recipients as JSON ---- */

static void append_recipients(msg_str *out, const msg_message *m) {
  for (size_t i = 0; i < m->recipient_count; i++) {
    msg_str_append(out, i == 0 ? "[" : ",");
    msg_str_append_json(out, m->recipients[i]);
  }
  msg_str_append(out, "]");
}

/* ---- one row ---- */

/* Remembers the first failure; NULL values stay unbound, which is NULL. */
struct binder {
  sqlite3_stmt *stmt;
  int rc;
};

static void bind_text(struct binder *b, int i, const char *text) {
  if (b->rc == SQLITE_OK && text)
    b->rc = msg_local_bind_text(b->stmt, i, text);
}

static void bind_int(struct binder *b, int i, int64_t value) {
  if (b->rc == SQLITE_OK)
    b->rc = sqlite3_bind_int64(b->stmt, i, value);
}

static bool has_recipients(const msg_message *m) {
  return m->recipient_count > 0;
}

/* An event only passes its group to its jobs. */
static const char *group_of(const msg_message *m) {
  return m->exclusive ? m->group : NULL;
}

static bool is_dead(const msg_message *m) {
  return m->state == MSG_STATE_DEAD;
}

static enum msg_local_state state_of(const msg_message *m, int64_t now_ms) {
  if (is_dead(m))
    return MSG_LOCAL_DEAD;
  msg_local_item item; /* its names, which are large, stay unset */
  item.exclusive = m->exclusive;
  item.waiting = m->wait_for != NULL;
  item.has_recipients = has_recipients(m);
  item.mortal = m->delete_at_ms != MSG_NEVER;
  item.deliver_at_ms = m->deliver_at_ms;
  item.sent_ms = m->copied ? now_ms : m->timestamp_ms; /* A copy may be dated ahead on purpose. */
  return msg_local_free_state(&item, now_ms);
}

static int64_t stored_deliver_at(const msg_message *m) {
  return m->deliver_at_ms | (m->wait_for ? MSG_LOCAL_WAIT_OFFSET : 0);
}

static void bind_plain(struct binder *b, const char *queue, const msg_message *m,
                       enum msg_local_state state) {
  bind_text(b, 2, queue);
  bind_text(b, 3, m->topic);
  bind_int(b, 4, state);
  bind_int(b, 5, m->priority);
  bind_int(b, 6, stored_deliver_at(m));
  if (m->delete_at_ms != MSG_NEVER)
    bind_int(b, 7, m->delete_at_ms);
  bind_text(b, 8, m->sender);
  bind_text(b, 9, m->sender_host);
  bind_int(b, 10, m->exclusive);
  bind_int(b, 11, m->ttl_ms);
  if (b->rc == SQLITE_OK && m->value.type != MSG_NULL)
    b->rc = msg_local_bind_value(b->stmt, 12, &m->value);
  if (m->value.json)
    bind_int(b, 13, 1);
}

static bool is_plain(const msg_message *m, enum msg_local_state state) {
  bool texts = m->group || m->msg || m->map || m->additional || m->key || m->reason;
  bool times = state == MSG_LOCAL_DELAYED || m->timestamp_ms != m->deliver_at_ms ||
               m->timing_out != (m->delete_at_ms != MSG_NEVER);
  return !texts && !times && !has_recipients(m) && !m->delete_after_processing && !m->attempts &&
         !m->max_attempts && !msg_message_uses_sets(m) && msg_oid_is_zero(&m->in_answer_to);
}

/* answered, recipients: storage until reset. */
static void bind_more(struct binder *b, const msg_message *m, enum msg_local_state state,
                      char answered[MSG_OID_HEX + 1], msg_str *recipients) {
  bind_int(b, 14, m->timestamp_ms);
  bind_int(b, 15, m->timing_out);
  if (state == MSG_LOCAL_DELAYED && !group_of(m))
    bind_int(b, 16, stored_deliver_at(m));
  bind_text(b, 17, group_of(m));
  if (m->delete_after_processing)
    bind_int(b, 18, m->delete_after_processing_ms);
  if (b->rc == SQLITE_OK && !msg_oid_is_zero(&m->in_answer_to))
    b->rc = msg_local_bind_oid(b->stmt, 19, &m->in_answer_to, answered);
  if (has_recipients(m))
    append_recipients(recipients, m);
  bind_text(b, 20, recipients->s);
  bind_text(b, 21, m->msg);
  bind_text(b, 22, m->map);
  bind_text(b, 23, m->additional);
  bind_text(b, 24, m->key);
  bind_int(b, 25, m->attempts);
  bind_text(b, 26, m->reason);
  int64_t in_sets = msg_message_uses_sets(m) ? MSG_LOCAL_IN_SETS_BIT : 0;
  if (m->max_attempts || in_sets)
    bind_int(b, 27, (int64_t)m->max_attempts << 32 | in_sets);
}

/* ---- the insert ---- */

static int step_insert(msg_local_session *s, sqlite3_stmt *stmt, const char *id, msg_err *err) {
  bool row;
  int rc = msg_local_check_insert(stmt, "msg_store_message", err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_step(s, stmt, &row, err);
  int code = sqlite3_extended_errcode(s->db);
  if (rc != MSG_OK && (code & 0xFF) == SQLITE_CONSTRAINT &&
      strstr(sqlite3_errmsg(s->db), "msg_store_message.id"))
    return msg_err_native(err, MSG_EXISTS, MSG_DOMAIN_SQLITE, code,
                          "send: a message with id %s exists already: leave the id out, or choose "
                          "another",
                          id);
  return rc;
}

/* A broadcast of an earlier time than now may come behind later ones. */
static const char *insert_of(const msg_message *m, enum msg_local_state state) {
  if (state != MSG_LOCAL_DEAD && group_of(m))
    return SQL_INSERT_GROUPED;
  bool broadcast = state != MSG_LOCAL_DEAD && !m->exclusive && !has_recipients(m);
  if (broadcast && m->deliver_at_ms < msg_clock_now_ms())
    return SQL_INSERT_LATE;
  return is_plain(m, state) ? SQL_INSERT_PLAIN : SQL_INSERT;
}

static int insert(msg_local_session *s, const msg_message *m, enum msg_local_state state,
                  msg_err *err) {
  char id[MSG_OID_HEX + 1], answered[MSG_OID_HEX + 1];
  msg_str recipients = MSG_STR_INIT;
  struct binder b = {.rc = SQLITE_OK};
  const char *sql = insert_of(m, state);
  int rc = msg_local_stmt(s, sql, &b.stmt, err);
  if (rc != MSG_OK)
    return rc;
  b.rc = msg_local_bind_oid(b.stmt, 1, &m->id, id);
  bind_plain(&b, s->queue, m, state);
  if (sql != SQL_INSERT_PLAIN)
    bind_more(&b, m, state, answered, &recipients);
  if (recipients.nomem)
    rc = msg_err_nomem(err);
  else if (b.rc != SQLITE_OK)
    rc = msg_local_fail(s, b.rc, "send", err);
  else
    rc = step_insert(s, b.stmt, id, err);
  msg_local_done(s, b.stmt);
  msg_str_clear(&recipients);
  return rc;
}

/* Who has seen a copy already: a broadcast is marked, a direct leaves their lanes. */
static int mark_seen(msg_local_session *s, const msg_message *m, int64_t seq, msg_err *err) {
  static const char sql_mark[] = "INSERT OR IGNORE INTO @.msg_store_seen(queue, node, seq)"
                                 " SELECT ?1, j.value, ?2 FROM json_each(?3) AS j";
  static const char sql_take[] = "DELETE FROM @.msg_store_lane INDEXED BY msg_store_lane_seq"
                                 " WHERE queue = ?1 AND seq = ?2"
                                 " AND node IN (SELECT j.value FROM json_each(?3) AS j)";
  return msg_local_exec(s, has_recipients(m) ? sql_take : sql_mark, NULL, err, "tit", s->queue, seq,
                        m->processed_by);
}

/* What belongs beside the row. A grouped message learns its state by the insert: the delay of a
 * head is noted afterwards. */
static int finish(msg_local_session *s, const msg_message *m, enum msg_local_state state,
                  msg_err *err) {
  int64_t seq = sqlite3_last_insert_rowid(s->db);
  if (group_of(m)) {
    msg_local_item item;
    int rc = msg_local_item_load(s, seq, &item, err);
    if (rc != MSG_OK)
      return rc;
    state = item.state;
    if (state == MSG_LOCAL_DELAYED)
      return msg_local_exec(s, "UPDATE @.msg_store_message SET due = deliver_at WHERE seq = ?1",
                            NULL, err, "i", seq);
  }
  if (state == MSG_LOCAL_READY)
    return msg_local_ready_add(s, seq, err);
  int rc = MSG_OK;
  if (state == MSG_LOCAL_ADDRESSED || state == MSG_LOCAL_DIRECT)
    rc = msg_local_lanes_make(s, seq, err);
  return rc == MSG_OK && m->processed_by ? mark_seen(s, m, seq, err) : rc;
}

/* Is there more to do once its state is known? */
static bool needs_finish(const msg_message *m) {
  return !is_dead(m) &&
         (has_recipients(m) || group_of(m) || m->processed_by || m->state == MSG_STATE_CLAIMED);
}

/* READY, whatever else is in the store. */
static bool is_ready(const msg_message *m, enum msg_local_state state) {
  return !group_of(m) && state == MSG_LOCAL_READY;
}

/* The message, and its row in msg_store_ready by a statement that is bound before: between the two
 * nothing can fail that leaves the first alone. (Where a single row cannot be written, SQLite rolls
 * the transaction back.) */
static int insert_ready(msg_local_session *s, const msg_message *m, enum msg_local_state state,
                        msg_err *err) {
  static const char sql[] = "INSERT INTO @.msg_store_ready(queue, topic, priority, deliver_at, seq)"
                            " VALUES(?1, ?2, ?3, ?4, ?5)";
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_bound(s, sql, &stmt, err, "ttiii", s->queue, m->topic, (int64_t)m->priority,
                           m->deliver_at_ms, INT64_C(0));
  if (rc == MSG_OK)
    rc = msg_local_check_insert(stmt, "msg_store_ready", err);
  if (rc == MSG_OK)
    rc = insert(s, m, state, err);
  if (rc != MSG_OK) {
    msg_local_done(s, stmt);
    return rc;
  }
  sqlite3_bind_int64(stmt, 5, sqlite3_last_insert_rowid(s->db));
  return msg_local_run(s, stmt, err);
}

/* ---- what was delivered before it was stored ---- */

/* Leaves the rows that an insert and a claim would have left. */
static int insert_claimed(msg_local_session *s, const msg_message *m, msg_err *err) {
  static const char sql[] =
      "INSERT INTO @.msg_store_claim(seq, lease, attempts) VALUES(?1, ?2, ?3)";
  msg_message unclaimed = *m;
  unclaimed.attempts--;
  bool plain = !has_recipients(m) && m->delete_at_ms == MSG_NEVER;
  int rc = insert(s, &unclaimed, plain ? MSG_LOCAL_READY : MSG_LOCAL_CLAIMED, err);
  int64_t seq = sqlite3_last_insert_rowid(s->db);
  msg_local_lease lease = {.since_ms = m->since_ms, .messages = 1, .first = seq, .last = seq};
  msg_settings settings = {.max_attempts = m->owner_max_attempts};
  msg_actor owner = {m->owner, msg_process_self(), &settings, NULL};
  if (rc == MSG_OK)
    rc = msg_local_lease_new(s, &owner, m->token, m->until_ms, &lease, err);
  return rc == MSG_OK
             ? msg_local_exec(s, sql, NULL, err, "iii", seq, lease.number, (int64_t)m->attempts)
             : rc;
}

/* A node that gets all its broadcasts before they are stored never compacts its receipts itself. */
static int compact_receipts(msg_local_session *s, const struct batch *b, msg_err *err) {
  static const char sql[] = "SELECT DISTINCT j.atom FROM json_tree(?1) AS j WHERE j.type = 'text'";
  msg_str lists = MSG_STR_INIT;
  for (size_t i = 0; i < b->n; i++) {
    const msg_message *m = b->items[i].message;
    if (m->processed_by && !m->copied && !has_recipients(m))
      msg_str_appendf(&lists, "%s%s", lists.n ? "," : "[", m->processed_by);
  }
  if (lists.n == 0 && !lists.nomem)
    return MSG_OK;
  msg_str_append(&lists, "]");
  sqlite3_stmt *stmt = NULL;
  int rc = lists.nomem ? msg_err_nomem(err) : msg_local_bound(s, sql, &stmt, err, "t", lists.s);
  while (rc == MSG_OK && (rc = msg_local_row(s, stmt, err)) == MSG_OK) {
    const char *node = (const char *)sqlite3_column_text(stmt, 0);
    rc = node ? msg_local_compact(s, node, b->now_ms, NULL, err) : msg_err_nomem(err);
  }
  msg_local_done(s, stmt);
  msg_str_clear(&lists);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* ---- de-duplication ---- */

/* A window that began under a clock that ran ahead starts again now. The time in the id of the
 * key's message tells such a window from a longer one that another node has set. */
static int restart_window(msg_local_session *s, const msg_put *item, int64_t until_ms,
                          msg_err *err) {
  const msg_message *m = item->message;
  int64_t began_ms = until_ms - (item->key_until_ms - m->timestamp_ms);
  if (m->copied || began_ms <= m->timestamp_ms + MSG_CLOCK_SKEW_MS ||
      began_ms / 1000 != msg_oid_seconds(&item->id))
    return MSG_OK;
  return msg_local_exec(
      s, "UPDATE @.msg_store_key SET until = ?4 WHERE queue = ?1 AND topic = ?2 AND key = ?3", NULL,
      err, "ttti", s->queue, m->topic, m->key, item->key_until_ms);
}

/* MSG_OK: the key was used within its window, by item->id. MSG_NOTFOUND: it is free. */
static int find_key(msg_local_session *s, msg_put *item, int64_t now_ms, msg_err *err) {
  static const char sql[] = "SELECT id, until FROM @.msg_store_key WHERE queue = ?1 AND topic = ?2"
                            " AND key = ?3 AND until > ?4";
  const msg_message *m = item->message;
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_first(s, sql, &stmt, err, "ttti", s->queue, m->topic, m->key, now_ms);
  if (rc == MSG_OK && !msg_oid_parse((const char *)sqlite3_column_text(stmt, 0), &item->id))
    rc = msg_err_set(err, MSG_CORRUPT,
                     "send: the row of key '%s' in msg_store_key holds no id: delete that row",
                     msg_show(m->key).s);
  int64_t until_ms = rc == MSG_OK ? sqlite3_column_int64(stmt, 1) : 0;
  msg_local_done(s, stmt);
  return rc == MSG_OK ? restart_window(s, item, until_ms, err) : rc;
}

static int remember_key(msg_local_session *s, const msg_put *item, msg_err *err) {
  static const char sql[] =
      "INSERT INTO @.msg_store_key(queue, topic, key, id, until) VALUES(?1, ?2, ?3, ?4, ?5)"
      " ON CONFLICT(queue, topic, key) DO UPDATE SET id = excluded.id, until = excluded.until";
  const msg_message *m = item->message;
  return msg_local_exec(s, sql, NULL, err, "tttdi", s->queue, m->topic, m->key, &m->id,
                        item->key_until_ms);
}

/* A file of an earlier release may lack this index. */
static int index_keys(msg_local_session *s, msg_err *err) {
  return msg_local_exec(s, "CREATE INDEX IF NOT EXISTS " MSG_LOCAL_KEY_INDEX, NULL, err, "");
}

/* Sets item->id to an unfinished job of the same topic and key, or returns MSG_NOTFOUND. */
static int find_unfinished(msg_local_session *s, msg_put *item, int64_t now_ms, msg_err *err) {
  /* clang-format off */
  static const char sql[] =
      "SELECT m.id, " MSG_LOCAL_CLAIM("lease", "m.seq") " IS NOT NULL"
      " FROM @.msg_store_message AS m INDEXED BY msg_store_message_key"
      " WHERE queue = ?1 AND topic = ?2 AND key = ?3 AND state < 7 AND exclusive"
      " AND (delete_at IS NULL OR delete_at > ?4 OR state = 6) LIMIT 1";
  /* clang-format on */
  const msg_message *m = item->message;
  sqlite3_stmt *stmt = NULL;
  int rc = msg_local_create(s, index_keys, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_first(s, sql, &stmt, err, "ttti", s->queue, m->topic, m->key, now_ms);
  if (rc == MSG_OK) {
    if (!msg_oid_parse((const char *)sqlite3_column_text(stmt, 0), &item->id))
      rc = msg_err_set(err, MSG_CORRUPT,
                       "send: the job of key '%s' in msg_store_message has no id: delete that row",
                       msg_show(m->key).s);
    item->claimed = sqlite3_column_int(stmt, 1) != 0;
  }
  msg_local_done(s, stmt);
  return rc;
}

static int duplicate_work(msg_local_session *s, void *arg, msg_err *err) {
  msg_put *item = arg;
  int rc = (item->message->keeps ? find_unfinished : find_key)(s, item, msg_clock_now_ms(), err);
  item->existed = rc == MSG_OK;
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_local_find_duplicate(msg_session *base, msg_put *item, msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  int rc = msg_local_require_rights(s, err);
  return rc == MSG_OK ? msg_local_write(s, "send", true, duplicate_work, item, err) : rc;
}

/* Removes the waiting messages that `m`, which is stored already, supersedes. */
static int drop_replaced(msg_local_session *s, const msg_message *m, int64_t keep_ms,
                         int64_t now_ms, msg_err *err) {
  static const char sql[] =
      "SELECT seq FROM @.msg_store_message INDEXED BY msg_store_message_key"
      " WHERE queue = ?1 AND topic = ?2 AND key = ?3 AND state < 6 AND id <> ?4";
  sqlite3_stmt *stmt = NULL;
  msg_local_seqs seqs = {0};
  int rc = msg_local_create(s, index_keys, err);
  if (rc == MSG_OK)
    rc = msg_local_bound(s, sql, &stmt, err, "tttd", s->queue, m->topic, m->key, &m->id);
  if (rc == MSG_OK)
    rc = msg_local_seqs_read(s, stmt, &seqs, err);
  for (size_t i = 0; rc == MSG_OK && i < seqs.n; i++) {
    msg_local_item item;
    rc = msg_local_item_load(s, seqs.at[i], &item, err);
    if (rc == MSG_OK && !item.lease)
      rc = msg_local_item_cancel(s, &item, MSG_RUN_REPLACED, keep_ms, now_ms, err);
  }
  msg_free(seqs.at);
  return rc;
}

/* ---- subscriptions ---- */

/* SQLite keeps the effects of a failed INSERT of one row inside BEGIN, and allows us no savepoint
 * there. The event and its first `n` jobs are therefore removed explicitly. */
static void drop_event(msg_local_session *s, const msg_put *event, const msg_fanout *fanout,
                       size_t n, int64_t now_ms) {
  msg_local_item item;
  for (size_t i = 0; i <= n && !sqlite3_get_autocommit(s->db); i++)
    if (msg_local_item_find(s, i < n ? &fanout->jobs[i].put.id : &event->id, &item, NULL) == MSG_OK)
      msg_local_item_drop(s, &item, now_ms, NULL);
}

static int put_jobs(msg_local_session *s, const struct batch *b, msg_put *event, msg_err *err) {
  msg_fanout fanout = {0};
  size_t n = 0;
  int rc = msg_fanout_add(&fanout, b->subscriptions, NULL, event, err);
  for (; rc == MSG_OK && n < fanout.n; n++) {
    const msg_message *job = &fanout.jobs[n].message;
    enum msg_local_state state = state_of(job, b->now_ms);
    rc = (is_ready(job, state) ? insert_ready : insert)(s, job, state, err);
    if (rc == MSG_OK)
      msg_local_lifetimes_note(s, job, event->message->copied);
    if (rc == MSG_OK && needs_finish(job))
      rc = finish(s, job, state, err);
  }
  for (size_t i = 0; rc == MSG_OK && b->counted && i < n; i++)
    rc = msg_local_count_sent(s, &fanout.jobs[i].put, 1, err);
  if (rc != MSG_OK)
    drop_event(s, event, &fanout, n, b->now_ms);
  msg_fanout_clear(&fanout);
  return rc;
}

/* ---- the verb ---- */

/* The insert goes first: where it fails because the id is taken, nothing was written even if a
 * statement of the host's is the transaction and cannot be undone alone. */
static int put_one(msg_local_session *s, const struct batch *b, msg_put *item, msg_err *err) {
  const int64_t now_ms = b->now_ms;
  const msg_message *m = item->message;
  int found = MSG_NOTFOUND;
  if (m->key && !m->replaces)
    found = (m->keeps ? find_unfinished : find_key)(s, item, now_ms, err);
  bool remembers = m->key && found == MSG_NOTFOUND && item->key_until_ms > now_ms;
  if (found == MSG_OK && m->copied)
    found = MSG_NOTFOUND;
  item->existed = found == MSG_OK;
  if (found != MSG_NOTFOUND)
    return found;
  item->id = m->id;
  if (m->state == MSG_STATE_CLAIMED)
    return insert_claimed(s, m, err);
  enum msg_local_state state = state_of(m, now_ms);
  int rc = msg_message_uses_sets(m) ? msg_local_will_change_sets(s, err) : MSG_OK;
  if (rc != MSG_OK)
    return rc;
  rc = (is_ready(m, state) ? insert_ready : insert)(s, m, state, err);
  if (rc != MSG_OK)
    return rc;
  msg_local_lifetimes_note(s, m, m->copied || m->delete_at_given);
  if (needs_finish(m))
    rc = finish(s, m, state, err);
  if (rc == MSG_OK && msg_message_uses_sets(m))
    rc = msg_local_sets_add(s, m, err);
  if (rc == MSG_OK && b->subscriptions)
    rc = put_jobs(s, b, item, err);
  if (rc == MSG_OK && m->replaces)
    rc = drop_replaced(s, m, item->keep_ms, now_ms, err);
  return rc == MSG_OK && remembers ? remember_key(s, item, err) : rc;
}

/* Without counters, sends look for them only once per millisecond. */
static int is_counted(msg_local_session *s, int64_t now_ms, bool *counted, msg_err *err) {
  *counted = false;
  return s->uncounted_at_ms == now_ms ? MSG_OK : msg_local_is_counting(s, counted, err);
}

static int put_all(msg_local_session *s, void *arg, msg_err *err) {
  struct batch *b = arg;
  int rc = is_counted(s, b->now_ms, &b->counted, err);
  s->uncounted_at_ms = b->counted ? 0 : b->now_ms;
  for (size_t i = 0; rc == MSG_OK && i < b->n; i++)
    rc = put_one(s, b, &b->items[i], err);
  if (rc == MSG_OK)
    rc = compact_receipts(s, b, err);
  return rc == MSG_OK && b->counted ? msg_local_count_sent(s, b->items, b->n, err) : rc;
}

static int put_work(msg_local_session *s, void *arg, msg_err *err) {
  struct batch *b = arg;
  bool has_broadcast = false;
  for (size_t i = 0; !has_broadcast && i < b->n; i++)
    has_broadcast = msg_message_is_broadcast(b->items[i].message);
  int rc = msg_local_restore_sequence(s, err);
  if (rc == MSG_OK && has_broadcast)
    rc = msg_local_subscriptions_refresh(s, b->now_ms, err);
  if (rc != MSG_OK)
    return rc;
  msg_subscriptions *set = has_broadcast ? s->subscriptions.set : NULL;
  b->subscriptions = set;
  if (!set)
    return put_all(s, b, err);
  set->refs++; /* A user's trigger on our table could send, and so replace the session's set. */
  if (b->atomic || !msg_subscriptions_match(set, NULL, b->items[0].message->topic))
    rc = put_all(s, b, err);
  else
    rc = msg_local_quiet_write(s, "send", true, put_all, b, err);
  msg_subscriptions_release(set);
  return rc;
}

int msg_local_put(msg_session *base, const msg_actor *actor, msg_put *items, size_t n,
                  msg_err *err) {
  msg_local_session *s = (msg_local_session *)base;
  struct batch b = {.items = items, .n = n, .now_ms = msg_clock_now_ms()};
  bool backlog = false;
  (void)actor;
  /* The transaction may be a handler's, whose write lock has blocked the renewal of its lease.
   * Ending that lease here would bury a job in its last attempt just before it is acknowledged. */
  bool leases_held = s->leases_held;
  s->leases_held = leases_held || !sqlite3_get_autocommit(s->db);
  int rc = msg_local_sweep(s, b.now_ms, false, &backlog, err);
  s->leases_held = leases_held;
  if (rc != MSG_OK)
    return rc;
  const msg_message *first = items[0].message;
  /* The sequence is read before the insert, so the write lock has to come first. */
  bool locked =
      !sqlite3_get_autocommit(s->db) && sqlite3_txn_state(s->db, s->schema_raw) == SQLITE_TXN_WRITE;
  bool simple = n == 1 && !first->key && !first->group && !needs_finish(first) &&
                !msg_message_uses_sets(first);
  if (!simple && (rc = msg_local_require_rights(s, err)) != MSG_OK)
    return rc;
  b.atomic = !locked || !simple;
  return msg_local_write(s, "send", b.atomic, put_work, &b, err);
}
