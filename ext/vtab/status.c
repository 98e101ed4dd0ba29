/* The inspection tables of the store: msg_queues, msg_topics, msg_locks, msg_participants,
 * msg_lanes, msg_listeners. */
#include <string.h>

#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "engine/monitor/diagnosis.h"
#include "engine/node/serving.h"
#include "ext/vtab/snapshot.h"
#include "store/matches.h"
#include "store/policy_set.h"

/* The current node, its session, and where rows go. */
struct reading {
  msg_rows *rows;
  msg_opened *o;
  msg_call call;
  msg_texts serving;      /* Only msg_participants reads these records. */
  msg_policies *policies; /* Only msg_topics reads these. */
};

static int begin(msg_table *t, msg_rows *rows, struct reading *r, msg_err *err) {
  *r = (struct reading){.rows = rows};
  return msg_table_call(t, NULL, MSG_CALL_READ, &r->o, &r->call, err);
}

/* The same for a DELETE. */
static int begin_write(msg_table *t, msg_opened **o, msg_call *call, msg_err *err) {
  return msg_table_call(t, NULL, MSG_CALL_WRITE, o, call, err);
}

/* Stored times follow the store's clock, which on MongoDB is the server's. */
static msg_value age(const struct reading *r, int64_t then_ms) {
  int64_t now_ms = r->call.session->ops->records.now_ms(r->call.session);
  if (then_ms == 0)
    return (msg_value){0};
  return msg_value_int(now_ms > then_ms ? now_ms - then_ms : 0);
}

static msg_value time_of(int64_t ms) {
  return ms == 0 || ms == MSG_NEVER ? (msg_value){0} : msg_value_int(ms);
}

/* --- msg_topics, msg_queues ---------------------------------------------------------------- */

enum { COUNT_CELLS = 10 };

/* What both show, in the first ten columns. */
static msg_value *add_count(struct reading *r, const msg_count *count) {
  msg_value *row = msg_rows_add(r->rows);
  if (!row)
    return NULL;
  msg_rows_text(r->rows, &row[0], count->name);
  const int64_t numbers[] = {count->depth,   count->ready, count->delayed,   count->claimed,
                             count->blocked, count->dead,  count->broadcasts};
  for (int i = 0; i < 7; i++)
    row[1 + i] = msg_value_int(numbers[i]);
  row[8] = age(r, count->oldest_ms);
  row[9] = count->listeners < 0 ? (msg_value){0} : msg_value_int(count->listeners);
  return row;
}

static int add_queue(void *arg, const msg_count *count) {
  struct reading *r = arg;
  add_count(r, count);
  return msg_rows_status(r->rows);
}

static int add_topic(void *arg, const msg_count *count) {
  struct reading *r = arg;
  msg_value *row = add_count(r, count);
  if (!row)
    return MSG_NOMEM;
  row[COUNT_CELLS] =
      msg_value_int(msg_policies_merge(r->policies, count->name, MSG_POLICY_PAUSED).paused);
  if (row[COUNT_CELLS].i && count->locked > 0)
    msg_rows_text(r->rows, &row[COUNT_CELLS + 1], MSG_JAVA_IGNORES_PAUSE);
  else if (count->broadcasts > 0 && count->ready == count->broadcasts &&
           msg_node_claimed_in_vain(r->o->node, count->name))
    msg_rows_text(r->rows, &row[COUNT_CELLS + 1],
                  "claimed here, but only broadcasts wait: use msg_await");
  return msg_rows_status(r->rows);
}

static int load_queues(msg_table *t, msg_rows *rows, msg_err *err) {
  struct reading r;
  int rc = begin(t, rows, &r, err);
  return rc == MSG_OK ? r.call.session->ops->admin.queues(r.call.session, add_queue, &r, err) : rc;
}

static int load_topics(msg_table *t, msg_rows *rows, msg_err *err) {
  struct reading r;
  int rc = begin(t, rows, &r, err);
  if (rc != MSG_OK)
    return rc;
  if (~rows->unused & 3U << COUNT_CELLS) /* Only the columns paused and note need the policies. */
    rc = msg_policies_load(r.call.session, &r.policies, err);
  if (rc == MSG_OK || rc == MSG_AUTH) /* A user who may not read records still sees the counts. */
    rc = r.call.session->ops->admin.topics(r.call.session, rows->key, add_topic, &r, err);
  msg_policies_release(r.policies);
  return rc;
}

/* --- msg_locks ----------------------------------------------------------------------------- */

enum { TOKEN_COLUMN = 3 };

static int add_lock(void *rows, const msg_message *m) {
  msg_value *row = msg_rows_add(rows);
  if (!row)
    return MSG_NOMEM;
  msg_rows_text(rows, &row[0], msg_oid_text(&m->id).s);
  msg_rows_text(rows, &row[1], m->topic);
  msg_rows_text(rows, &row[2], m->owner);
  msg_rows_text(rows, &row[TOKEN_COLUMN], m->token[0] ? m->token : NULL);
  row[4] = time_of(m->since_ms);
  row[5] = time_of(m->until_ms);
  return msg_rows_status(rows);
}

static int load_locks(msg_table *t, msg_rows *rows, msg_err *err) {
  struct reading r;
  msg_filter f;
  int rc = begin(t, rows, &r, err);
  if (rc != MSG_OK)
    return rc;
  msg_filter_init(&f);
  f.states = 1u << MSG_STATE_CLAIMED;
  f.bare = true;
  f.unused = ~(MSG_FIELD_BIT(ID) | MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(TOKEN) | MSG_TERM_OF_CLAIM);
  rc = msg_each_job(r.call.session, &f, add_lock, rows, err);
  msg_filter_clear(&f);
  return rc;
}

/* The lock of a Java node has no token. The empty one then matches none of our claims. */
static int free_lock(msg_table *t, const msg_value *row, msg_err *err) {
  const msg_settle how = {.verb = MSG_SETTLE_FREE};
  msg_settle_item item = {.token = row[TOKEN_COLUMN].p ? row[TOKEN_COLUMN].p : ""};
  msg_opened *o;
  msg_call call;
  if (!msg_oid_parse(row->p, &item.id))
    return MSG_NOTFOUND;
  int rc = begin_write(t, &o, &call, err);
  return rc == MSG_OK ? msg_node_settle(o->node, &call, &how, &item, 1, err) : rc;
}

/* --- msg_participants ---------------------------------------------------------------------- */

enum { ALIVE_COLUMN = 8, SERVES_COLUMN = 10 };

static void add_serves(struct reading *r, const msg_participant *p, msg_value *cell) {
  msg_str list = MSG_STR_INIT;
  for (size_t i = 0; i < r->serving.n; i++) {
    const char *pattern = msg_serving_pattern(r->serving.at[i], p);
    if (pattern) {
      msg_str_append(&list, list.n ? "," : "[");
      msg_str_append_json(&list, pattern);
    }
  }
  if (list.n)
    msg_str_append(&list, "]");
  r->rows->nomem = r->rows->nomem || list.nomem;
  msg_rows_text(r->rows, cell, list.s);
  msg_str_clear(&list);
}

static int add_participant(void *arg, const msg_participant *p) {
  struct reading *r = arg;
  msg_value *row = msg_rows_add(r->rows);
  if (!row)
    return MSG_NOMEM;
  msg_rows_text(r->rows, &row[0], p->node);
  msg_rows_text(r->rows, &row[1], p->host);
  row[2] = time_of(p->pid);
  msg_rows_text(r->rows, &row[3], p->implementation);
  msg_rows_text(r->rows, &row[4], p->layout);
  row[5] = time_of(p->started_at_ms);
  row[6] = time_of(p->last_seen_ms);
  row[7] = age(r, p->last_seen_ms);
  row[ALIVE_COLUMN] = msg_value_int(p->alive);
  row[9] = msg_value_int(p->automatic);
  add_serves(r, p, &row[SERVES_COLUMN]);
  return msg_rows_status(r->rows);
}

static int load_participants(msg_table *t, msg_rows *rows, msg_err *err) {
  struct reading r;
  int rc = begin(t, rows, &r, err);
  if (rc != MSG_OK)
    return rc;
  if (!(rows->unused & 1U << SERVES_COLUMN))
    rc = msg_serving_load(r.call.session, &r.serving, err);
  if (rc == MSG_OK)
    rc = r.call.session->ops->membership.presence_list(r.call.session, add_participant, &r, err);
  msg_texts_clear(&r.serving);
  if (rc != MSG_OK || !r.o->sent_unannounced)
    return rc;
  char layout[] = "local";
  msg_participant self = msg_node_participant(r.o->node);
  self.layout = layout;
  return add_participant(&r, &self) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

/* A node that has come back since the scan is skipped. */
static int withdraw_participant(msg_table *t, const msg_value *row, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int rc = begin_write(t, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  rc = call.session->ops->membership.presence_withdraw(call.session, row->p, true, err);
  return rc == MSG_MISUSE && !row[ALIVE_COLUMN].i ? MSG_NOTFOUND : rc;
}

/* --- msg_lanes ----------------------------------------------------------------------------- */

enum { DEPTH_COLUMN = 2, OWNER_ALIVE_COLUMN = 4 };

static int add_lane(void *arg, const msg_lane *lane) {
  struct reading *r = arg;
  msg_value *row = msg_rows_add(r->rows);
  if (!row)
    return MSG_NOMEM;
  msg_rows_text(r->rows, &row[0], lane->lane);
  msg_rows_text(r->rows, &row[1], lane->owner);
  row[DEPTH_COLUMN] = msg_value_int(lane->depth);
  row[3] = age(r, lane->oldest_ms);
  row[OWNER_ALIVE_COLUMN] = msg_value_int(lane->owner_alive);
  row[5] = msg_value_int(lane->orphan);
  row[6] = msg_value_int(lane->indexed);
  return msg_rows_status(r->rows);
}

static int load_lanes(msg_table *t, msg_rows *rows, msg_err *err) {
  struct reading r;
  int rc = begin(t, rows, &r, err);
  return rc == MSG_OK ? r.call.session->ops->membership.lanes(r.call.session, add_lane, &r, err)
                      : rc;
}

/* A lane that has come into use since the scan is skipped. */
static int drop_lane(msg_table *t, const msg_value *row, msg_err *err) {
  msg_opened *o;
  msg_call call;
  int rc = begin_write(t, &o, &call, err);
  if (rc != MSG_OK)
    return rc;
  rc = call.session->ops->membership.lane_drop(call.session, row->p, err);
  return rc == MSG_MISUSE && !row[DEPTH_COLUMN].i && !row[OWNER_ALIVE_COLUMN].i ? MSG_NOTFOUND : rc;
}

/* --- msg_listeners ------------------------------------------------------------------------- */

static int add_if_local(void *locals, const msg_participant *p) {
  if (p->process && strcmp(p->process, msg_process_self()) == 0)
    return msg_texts_add(locals, p->node);
  return MSG_OK;
}

struct listening {
  msg_rows *rows;
  const msg_texts *locals; /* the nodes of this process */
  bool here;               /* this pass takes this process' own, or the others */
};

static int add_listener(void *arg, const msg_listener *listener) {
  struct listening *l = arg;
  if (msg_texts_have(l->locals, listener->node) != l->here)
    return MSG_OK;
  msg_value *row = msg_rows_add(l->rows);
  if (!row)
    return MSG_NOMEM;
  msg_rows_text(l->rows, &row[0], listener->node);
  msg_rows_text(l->rows, &row[1], listener->pattern);
  row[2] = msg_value_int(l->here);
  return msg_rows_status(l->rows);
}

static int find_locals(msg_table *t, msg_session *session, msg_texts *locals, msg_err *err) {
  for (msg_opened *o = msg_connection_next(t->c, NULL); o; o = msg_connection_next(t->c, o))
    if (msg_texts_add(locals, msg_node_id(o->node)) != MSG_OK)
      return msg_err_nomem(err);
  int rc = session->ops->membership.presence_list(session, add_if_local, locals, err);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}

enum { BACKLOG_COLUMN = 3, MISSED_COLUMN = 4, MATCH_COLUMN = 5 };

static int add_lag(void *arg, const msg_lag *lag) {
  msg_rows *rows = arg;
  for (size_t i = 0; i < rows->n; i++) {
    msg_value *row = &rows->cells[i * (size_t)rows->columns];
    if (strcmp(row[0].p, lag->node) == 0 && strcmp(row[1].p, lag->pattern) == 0) {
      row[BACKLOG_COLUMN] = msg_value_int(lag->backlog);
      row[MISSED_COLUMN] = msg_value_int(lag->missed);
    }
  }
  return MSG_OK;
}

static int add_matches(msg_session *session, msg_rows *rows, msg_err *err) {
  msg_matches *matches = NULL;
  int rc = msg_matches_read(session, NULL, &matches, err);
  for (size_t i = 0; rc == MSG_OK && i < rows->n; i++) {
    msg_value *row = &rows->cells[i * (size_t)rows->columns];
    const msg_match *one = msg_matches_find(matches, row[0].p, row[1].p);
    if (one && one->regex)
      msg_rows_text(rows, &row[MATCH_COLUMN], msg_pattern_text(one->regex));
  }
  msg_matches_unref(matches);
  return rows->nomem ? msg_err_nomem(err) : rc;
}

static int load_listeners(msg_table *t, msg_rows *rows, msg_err *err) {
  struct reading r;
  msg_texts locals = {0};
  struct listening l = {rows, &locals, true};
  int rc = begin(t, rows, &r, err);
  if (rc == MSG_OK)
    rc = find_locals(t, r.call.session, &locals, err);
  if (rc == MSG_OK)
    rc = r.call.session->ops->membership.listeners(r.call.session, add_listener, &l, err);
  l.here = false;
  if (rc == MSG_OK)
    rc = r.call.session->ops->membership.listeners(r.call.session, add_listener, &l, err);
  bool backlog = !(rows->unused & 1U << BACKLOG_COLUMN);
  if (rc == MSG_OK && (backlog || !(rows->unused & 1U << MISSED_COLUMN)))
    rc = r.call.session->ops->counters.lag(r.call.session, backlog, add_lag, rows, err);
  if (rc == MSG_OK && !(rows->unused & 1U << MATCH_COLUMN))
    rc = add_matches(r.call.session, rows, err);
  msg_texts_clear(&locals);
  return rc;
}

/* --- registering --------------------------------------------------------------------------- */

#define COUNTS                                                                                     \
  "depth INTEGER, ready INTEGER, delayed INTEGER, claimed INTEGER, blocked INTEGER,"               \
  " dead INTEGER, broadcasts INTEGER, oldest_age_ms INTEGER, listeners INTEGER"

static const msg_snapshot_def TABLES[] = {
    {.name = "msg_queues",
     .summary = "Counts the messages of each queue by state.",
     .sql = "CREATE TABLE x(queue TEXT, " COUNTS ")",
     .columns = COUNT_CELLS,
     .innocuous = true,
     .load = load_queues},
    {.name = "msg_topics",
     .summary = "Counts the messages of each topic by state.",
     .sql = "CREATE TABLE x(topic TEXT, " COUNTS ", paused INTEGER, note TEXT)",
     .columns = COUNT_CELLS + 2,
     .innocuous = true,
     .load = load_topics,
     .can_load_one = true},
    {.name = "msg_locks",
     .summary = "Lists the claimed jobs with their owners. DELETE frees a job.",
     .sql = "CREATE TABLE x(id TEXT PRIMARY KEY NOT NULL, topic TEXT, owner TEXT, token TEXT,"
            " since INTEGER, until INTEGER) WITHOUT ROWID",
     .columns = 6,
     .load = load_locks,
     .remove = free_lock},
    {.name = "msg_participants",
     .summary = "Lists the nodes and whether they are alive. DELETE removes a dead one.",
     .sql = "CREATE TABLE x(node TEXT PRIMARY KEY NOT NULL, host TEXT, pid INTEGER,"
            " implementation TEXT, layout TEXT, started_at INTEGER, last_seen INTEGER,"
            " heartbeat_age_ms INTEGER, alive INTEGER, automatic INTEGER, serves TEXT HIDDEN)"
            " WITHOUT ROWID",
     .columns = 11,
     .load = load_participants,
     .remove = withdraw_participant},
    {.name = "msg_lanes",
     .summary = "Counts the direct messages of each recipient.",
     .sql = "CREATE TABLE x(lane TEXT PRIMARY KEY NOT NULL, owner TEXT, depth INTEGER,"
            " oldest_age_ms INTEGER, owner_alive INTEGER, orphan INTEGER, indexed INTEGER)"
            " WITHOUT ROWID",
     .columns = 7,
     .load = load_lanes,
     .remove = drop_lane},
    {.name = "msg_listeners",
     .summary = "Lists the topics and patterns to which each node listens.",
     .sql = "CREATE TABLE x(node TEXT, pattern TEXT, here INTEGER, backlog INTEGER HIDDEN,"
            " missed INTEGER HIDDEN, match TEXT HIDDEN)",
     .columns = 6,
     .load = load_listeners},
};

int msg_table_status_register(msg_connection *c) {
  int rc = SQLITE_OK;
  for (size_t i = 0; rc == SQLITE_OK && i < sizeof TABLES / sizeof TABLES[0]; i++)
    rc = msg_snapshot_register(c, &TABLES[i]);
  for (size_t i = 0; rc == SQLITE_OK && i < msg_process_table_count; i++)
    rc = msg_snapshot_register(c, &msg_process_tables[i]);
  return rc;
}
