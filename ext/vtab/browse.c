#include "ext/vtab/browse.h"

#include "base/mem.h"
#include "engine/node/policies.h"
#include "ext/connection/state.h"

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
    t->mixed = false;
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

void msg_browse_stop(msg_browse *b) {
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
  msg_browse_stop(b);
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
  if (t->through && t->through != o && t->cursors > 1)
    t->mixed = true;
  t->through = o;
}

int msg_browse_start(msg_browse *b, msg_opened *o, msg_call *call, const msg_filter *f,
                     msg_err *err) {
  msg_browse_stop(b);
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

/* Reads one message without its processed_by, which is costly and which a write does not need. */
static int read_bare(msg_session *session, const msg_oid *id, msg_message *out, msg_err *err) {
  msg_filter f;
  msg_find *find;
  msg_filter_init(&f);
  f.bare = true;
  if (msg_filter_add_id(&f, id) != MSG_OK)
    return msg_err_nomem(err);
  int rc = session->ops->admin.find(session, &f, &find, err);
  msg_filter_clear(&f);
  if (rc != MSG_OK)
    return rc;
  rc = find->ops->find_next(find, out, err);
  find->ops->find_close(find);
  return rc;
}

int msg_browse_target(msg_browse_table *t, sqlite3_value *rowid, msg_target *target, msg_err *err) {
  int rc = find_through(t, &target->opened, err);
  if (rc == MSG_OK)
    rc = msg_connection_call(t->table.c, target->opened, MSG_CALL_WRITE, &target->call, err);
  if (rc != MSG_OK)
    return rc;
  const msg_oid *id = msg_rowids_find(&t->rowids, sqlite3_value_int64(rowid));
  return id ? read_bare(target->call.session, id, &target->m, err) : MSG_NOTFOUND;
}

/* The worker undoes the writes for a job that is gone, but MongoDB would not bring the job back. */
static int check_not_running(const msg_target *target, msg_err *err) {
  const msg_running_job *running = target->call.running;
  if (!running || !target->m.exclusive || msg_oid_cmp(&running->id, &target->m.id) != 0)
    return MSG_OK;
  return msg_err_set(err, MSG_MISUSE,
                     "a handler cannot delete its own job: leave out the DELETE, because the "
                     "worker acknowledges the job");
}

/* The current node's setting counts, because a script cannot configure another node. */
static int policies_for_delete(msg_connection *c, const msg_target *target, msg_policies **out,
                               msg_err *err) {
  if (!target->m.exclusive)
    return MSG_OK;
  msg_settings settings;
  int rc = msg_node_settings((c->current ? c->current : target->opened)->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  bool records = settings.record_deletes;
  msg_settings_clear(&settings);
  return records ? msg_policies_acquire(target->opened->node, &target->call, out, err) : MSG_OK;
}

int msg_browse_remove(msg_browse_table *t, sqlite3_value *rowid, msg_err *err) {
  msg_target target;
  msg_settings settings;
  msg_actor actor;
  int rc = msg_browse_target(t, rowid, &target, err);
  if (rc != MSG_OK)
    return rc;
  msg_settings_init(&settings);
  rc = check_not_running(&target, err);
  if (rc == MSG_OK)
    rc = msg_opened_actor(target.opened, &settings, &actor, err);
  msg_policies *policies = NULL;
  if (rc == MSG_OK)
    rc = policies_for_delete(t->table.c, &target, &policies, err);
  actor.policies = policies;
  if (rc == MSG_OK)
    rc = target.call.session->ops->admin.remove(target.call.session, &actor, &target.m.id, err);
  msg_policies_release(policies);
  if (rc == MSG_OK)
    msg_node_doubt(target.opened->node);
  msg_settings_clear(&settings);
  msg_message_clear(&target.m);
  return rc;
}
