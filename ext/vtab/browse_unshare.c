#include "ext/vtab/browse_unshare.h"

#include <string.h>

#include "engine/worker/sharing.h"
#include "ext/connection/state.h"
#include "ext/host/program.h"
#include "ext/transaction/rollback.h"

static msg_job_scope scope_of(const msg_filter *f) {
  msg_job_scope scope = {.id = f->id_count == 1 ? f->ids : NULL,
                         .topic = f->topic_count == 1 ? f->topics[0] : NULL};
  for (size_t i = 0; i < f->term_count; i++)
    if (f->terms[i].field == MSG_FIELD_KEY && f->terms[i].op == MSG_TERM_IN && f->terms[i].n == 1)
      scope.key = f->terms[i].values->p;
  return scope;
}

static int find_cancel(void *found, const msg_instruction *in) {
  *(bool *)found |= msg_instruction_is(in, "Function") && strcmp(in->p4, "msg_cancel(1)") == 0;
  return SQLITE_OK;
}

/* SQLite does not say which statement has opened a cursor, so this looks at all that are running.
 * One whose program cannot be read counts as a query. */
int msg_browse_is_cancelling(const msg_browse *b, bool *out, msg_err *err) {
  msg_table *table = (msg_table *)b->scan.base.pVtab;
  sqlite3 *db = table->c->db;
  int rc = MSG_OK;
  for (sqlite3_stmt *s = NULL; rc == MSG_OK && !*out && (s = sqlite3_next_stmt(db, s));) {
    if (!sqlite3_stmt_busy(s) || !sqlite3_sql(s) || !sqlite3_stmt_readonly(s))
      continue;
    const bool *known = msg_verdict_find(table->c, s, &table->base);
    msg_program program = {};
    if (known)
      *out = *known;
    else if (msg_program_visit(db, s, &program, find_cancel, out) == SQLITE_OK)
      rc = msg_verdict_add(table->c, s, &table->base, program.schemas, *out, err);
  }
  return rc;
}

int msg_browse_unshare(const msg_browse *b, const msg_call *call, const msg_filter *f,
                       msg_err *err) {
  msg_table *table = (msg_table *)b->scan.base.pVtab;
  msg_opened *o = b->opened;
  const msg_job_scope scope = scope_of(f);
  if (o->read_only || !(call->running || msg_sharing_affects(o->node, call, scope)))
    return MSG_OK;
  if (b->scan.is_writer && msg_connection_in_transaction(table->c, o))
    return msg_call_unshare(call, o->node, scope, err);
  bool cancels = false;
  msg_call write;
  int rc = msg_browse_is_cancelling(b, &cancels, err);
  if (rc != MSG_OK || !cancels ||
      (rc = msg_connection_call(table->c, o, MSG_CALL_WRITE, &write, err)) != MSG_OK)
    return rc;
  return msg_call_unshare(&write, o->node, scope, err);
}
