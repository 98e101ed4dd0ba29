#include "ext/vtab/browse.h"

#include "base/mem.h"
#include "engine/outbox/barrier.h"
#include "ext/connection/state.h"
#include "ext/vtab/browse_unshare.h"

int msg_browse_disconnect(sqlite3_vtab *table) {
  msg_rowids_clear(&((msg_browse_table *)table)->rowids);
  return msg_table_disconnect(table);
}

/* --- cursors ------------------------------------------------------------------------------- */

int msg_browse_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  msg_browse_table *t = (msg_browse_table *)table;
  msg_browse *b = msg_zalloc(sizeof *b);
  if (!b)
    return SQLITE_NOMEM;
  b->eof = true;
  b->is_writer = msg_statement_join(t->table.c);
  if (t->cursors++ == 0) {
    t->has_read = t->mixed = false;
    msg_rowids_clear(&t->rowids);
  }
  t->newest = b;
  *out = &b->base;
  return SQLITE_OK;
}

/* SQLite may reopen a cursor for each run of a subquery, and opens the new one just before it
 * closes the old one. The newest cursor can also be another statement's, which then drops the cache
 * because its plan has another address. A cursor passes on only a cache that it has checked in that
 * way, so the cache cannot return to a later run of its statement. */
static void hand_over_cache(msg_browse *b, msg_browse *newest) {
  if (!newest || !b->has_scanned)
    return;
  msg_scan_cache_stop(&b->cache);
  newest->cache = b->cache;
  newest->cached_plan = b->cached_plan;
  b->cache = (msg_scan_cache){0};
}

int msg_browse_close(sqlite3_vtab_cursor *cursor) {
  msg_browse *b = (msg_browse *)cursor;
  msg_browse_table *t = (msg_browse_table *)cursor->pVtab;
  t->cursors--;
  if (b->is_writer)
    msg_statement_leave(t->table.c);
  hand_over_cache(b, t->newest);
  t->newest = NULL;
  msg_scan_cache_clear(&b->cache);
  msg_free(b);
  return SQLITE_OK;
}

static int advance(msg_browse *b, msg_err *err) {
  int rc = msg_scan_cache_next(&b->cache, &b->m, err);
  b->eof = rc != MSG_OK;
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_browse_next(sqlite3_vtab_cursor *cursor) {
  msg_err err = MSG_ERR_INIT;
  int rc = msg_connection_check_fork(((msg_table *)cursor->pVtab)->c, &err);
  if (rc == MSG_OK)
    rc = advance((msg_browse *)cursor, &err);
  return rc == MSG_OK ? SQLITE_OK : msg_vtab_error(cursor->pVtab, &err);
}

int msg_browse_eof(sqlite3_vtab_cursor *cursor) {
  return ((msg_browse *)cursor)->eof;
}

/* --- what a statement relies on ------------------------------------------------------------ */

/* SQLite does not show us its expressions. If a DELETE reads the state or the claim in one, a job
 * must stay as claimed or unclaimed as it was, and so must the content that it reads. An UPDATE
 * reads all fields, which tells nothing. */
static msg_expect expect_of_scan(const msg_browse *b) {
  const msg_message *m = &b->m;
  const unsigned claimed = 1U << MSG_STATE_CLAIMED, read = b->unused ? ~b->unused : 0;
  const unsigned of_claim = MSG_TERM_OF_CLAIM | MSG_FIELD_BIT(TOKEN) | MSG_FIELD_BIT(ATTEMPTS);
  const bool reads_claim = b->plan.has_claim || (read & of_claim);
  msg_expect expect = m->state == MSG_STATE_DEAD         ? MSG_EXPECT_DEAD
                      : msg_message_is_unfinished_job(m) ? MSG_EXPECT_UNFINISHED_JOB
                                                         : MSG_EXPECT_ANY;
  if (b->states)
    expect.refused |= MSG_STATES_ALL & ~b->states;
  if (reads_claim || (!b->states && (read & MSG_FIELD_BIT(STATE))))
    expect.refused |= m->state == MSG_STATE_CLAIMED ? MSG_STATES_ALL & ~claimed : claimed;
  if (reads_claim && m->state == MSG_STATE_CLAIMED)
    msg_oid_parse(m->token, &expect.token);
  if (m->exclusive && !msg_session_is_local(b->opened->session))
    expect.content = msg_content_hash(m, b->plan.content | read);
  return expect;
}

/* With LIMIT, SQLite selects the rowids first, and then scans for them without the user's terms. A
 * later scan can therefore only add to what the first one expects. */
msg_rowid *msg_browse_record(msg_browse *b) {
  msg_browse_table *t = (msg_browse_table *)b->base.pVtab;
  const int64_t statement = t->table.c->statement.serial;
  msg_rowid *row = msg_rowids_assign(&t->rowids, &b->m, msg_session_is_local(b->opened->session));
  if (!row || !b->is_writer)
    return row;
  if (t->writes.statement != statement)
    t->writes = (struct msg_browse_writes){.statement = statement};
  t->writes.is_unrestricted =
      !b->plan.has_rowid && (t->writes.is_unrestricted || !b->plan.is_restricted);
  t->writes.has_one_id |= b->plan.has_one_id;
  const msg_expect expect = expect_of_scan(b);
  /* The scan of an UPDATE is the one that reads all fields. */
  const bool is_needed = b->opened->channel || (b->m.part_of && !b->unused);
  if (is_needed && (row->statement != statement || !b->unused) &&
      msg_rowid_keep(row, &b->m) != MSG_OK)
    return NULL;
  if (row->statement == statement) {
    row->expect.refused |= expect.refused;
    if (msg_oid_is_zero(&row->expect.token))
      row->expect.token = expect.token;
    return row;
  }
  t->writes.asked++;
  row->statement = statement;
  row->state = b->m.state;
  row->expect = expect;
  return row;
}

/* --- which node ---------------------------------------------------------------------------- */

static void remember(msg_browse_table *t, msg_opened *o) {
  if (t->has_read && t->through != o)
    t->mixed = true;
  t->has_read = true;
  t->through = o;
}

/* A statement that changes jobs must not miss one, or act on an outdated state. */
static int await_outbox(msg_browse *b, msg_opened *o, const msg_call *call, msg_err *err) {
  if (!o->channel || b->awaited == o)
    return MSG_OK;
  b->awaited = o;
  bool edits = b->is_writer;
  const int rc = edits ? MSG_OK : msg_browse_is_cancelling(b, &edits, err);
  const msg_operation scan = {
      .kind = edits && !o->read_only ? MSG_OPERATION_UNLISTED : MSG_OPERATION_SCAN,
      .is_repeated = msg_statement_continues(((msg_table *)b->base.pVtab)->c, o)};
  return rc == MSG_OK ? msg_barrier_wait(o->channel, call, scan, err) : rc;
}

static int start(msg_browse *b, msg_opened *o, msg_call *call, msg_filter *f, msg_err *err) {
  msg_browse_table *t = (msg_browse_table *)b->base.pVtab;
  remember(t, o);
  b->states = f->states;
  b->unused = f->unused;
  if (b->is_writer && o->channel) /* An edit needs these. The state and claim are always read. */
    f->unused &= ~(MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(KEY) | MSG_FIELD_BIT(GROUP) |
                   MSG_FIELD_BIT(TIMESTAMP) | MSG_FIELD_BIT(ATTEMPTS));
  if (!t->mixed &&
      msg_rowids_narrow(&t->rowids, &b->plan.rowids, msg_session_is_local(o->session), f) != MSG_OK)
    return msg_err_nomem(err);
  if (f->none)
    return MSG_OK;
  b->opened = o;
  if (msg_scan_cache_rewind(&b->cache, t->table.c, o, f))
    return advance(b, err);
  int rc = msg_browse_unshare(b, call, f, err);
  if (rc == MSG_OK && (rc = await_outbox(b, o, call, err)) == MSG_OK)
    rc = msg_scan_cache_find(&b->cache, t->table.c, o, call, f, err);
  return rc == MSG_OK ? advance(b, err) : rc;
}

int msg_browse_filter(sqlite3_vtab_cursor *cursor, int number, const char *plan, int argc,
                      sqlite3_value **argv) {
  msg_browse_table *t = (msg_browse_table *)cursor->pVtab;
  msg_err err = MSG_ERR_INIT;
  msg_filter f;
  msg_opened *o;
  msg_call call;
  msg_browse *b = (msg_browse *)cursor;
  (void)argc;
  if (b->cached_plan != plan)
    msg_scan_cache_clear(&b->cache);
  msg_scan_cache_stop(&b->cache);
  t->newest = NULL;
  b->cached_plan = plan;
  b->has_scanned = b->eof = true;
  b->plan = (msg_plan_facts){0};
  msg_frame frame = msg_frame_enter(t->table.c);
  msg_filter_init(&f);
  f.jobs = t->jobs;
  int rc = msg_plan_filter(t->table.c, number, plan, argv, &f, &b->plan, &err);
  if (rc == MSG_OK)
    rc = msg_table_call(&t->table, b->plan.node, MSG_CALL_SCAN, &o, &call, &err);
  if (rc == MSG_OK)
    rc = start(b, o, &call, &f, &err);
  msg_term_clear(&b->plan.rowids);
  msg_filter_clear(&f);
  return msg_table_leave(cursor->pVtab, &frame, rc, &err);
}
