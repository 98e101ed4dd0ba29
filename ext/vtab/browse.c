#include "ext/vtab/browse.h"

#include "base/mem.h"
#include "engine/write/edit.h"
#include "ext/connection/state.h"
#include "ext/vtab/plan.h"

int msg_browse_disconnect(sqlite3_vtab *table) {
  msg_rowids_clear(&((msg_browse_table *)table)->rowids);
  return msg_table_disconnect(table);
}

/* --- cursors ------------------------------------------------------------------------------- */

int msg_browse_open(sqlite3_vtab *table, size_t size, sqlite3_vtab_cursor **out) {
  msg_browse_table *t = (msg_browse_table *)table;
  msg_browse *b = msg_zalloc(size);
  if (!b)
    return SQLITE_NOMEM;
  b->eof = true;
  if (t->cursors++ == 0) {
    t->has_read = t->mixed = false;
    msg_rowids_clear(&t->rowids);
  }
  *out = &b->base;
  return SQLITE_OK;
}

static void drop_row(msg_browse *b) {
  if (!b->eof)
    msg_message_clear(&b->m);
  b->eof = true;
}

static void stop(msg_browse *b) {
  drop_row(b);
  if (b->find)
    b->find->ops->find_close(b->find);
  b->find = NULL;
  if (b->opened)
    b->opened->readers--;
  b->opened = NULL;
}

int msg_browse_close(sqlite3_vtab_cursor *cursor) {
  msg_browse *b = (msg_browse *)cursor;
  ((msg_browse_table *)cursor->pVtab)->cursors--;
  stop(b);
  msg_free(b);
  return SQLITE_OK;
}

static int advance(msg_browse *b, msg_err *err) {
  drop_row(b);
  int rc = b->find ? b->find->ops->find_next(b->find, &b->m, err) : MSG_NOTFOUND;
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

int msg_browse_rowid(sqlite3_vtab_cursor *cursor, sqlite3_int64 *out) {
  msg_browse_table *t = (msg_browse_table *)cursor->pVtab;
  const msg_message *m = &((msg_browse *)cursor)->m;
  int64_t number;
  if (msg_rowids_assign(&t->rowids, m, &number) != MSG_OK)
    return SQLITE_NOMEM;
  *out = number;
  return SQLITE_OK;
}

/* --- which node ---------------------------------------------------------------------------- */

static void remember(msg_browse_table *t, msg_opened *o) {
  if (t->has_read && t->through != o)
    t->mixed = true;
  t->has_read = true;
  t->through = o;
}

static int start(msg_browse *b, msg_opened *o, msg_call *call, const msg_filter *f, msg_err *err) {
  remember((msg_browse_table *)b->base.pVtab, o);
  if (f->none)
    return MSG_OK;
  int rc = call->session->ops->admin.find(call->session, f, &b->find, err);
  if (rc != MSG_OK)
    return rc;
  b->opened = o;
  o->readers++;
  return advance(b, err);
}

int msg_browse_filter(sqlite3_vtab_cursor *cursor, int number, const char *plan, int argc,
                      sqlite3_value **argv) {
  msg_browse_table *t = (msg_browse_table *)cursor->pVtab;
  msg_err err = MSG_ERR_INIT;
  msg_filter f;
  msg_opened *o;
  msg_call call;
  const char *node = NULL;
  (void)argc;
  stop((msg_browse *)cursor);
  msg_frame frame = msg_frame_enter(t->table.c);
  msg_filter_init(&f);
  f.jobs = t->jobs;
  int rc = msg_plan_filter(t->table.c, number, plan, argv, &f, &node, &err);
  if (rc == MSG_OK && t->topic && msg_filter_add_topic(&f, t->topic) != MSG_OK)
    rc = msg_err_nomem(&err);
  if (rc == MSG_OK)
    rc = msg_table_call(&t->table, node ? node : t->node, MSG_CALL_READ, &o, &call, &err);
  if (rc == MSG_OK)
    rc = start((msg_browse *)cursor, o, &call, &f, &err);
  msg_filter_clear(&f);
  return msg_table_leave(cursor->pVtab, &frame, rc, &err);
}

/* --- writing ------------------------------------------------------------------------------- */

/* Through the node that the rows being written were read by; the current one where none was. */
static int find_through(msg_browse_table *t, msg_opened **out, msg_err *err) {
  if (t->mixed)
    return msg_err_set(
        err, MSG_MISUSE,
        "rows are being read through two nodes at once, so it is not clear whose row to "
        "change: finish the other statement, or collect the ids first");
  *out = t->through;
  return t->through ? msg_connection_again(t->table.c, t->through, err)
                    : msg_connection_node(t->table.c, NULL, out, err);
}

/* Fills in everything but target->m. A local statement holds the write lock, so only its own sweep
 * could end a job after the scan. That job would have been the statement's without the sweep. */
static int find_row(msg_browse_table *t, sqlite3_value *rowid, msg_target *target, msg_oid *id,
                    msg_err *err) {
  int rc = find_through(t, &target->opened, err);
  if (rc == MSG_OK)
    rc = msg_connection_call(t->table.c, target->opened, MSG_CALL_WRITE, &target->call, err);
  if (rc != MSG_OK)
    return rc;
  const struct msg_rowid *row = msg_rowids_find(&t->rowids, sqlite3_value_int64(rowid));
  if (!row)
    return MSG_NOTFOUND;
  *id = row->id;
  target->expect = msg_session_is_local(target->call.session) ? MSG_EXPECT_ANY : row->scanned;
  return MSG_OK;
}

int msg_browse_target(msg_browse_table *t, sqlite3_value *rowid, msg_target *target, msg_err *err) {
  msg_oid id;
  msg_filter f;
  msg_filter_init(&f);
  f.bare = true; /* processed_by is costly, and a write does not need it. */
  int rc = find_row(t, rowid, target, &id, err);
  return rc == MSG_OK ? msg_find_by_id(target->call.session, f, &id, &target->m, err) : rc;
}

int msg_browse_remove(msg_browse_table *t, sqlite3_value *rowid, msg_err *err) {
  const msg_connection *c = t->table.c;
  msg_target target;
  msg_settings settings;
  msg_oid id;
  int rc = find_row(t, rowid, &target, &id, err);
  /* The current node's setting counts, because a script cannot configure another node. */
  if (rc == MSG_OK)
    rc = msg_node_settings((c->current ? c->current : target.opened)->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  bool records = settings.record_deletes;
  msg_settings_clear(&settings);
  return msg_edit_remove(target.opened->node, &target.call, &id, target.expect, records, err);
}
