#include "ext/vtab/browse.h"

#include "engine/outbox/barrier.h"
#include "engine/outbox/overlay.h"
#include "ext/connection/state.h"
#include "ext/vtab/browse_unshare.h"
#include "ext/vtab/columns.h"

int msg_browse_disconnect(sqlite3_vtab *table) {
  msg_rowids_clear(&((msg_browse_table *)table)->rowids);
  return msg_table_disconnect(table);
}

/* --- what a statement relies on ------------------------------------------------------------ */

/* SQLite does not show us its expressions. If a DELETE reads the state or the claim in one, a job
 * must stay as claimed or unclaimed as it was, and so must the content that it reads. An UPDATE
 * reads all fields, which tells nothing. */
static msg_expect expect_of_scan(const msg_browse *b) {
  const msg_message *m = b->scan.row;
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
  msg_browse_table *t = (msg_browse_table *)b->scan.base.pVtab;
  const int64_t statement = t->table.c->statement.serial;
  const msg_message *m = b->scan.row;
  msg_rowid *row = msg_rowids_assign(&t->rowids, m, msg_session_is_local(b->opened->session));
  if (!row || !b->scan.is_writer)
    return row;
  if (t->writes.statement != statement)
    t->writes = (struct msg_browse_writes){.statement = statement};
  t->writes.is_unrestricted =
      !b->plan.has_rowid && (t->writes.is_unrestricted || !b->plan.is_restricted);
  t->writes.has_one_id |= b->plan.has_one_id;
  const msg_expect expect = expect_of_scan(b);
  /* The scan of an UPDATE is the one that reads all fields. */
  const bool is_needed = b->opened->channel || (m->part_of && !b->unused);
  if (is_needed && (row->statement != statement || !b->unused) && msg_rowid_keep(row, m) != MSG_OK)
    return NULL;
  if (row->statement == statement) {
    row->expect.refused |= expect.refused;
    if (msg_oid_is_zero(&row->expect.token))
      row->expect.token = expect.token;
    return row;
  }
  t->writes.asked++;
  row->statement = statement;
  row->state = m->state;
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
  bool edits = b->scan.is_writer;
  const int rc = edits ? MSG_OK : msg_browse_is_cancelling(b, &edits, err);
  const msg_operation scan = {
      .kind = edits && !o->read_only ? MSG_OPERATION_UNLISTED : MSG_OPERATION_SCAN,
      .is_repeated = msg_statement_continues(((msg_table *)b->scan.base.pVtab)->c, o)};
  return rc == MSG_OK ? msg_barrier_wait(o->channel, call, scan, err) : rc;
}

/* --- scans --------------------------------------------------------------------------------- */

typedef struct request {
  msg_scan_request base;
  msg_call call;
  msg_filter filter; /* This is the filter for all its arguments. */
} request;

static int find(msg_browse *b, msg_call *call, msg_filter *f, void **source, msg_err *err) {
  /* An edit needs these. */
  if (b->scan.is_writer)
    f->unused &= ~(MSG_FIELD_BIT(ID) | MSG_FIELD_BIT(STATE) | MSG_FIELD_BIT(EXCLUSIVE) |
                   MSG_FIELD_BIT(TOKEN));
  if (b->scan.is_writer && b->opened->channel)
    f->unused &= ~(MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(KEY) | MSG_FIELD_BIT(GROUP) |
                   MSG_FIELD_BIT(TIMESTAMP) | MSG_FIELD_BIT(ATTEMPTS));
  msg_find *found = NULL;
  int rc = msg_browse_unshare(b, call, f, err);
  if (rc == MSG_OK && (rc = await_outbox(b, b->opened, call, err)) == MSG_OK)
    rc = msg_overlay_find(call, f, &found, err);
  *source = found;
  return rc;
}

static int open_source(msg_scan_request *base, sqlite3_value **argv, void **source, msg_err *err) {
  request *r = (request *)base;
  msg_browse *b = (msg_browse *)base->scan;
  msg_filter wide, *f = argv == base->argv ? &r->filter : &wide;
  msg_plan_facts facts = {};
  msg_filter_init(&wide);
  wide.jobs = r->filter.jobs;
  int rc = f == &wide ? msg_plan_filter(((msg_table *)b->scan.base.pVtab)->c, base->number,
                                        base->plan, argv, f, &facts, err)
                      : MSG_OK;
  for (size_t i = 0, n = f->id_count ? 0 : base->id_count; rc == MSG_OK && i < n; i++)
    rc = msg_filter_add_id(f, &base->ids[i]) == MSG_OK ? MSG_OK : msg_err_nomem(err);
  wide.unused &= ~MSG_FIELD_BIT(ID); /* The cache may keep only this. */
  if (rc == MSG_OK)
    rc = find(b, &r->call, f, source, err);
  msg_term_clear(&facts.rowids);
  msg_filter_clear(&wide);
  return rc;
}

static int next_message(void *source, void *row, msg_err *err) {
  return ((msg_find *)source)->ops->find_next(source, row, err);
}

static void close_source(void *source) {
  ((msg_find *)source)->ops->find_close(source);
}

static size_t keep_message(void *row) {
  return msg_message_bytes(row);
}

static void clear_message(void *row) {
  msg_message_clear(row);
}

static msg_value key_of(const void *row, int column, char hex[MSG_OID_HEX + 1]) {
  const msg_message *m = row;
  if (column != MSG_FIELD_ID && column != MSG_FIELD_IN_ANSWER_TO)
    return column < MSG_FIELD_COUNT ? msg_message_field(m, (enum msg_field)column)
                                    : msg_column_extra_value(NULL, m, column);
  const msg_oid *id = column == MSG_FIELD_ID ? &m->id : &m->in_answer_to;
  msg_oid_hex(id, hex);
  return msg_value_text(msg_oid_is_zero(id) ? NULL : hex);
}

/* A lookup by id or seq in a file costs less than other scans. The first rows of an order must stay
 * with the store, because reading all would need a sort. */
static size_t cost_of_scan(const msg_scan_request *base, uint64_t keys) {
  const msg_filter *f = &((const request *)base)->filter;
  if (f->id_count > 0 || f->seq.lo == f->seq.hi)
    return MSG_SCAN_INDEXED / (msg_session_is_local(base->opened->session) ? 4U : 1U);
  const bool is_indexed = msg_filter_names_keys(f) || f->part_of || f->wait_for ||
                          !(keys & ~(MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(STATE)));
  return !is_indexed ? MSG_SCAN_UNINDEXED : f->order && f->limit >= 0 ? 0 : MSG_SCAN_INDEXED;
}

int msg_browse_open(sqlite3_vtab *table, sqlite3_vtab_cursor **out) {
  static const msg_scan_ops OPS = {sizeof(msg_message), open_source,  next_message,
                                   close_source,        keep_message, clear_message,
                                   msg_plan_key_name,   key_of,       cost_of_scan};
  msg_browse_table *t = (msg_browse_table *)table;
  const int rc = msg_scan_open(table, &OPS, sizeof(msg_browse), out);
  if (rc == SQLITE_OK && t->cursors++ == 0) {
    t->has_read = t->mixed = false;
    msg_rowids_clear(&t->rowids);
  }
  return rc;
}

int msg_browse_close(sqlite3_vtab_cursor *cursor) {
  ((msg_browse_table *)cursor->pVtab)->cursors--;
  return msg_scan_close(cursor);
}

static int start(msg_browse *b, request *r, msg_err *err) {
  msg_browse_table *t = (msg_browse_table *)b->scan.base.pVtab;
  msg_filter *f = &r->filter;
  msg_opened *o = b->opened = r->base.opened;
  remember(t, o);
  b->states = f->states;
  b->unused = f->unused;
  if (!t->mixed &&
      msg_rowids_narrow(&t->rowids, &b->plan.rowids, msg_session_is_local(o->session), f) != MSG_OK)
    return msg_err_nomem(err);
  return f->none ? MSG_OK : msg_scan_begin(&r->base, err);
}

int msg_browse_filter(sqlite3_vtab_cursor *cursor, int number, const char *plan, int argc,
                      sqlite3_value **argv) {
  msg_browse_table *t = (msg_browse_table *)cursor->pVtab;
  msg_err err = MSG_ERR_INIT;
  msg_browse *b = (msg_browse *)cursor;
  request r = {.base = {&b->scan, number, argc, plan, .argv = argv}};
  msg_scan_reset(&b->scan, plan);
  b->plan = (msg_plan_facts){0};
  msg_frame frame = msg_frame_enter(t->table.c);
  msg_filter_init(&r.filter);
  r.filter.jobs = t->jobs;
  int rc = msg_plan_filter(t->table.c, number, plan, argv, &r.filter, &b->plan, &err);
  if (rc == MSG_OK)
    rc = msg_table_call(&t->table, b->plan.node, MSG_CALL_SCAN, &r.base.opened, &r.call, &err);
  if (rc == MSG_OK)
    rc = start(b, &r, &err);
  msg_term_clear(&b->plan.rowids);
  msg_filter_clear(&r.filter);
  return msg_table_leave(cursor->pVtab, &frame, rc, &err);
}
