#include "ext/vtab/browse_write.h"

#include "engine/outbox/overlay.h"
#include "ext/connection/state.h"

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

static int check_safe(const msg_browse_table *t, const char *verb, msg_err *err) {
  if (!t->table.c->has_safe_updates || !t->writes.is_unrestricted)
    return MSG_OK;
  return msg_err_set(
      err, MSG_MISUSE,
      "safe updates are on, and this %s reads the whole queue: compare id, rowid, seq, "
      "key, group, topic, state, part_of or wait_for with a value, and check that "
      "each subquery names its own columns",
      verb);
}

/* A local statement holds the write lock, so only its own sweep could end a job after the scan.
 * That job would have been the statement's without the sweep. */
static msg_expect expectation(const msg_target *target) {
  const msg_expect expect = target->row->expect;
  return target->call.channel ? expect
                              : (msg_expect){.refused = expect.refused & 1U << MSG_STATE_CLAIMED};
}

int msg_target_begin(msg_browse_table *t, sqlite3_value *rowid, const char *verb,
                     msg_target *target, msg_err *err) {
  *target = (msg_target){};
  int rc = find_through(t, &target->opened, err);
  if (rc != MSG_OK || (rc = check_safe(t, verb, err)) != MSG_OK ||
      (rc = msg_connection_call(t->table.c, target->opened, MSG_CALL_WRITE, &target->call, err)) !=
          MSG_OK)
    return rc;
  msg_rowid *row = msg_rowids_find(&t->rowids, sqlite3_value_int64(rowid));
  if (!row || (target->call.channel && !row->scanned))
    return MSG_NOTFOUND;
  target->row = row;
  target->expect = expectation(target);
  return MSG_OK;
}

int msg_target_read(msg_target *target, msg_message *out, msg_err *err) {
  msg_filter f;
  msg_filter_init(&f);
  f.bare = true;
  return msg_overlay_get(&target->call, f, &target->row->id, out, err);
}

static int remove_target(const msg_connection *c, const msg_target *target, msg_err *err) {
  msg_settings settings;
  /* The current node's setting counts, because a script cannot configure another node. */
  int rc = msg_node_settings((c->current ? c->current : target->opened)->node, &settings, err);
  if (rc != MSG_OK)
    return rc;
  const msg_edit edit = {.id = target->row->id,
                         .removes = true,
                         .update.expect = target->expect,
                         .records = settings.record_deletes};
  msg_settings_clear(&settings);
  return msg_edit_write(target->opened->node, &target->call, &edit, target->row->scanned, false,
                        err);
}

int msg_browse_remove(msg_browse_table *t, sqlite3_value *rowid, msg_err *err) {
  msg_target target;
  const int rc = msg_target_begin(t, rowid, "DELETE", &target, err);
  return rc == MSG_OK ? remove_target(t->table.c, &target, err) : rc;
}
