#include "ext/connection/undo.h"

#include <string.h>

#include "base/mem.h"
#include "engine/write/commit.h"
#include "ext/connection/nested.h"
#include "ext/connection/state.h"

/* --- entries ------------------------------------------------------------------------------- */

static void entry_clear(msg_undo_entry *entry) {
  if (entry->store)
    msg_registry_unref(entry->store);
  msg_free(entry->ids);
  msg_free(entry->data);
  *entry = (msg_undo_entry){0};
}

/* Newest first: the transaction is walked back. */
static void cut(msg_undo_journal *journal, size_t n, bool undone) {
  if (n < journal->failed_update_end)
    journal->failed_update_end = 0;
  while (journal->n > n) {
    msg_undo_entry *entry = &journal->at[--journal->n];
    if (undone && entry->undone)
      entry->undone(entry);
    if (!undone && entry->committed)
      entry->committed(entry);
    entry_clear(entry);
  }
}

void msg_undo_finish(msg_undo_journal *journal, bool undone) {
  cut(journal, 0, undone);
  journal->mark_count = 0;
  journal->keeps = false;
  journal->reporter = NULL;
}

bool msg_undo_needs_node(const msg_connection *c, const msg_opened *o) {
  for (size_t i = 0; i < c->undo.n; i++)
    if (c->undo.at[i].opened == o && c->undo.at[i].needs_node)
      return true;
  return false;
}

void msg_undo_forget(msg_connection *c, const msg_opened *o) {
  for (size_t i = 0; i < c->undo.n; i++)
    if (c->undo.at[i].opened == o)
      c->undo.at[i].opened = NULL;
}

void msg_undo_clear(msg_connection *c) {
  msg_txn_rollback(&c->txn);
  msg_undo_finish(&c->undo, false);
  msg_free(c->undo.at);
  msg_free(c->undo.marks);
  c->undo = (msg_undo_journal){0};
}

/* A kept marker keeps its table connected, which would hide that the temp tables have gone. So a
 * second temp table must be connected first, whose disconnection releases the marker. */
static bool prepare_to_keep_marker(msg_connection *c) {
  return c->nested.fixed[MSG_NESTED_MARKER].stmt ||
         msg_nested_exec(c, "SELECT 1 FROM temp.msg_lanes WHERE 0", NULL) == MSG_OK;
}

static int insert_marker(msg_connection *c, msg_err *err) {
  /* An interrupt inside the write would roll the host's whole transaction back. */
  if (msg_nested_interrupted(c))
    return msg_err_set(err, MSG_INTERRUPTED,
                       "transaction marker: call again if it is still wanted");
  const bool keeps = c->keeps_marker && prepare_to_keep_marker(c);
  sqlite3_stmt *stmt = NULL;
  int rc = msg_nested_take(c, MSG_NESTED_MARKER, &stmt, err);
  if (rc != MSG_OK)
    return rc;
  int step;
  while ((step = sqlite3_step(stmt)) == SQLITE_ROW) /* PRAGMA count_changes */
    ;
  if (step != SQLITE_DONE)
    rc = msg_sqlite_fail(c->db, step, "transaction marker", err);
  if (!keeps || rc != MSG_OK)
    c->keeps_marker = false;
  msg_nested_give(c, stmt);
  /* A kept statement does not wait for a lock on the schema. It has been dropped now, so a second
   * and last attempt compiles a new one, which waits. */
  return keeps && rc == MSG_BUSY ? insert_marker(c, err) : rc;
}

int msg_undo_enter(msg_connection *c, msg_opened *o, msg_undo_fn undone, const msg_oid *ids,
                   size_t n, msg_err *err) {
  msg_undo_journal *journal = &c->undo;
  msg_undo_entry entry = {.undone = undone, .opened = o, .n = n, .store = msg_node_store(o->node)};
  if (msg_grow(&journal->at, &journal->cap, journal->n + 1, sizeof *journal->at) != MSG_OK)
    return msg_err_nomem(err);
  if (n > 0) {
    entry.ids = msg_alloc(n * sizeof *entry.ids);
    if (!entry.ids)
      return msg_err_nomem(err);
    memcpy(entry.ids, ids, n * sizeof *entry.ids);
  }
  msg_registry_ref(entry.store);
  /* The journal owns the entry once xUpdate has cleared `open`, even if the INSERT then fails. */
  journal->at[journal->n] = entry;
  journal->open = true;
  int rc = insert_marker(c, err);
  if (journal->open)
    entry_clear(&entry);
  journal->open = false;
  return rc;
}

int msg_undo_enlist(void *connection, size_t first_write, msg_err *err) {
  msg_connection *c = connection;
  msg_undo_journal *journal = &c->undo;
  if (journal->joined)
    return MSG_OK;
  journal->enlisting = true;
  journal->first_write = first_write;
  int rc = insert_marker(c, err);
  if (rc == MSG_OK && journal->enlisting)
    rc = msg_err_set(
        err, MSG_AUTH,
        "transaction marker: the host's authorizer ignores INSERT on temp.msg_outbox: allow it");
  journal->enlisting = false;
  return rc;
}

int msg_undo_reserve(msg_connection *c, msg_err *err) {
  msg_undo_journal *journal = &c->undo;
  if (msg_grow(&journal->at, &journal->cap, journal->n + 1, sizeof *journal->at) != MSG_OK)
    return msg_err_nomem(err);
  return journal->reporter ? MSG_OK : msg_undo_enlist(c, c->txn.buffer.n, err);
}

void msg_undo_add(msg_connection *c, msg_undo_fn committed, msg_undo_fn undone, void *data,
                  size_t n) {
  c->undo.at[c->undo.n++] =
      (msg_undo_entry){.undone = undone, .committed = committed, .data = data, .n = n};
}

const msg_undo_entry *msg_undo_newest(const msg_undo_journal *journal) {
  size_t first = journal->mark_count > 0 ? journal->marks[journal->mark_count - 1].entries : 0;
  return journal->n > first ? &journal->at[journal->n - 1] : NULL;
}

bool msg_undo_accept_marker(msg_undo_journal *journal) {
  if (journal->enlisting) {
    journal->enlisting = false;
    return true;
  }
  if (!journal->open)
    return false;
  journal->open = false;
  journal->n++;
  return true;
}

/* --- savepoints ---------------------------------------------------------------------------- */

/* The temp and the eponymous table may both take part and both report a level. */
int msg_undo_savepoint(msg_connection *c, int level) {
  msg_undo_journal *journal = &c->undo;
  if (journal->mark_count > 0 && journal->marks[journal->mark_count - 1].level >= level)
    return MSG_OK;
  if (msg_grow(&journal->marks, &journal->mark_cap, journal->mark_count + 1,
               sizeof *journal->marks) != MSG_OK)
    return MSG_NOMEM;
  journal->marks[journal->mark_count++] = (msg_undo_mark){
      level, journal->n, journal->enlisting ? journal->first_write : c->txn.buffer.n};
  return MSG_OK;
}

/* Index of the lowest mark at `level` or above. */
static size_t find_mark(const msg_undo_journal *journal, int level) {
  size_t i = 0;
  while (i < journal->mark_count && journal->marks[i].level < level)
    i++;
  return i;
}

void msg_undo_release(msg_undo_journal *journal, int level) {
  journal->mark_count = find_mark(journal, level);
}

static bool is_marked(const msg_undo_journal *journal, size_t i, int level) {
  return i < journal->mark_count && journal->marks[i].level == level;
}

/* The savepoint stays open, and so does its mark. One without a mark is older than all writes. */
void msg_undo_rollback_to(msg_connection *c, int level) {
  msg_undo_journal *journal = &c->undo;
  size_t i = find_mark(journal, level);
  msg_undo_mark mark = is_marked(journal, i, level) ? journal->marks[i] : (msg_undo_mark){0};
  msg_txn_rollback_to(&c->txn, mark.writes);
  cut(journal, mark.entries, true);
  journal->mark_count = is_marked(journal, i, level) ? i + 1 : i;
}
