#include "engine/write/commit.h"

#include "base/mem.h"
#include "base/platform/library.h"
#include "engine/flow/admission.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/edits.h"
#include "engine/outbox/files.h"
#include "engine/outbox/holds.h"
#include "engine/outbox/steps.h"
#include "engine/outbox/writes.h"
#include "engine/write/commit_plan.h"
#include "engine/write/route.h"
#include "store/hold.h"

static int open_table(const msg_channel *channel, const msg_channel_file *f, msg_outbox_table **out,
                      msg_err *err) {
  const msg_backlog *b = msg_relay_backlog(f->relay);
  return b->ops->open(channel->txn->host, &b->file, &b->address, MSG_OUTBOX_WRITE,
                      channel->settings.busy_timeout_ms, out, err);
}

/* --- checking ------------------------------------------------------------------------------ */

/* A repeated send that the store already has stays out of the outbox, because the relay of another
 * process would find its id taken. The unit's puts are in the order of the buffer. */
static void skip_repeated(const msg_buffer *buffer, const msg_unit *unit) {
  for (size_t i = 0, k = 0; k < unit->put_count; i++)
    if (&buffer->at[i]->record.message == unit->puts[k].message)
      buffer->at[i]->applied = unit->puts[k++].repeated;
}

/* Fails the commit for what the store would refuse. Nothing becomes visible to consumers. */
static int check(const msg_commit_plan *p, msg_err *err) {
  msg_channel *channel = p->channel;
  msg_unit_builder builder = {0};
  msg_session *session = channel->session;
  session->is_optional = p->sends_with_rows;
  int rc =
      p->sends_with_rows ? msg_health_check(session, err) : msg_health_require(channel->store, err);
  if (rc == MSG_OK)
    rc = msg_health_connect(channel->store, session, err);
  if (rc == MSG_OK && !p->sends_with_rows)
    msg_relay_await_others(p->file->relay);
  if (rc == MSG_OK)
    rc = msg_commit_build_unit(channel, 0, false, &builder, err);
  const msg_operation commit = {
      .kind = MSG_OPERATION_COMMIT, .unit = &builder.unit, .file = p->file->relay};
  if (rc != MSG_OK || (rc = msg_barrier_wait(channel, NULL, commit, err)) != MSG_OK)
    goto done;
  msg_node_count(channel->node, MSG_STAT_STORE_CALLS, 1);
  /* If the server has withdrawn a right, the application learns of it from its next commit. */
  builder.unit.skips_probe =
      p->sends_with_rows && msg_relay_get_status(p->file->relay).error.rc != MSG_AUTH;
  for (size_t i = 0; p->removes && i < builder.unit.put_count; i++)
    builder.unit.puts[i].reuses_id =
        msg_buffer_removes(&channel->txn->buffer, channel->store, &builder.unit.puts[i].id);
  rc = session->ops->transaction.check(session, &builder.unit, err);
  /* A statement's read of a claim may outlast write_timeout_ms, so that the driver can repeat it
   * on the next primary and the handler's writes survive. The checks of COMMIT may not. */
  session->checks_commit = true;
  if (rc == MSG_OK)
    rc = msg_channel_check_steps(channel, &builder.unit, err);
  if (rc == MSG_OK)
    rc = msg_channel_check_leases(channel, builder.unit.settles, builder.unit.settle_count, err);
  if (rc == MSG_OK && p->checks_edits)
    rc = msg_channel_check_edits(channel, err);
  session->checks_commit = false;
  if (rc == MSG_OK)
    skip_repeated(&channel->txn->buffer, &builder.unit);
  /* The next commit would otherwise hold the write lock until the same check times out again. */
  if (rc == MSG_UNAVAILABLE)
    msg_health_report(channel->store, p->sends_with_rows ? MSG_HEALTH_SUSPECTED : MSG_HEALTH_DOWN,
                      err);
done:
  session->is_optional = false;
  msg_unit_builder_clear(&builder);
  return rc;
}

/* Turns to direct sending if `rc` says that the host does not let us use the table, and there are
 * no rows that the writes must be atomic with. */
static int fall_back(msg_commit_plan *p, int rc, msg_err *err) {
  p->channel->fallback.rc = MSG_OK;
  if (p->offline || p->file->added.first ||
      (rc != MSG_AUTH && rc != MSG_READONLY && rc != MSG_BUSY))
    return rc;
  p->channel->fallback = *err;
  if (msg_txn_has_changes(p->channel->txn))
    return rc == MSG_BUSY
               ? rc
               : msg_err_set(
                     err, rc,
                     "commit: the changes of the file and of the queue can only commit together "
                     "through the table msg_store_outbox: allow that table, or accept the risk "
                     "with the setting outbox: false (%.200s)",
                     p->channel->fallback.text);
  if (p->table)
    p->channel->txn->ops->close(p->table);
  p->table = NULL;
  return MSG_OK;
}

/* Afterwards, the new table would count as a change of the host's rows. */
static void ask_before_creating_table(const msg_commit_plan *p) {
  msg_txn *txn = p->channel->txn;
  const msg_backlog *b = msg_relay_backlog(p->file->relay);
  msg_outbox_table *table;
  if (p->file->has_table)
    return;
  if (b->ops->open(txn->host, &b->file, &b->address, MSG_OUTBOX_READ, 0, &table, NULL) == MSG_OK)
    b->ops->close(table);
  else
    (void)msg_txn_has_changes(txn);
}

/* Locks the file, loads what was committed to it before, and then checks the writes against it. */
static int begin_recording(msg_commit_plan *p, bool edits, msg_err *err) {
  msg_outbox_file file;
  bool large = p->count > MSG_BATCH_RECORDS || (p->count > 1 && p->bytes > MSG_BATCH_BYTES);
  int rc = msg_route_outbox_file(p->channel, p->offline || large || edits, &file, err);
  if (rc != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  rc = msg_channel_attach(p->channel, &file, &p->file, err);
  if (rc != MSG_OK)
    return rc;
  ask_before_creating_table(p);
  rc = open_table(p->channel, p->file, &p->table, err);
  if (rc == MSG_OK)
    rc = msg_backlog_load(msg_relay_backlog(p->file->relay), p->table, err);
  if ((rc = fall_back(p, rc, err)) != MSG_OK || p->offline)
    return rc;
  /* Once the transaction has changed an outbox table, nobody can tell whether it has other rows. */
  msg_txn *txn = p->channel->txn;
  p->sends_with_rows = p->only_sends && p->table && !txn->recorded && msg_txn_has_changes(txn);
  /* Somebody must be sure to deliver the rows soon. If only the host can open the file, no other
   * process can take over after a crash. */
  p->is_deferred = p->sends_with_rows && msg_exit_runs_handlers() &&
                   !msg_relay_backlog(p->file->relay)->host_only;
  rc = check(p, err);
  /* The messages are as durable as the rows that commit with them. Without rows, the file may be
   * a scratch file that nobody opens again. */
  const bool can_do_without = rc == MSG_UNAVAILABLE && p->table && !p->needs_server;
  return can_do_without && msg_txn_has_changes(txn) ? MSG_OK : rc;
}

/* --- recording ----------------------------------------------------------------------------- */

/* The batch that a commit is filling. With a count of 0, the next record begins a new one. */
typedef struct batch {
  msg_outbox_row row;
  size_t count, bytes;
  msg_batch_topics topics;
} batch;

static int add_row(const msg_commit_plan *p, batch *open, const msg_record *record, size_t size,
                   msg_err *err) {
  msg_backlog *b = msg_relay_backlog(p->file->relay);
  if (open->count == 0 || open->count >= MSG_BATCH_RECORDS || open->bytes >= MSG_BATCH_BYTES ||
      open->topics.n == MSG_BATCH_TOPICS) {
    open->row.batch = msg_backlog_next_batch(b);
    open->count = open->bytes = open->topics.n = 0;
  }
  /* Sends become visible together, whatever their topics. Edits have their own transactions. */
  if (record->kind != MSG_RECORD_SEND && record->kind != MSG_RECORD_EDIT)
    msg_batch_topics_add(&open->topics, &p->channel->settings, record);
  open->count++;
  open->bytes += size;
  open->row.size = size;
  msg_entry *entry = msg_entry_new(&open->row, record);
  if (!entry)
    return msg_err_nomem(err);
  msg_record_encode(record, entry->body);
  const int rc = b->ops->insert(p->table, &entry->row, err);
  if (rc != MSG_OK) {
    msg_free(entry);
    return rc;
  }
  msg_entries_push(&p->file->added, entry);
  if (!p->file->first_batch)
    p->file->first_batch = open->row.batch;
  return MSG_OK;
}

static int add_edit_rows(const msg_commit_plan *p, batch *open, msg_err *err) {
  msg_write **edits;
  size_t n;
  int rc = msg_channel_order_edits(p->channel, &edits, &n, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    /* A refused update must not hold back a removal, whose key a later send may need. */
    if (i == 0 || edits[i]->record.edit.removes != edits[i - 1]->record.edit.removes)
      open->count = 0;
    rc = add_row(p, open, &edits[i]->record, msg_record_encode(&edits[i]->record, NULL), err);
  }
  msg_free(edits);
  return rc;
}

static int record(const msg_commit_plan *p, msg_err *err) {
  msg_txn *txn = p->channel->txn;
  msg_backlog *b = msg_relay_backlog(p->file->relay);
  batch open = {.row = {.writer = b->writer, .created_ms = msg_clock_now_ms()}};
  txn->recorded = true;
  /* A claim after the commit must not get a job that it has removed. */
  p->file->awaited = !p->offline || !p->channel->settings.offline || p->edits > 0;
  p->file->is_deferred = p->is_deferred;
  int rc = b->ops->commit_syncs(p->table, &p->file->commit_syncs, err);
  if (rc == MSG_OK)
    rc = b->ops->record(p->table, err);
  /* Deleting delivered rows here saves them a transaction of their own. */
  if (rc == MSG_OK)
    rc = msg_backlog_clean(b, p->table, p->count + MSG_BATCH_RECORDS, err);
  /* Steps go first, because a retry needs them, and then settles, whose leases are running. Each
   * kind gets batches of its own, so that a refused send cannot hold back an ack and make its
   * finished job run again. Edits precede the sends, which may use the keys and ids that they
   * free. Signals follow the sends, because their jobs may be among those. */
  static const enum msg_record_kind ORDER[] = {
      MSG_RECORD_STEP, MSG_RECORD_SETTLE, MSG_RECORD_WAIT,   MSG_RECORD_CHANGE,
      MSG_RECORD_EDIT, MSG_RECORD_SEND,   MSG_RECORD_SIGNAL, MSG_RECORD_CANCELLED};
  for (size_t k = 0; rc == MSG_OK && k < sizeof ORDER / sizeof *ORDER; k++) {
    const enum msg_record_kind kind = ORDER[k];
    open.count = 0;
    if (kind == MSG_RECORD_EDIT)
      rc = add_edit_rows(p, &open, err);
    for (size_t i = 0; rc == MSG_OK && kind != MSG_RECORD_EDIT && i < txn->buffer.n; i++) {
      const msg_write *w = txn->buffer.at[i];
      if (msg_write_belongs(w, p->channel->store, false) && w->record.kind == kind)
        rc = add_row(p, &open, &w->record, w->size, err);
    }
  }
  return rc;
}

struct erasing {
  const msg_channel_file *file;
  msg_outbox_table *table;
  msg_err *err;
};

static int erase_row(void *arg, const msg_outbox_row *row) {
  const struct erasing *e = arg;
  const msg_backlog *b = msg_relay_backlog(e->file->relay);
  bool ours = msg_oid_cmp(&row->writer, &b->writer) == 0 && row->batch >= e->file->first_batch;
  return ours ? b->ops->remove(e->table, row->seq, row->batch, e->err) : MSG_OK;
}

/* After a busy COMMIT the host may have sent more, or rolled some of our rows back to a savepoint.
 * Erasing what is left of the earlier attempts lets each attempt start from nothing. */
static int erase_earlier_attempt(const msg_channel *channel, msg_channel_file *f, msg_err *err) {
  struct erasing e = {.file = f, .err = err};
  msg_entries_clear(&f->added);
  if (!f->first_batch)
    return MSG_OK;
  int rc = open_table(channel, f, &e.table, err);
  if (rc == MSG_OK) {
    rc = channel->txn->ops->scan(e.table, false, erase_row, &e, err);
    channel->txn->ops->close(e.table);
  }
  return rc;
}

/* Deletes the rows that DELETE FROM msg_pending has named in this file. */
static int discard(const msg_channel *channel, const msg_channel_file *f, msg_err *err) {
  msg_txn *txn = channel->txn;
  msg_outbox_table *table = NULL;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < txn->buffer.n; i++) {
    const msg_write *w = txn->buffer.at[i];
    if (w->discard_file != f)
      continue;
    txn->recorded = true;
    if (!table)
      rc = open_table(channel, f, &table, err);
    if (rc == MSG_OK)
      rc = txn->ops->remove(table, w->discard_seq, w->discard_batch, err);
    if (rc == MSG_OK)
      rc = msg_row_keys_add(&w->discard_file->discarded, w->discard_seq, w->discard_batch, err);
  }
  if (table)
    txn->ops->close(table);
  return rc;
}

/* Buffers the removal of each hold that the file's discarded rows end. If a retried COMMIT buffers
 * it again, the second removal finds nothing. */
static int end_holds(msg_channel *channel, msg_channel_file *f, msg_err *err) {
  if (f->discarded.n == 0)
    return MSG_OK;
  msg_texts names = {0};
  msg_row_keys_sort(&f->discarded);
  int rc = msg_holds_of_discarded(msg_relay_backlog(f->relay), &f->discarded, &names, err);
  for (size_t i = 0; rc == MSG_OK && i < names.n; i++)
    rc = msg_channel_buffer_change(channel,
                                   &(msg_change){.kind = MSG_HOLD_KIND, .name = names.at[i]}, err);
  msg_texts_clear(&names);
  return rc;
}

/* Buffers the failure of each set that loses a member with the file's discarded rows. */
static int fail_sets(msg_channel *channel, const msg_channel_file *f, msg_err *err) {
  msg_list members = MSG_LIST_INIT;
  int rc = f->discarded.n > 0
               ? msg_discarded_members(msg_relay_backlog(f->relay), &f->discarded, &members, err)
               : MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < members.n; i++)
    rc = msg_channel_fail_set(channel, &members.at[i], err);
  msg_list_clear(&members);
  return rc;
}

/* --- the host's transaction ---------------------------------------------------------------- */

int msg_txn_prepare(msg_txn *txn, msg_err *err) {
  size_t channels = 0, n = 0;
  int rc = MSG_OK;
  if (txn->buffer.n == 0 && !txn->recorded)
    return MSG_OK;
  txn->stands = false;
  txn->rows = MSG_ROWS_UNKNOWN;
  bool changed_rows = txn->ops->changed_rows(txn->host);
  for (msg_channel *c = txn->channels; rc == MSG_OK && c; c = c->next, channels++) {
    rc = msg_node_check(c->node, err);
    for (msg_channel_file *f = c->files; rc == MSG_OK && f; f = f->next) {
      f->discarded.n = 0;
      rc = erase_earlier_attempt(c, f, err);
      if (rc == MSG_OK)
        rc = discard(c, f, err);
      if (rc == MSG_OK)
        rc = end_holds(c, f, err);
      if (rc == MSG_OK)
        rc = fail_sets(c, f, err);
    }
  }
  if (rc != MSG_OK)
    return rc;
  msg_commit_plan *plans = msg_alloc(channels * sizeof *plans);
  if (!plans)
    return msg_err_nomem(err);

  /* Every backlog is loaded before the first insert, so that none takes in an uncommitted row.
   * Direct sends come last, because they are the only step that a rollback cannot fully undo. */
  rc = msg_commit_make_plans(&txn->buffer, plans, &n, err);
  bool edits = false;
  for (msg_commit_plan *p = plans; rc == MSG_OK && p < plans + n; p++) {
    edits |= p->edits > 0;
    if (p->lone_edit && (n > 1 || p->count > 1 || msg_txn_has_changes(txn)))
      p->lone_edit = NULL;
  }
  for (size_t i = 0; rc == MSG_OK && i < n && !plans[i].lone_edit; i++)
    rc = begin_recording(&plans[i], edits, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (plans[i].table)
      rc = fall_back(&plans[i], record(&plans[i], err), err);
  for (size_t i = 0; i < n; i++) {
    /* The host may still ask whether its last statement matched a row. */
    if (rc == MSG_OK && plans[i].table && !changed_rows)
      rc = txn->ops->reset_changes(plans[i].table, err);
    plans[i].recorded = plans[i].table != NULL;
    if (plans[i].table)
      txn->ops->close(plans[i].table);
  }
  if (rc == MSG_OK)
    rc = msg_commit_directly(txn, plans, n, err);
  msg_free(plans);
  return rc;
}

static void reset(msg_txn *txn) {
  msg_buffer_truncate(&txn->buffer, 0);
  for (const msg_channel *c = txn->channels; c; c = c->next) {
    for (msg_channel_file *f = c->files; f; f = f->next) {
      msg_entries_clear(&f->added);
      msg_free(f->discarded.at);
      *f = (msg_channel_file){.next = f->next,
                              .relay = f->relay,
                              .last_serial = f->last_serial,
                              .has_table = f->has_table};
    }
  }
  txn->recorded = txn->in_doubt = txn->stands = false;
}

void msg_txn_commit(msg_txn *txn) {
  msg_err err = MSG_ERR_INIT;
  bool delivered = true;
  for (const msg_channel *c = txn->channels; txn->recorded && c; c = c->next) {
    for (msg_channel_file *f = c->files; f; f = f->next) {
      const bool adds = f->added.first != NULL;
      const bool is_outage =
          msg_health_get(c->store) != MSG_HEALTH_UP && !msg_relay_is_moving(f->relay);
      const bool waits = adds && f->awaited && !is_outage;
      uint64_t serial = msg_backlog_committed(msg_relay_backlog(f->relay), &f->added, &f->discarded,
                                              f->commit_syncs);
      if (adds) {
        f->last_serial = serial;
        f->has_table = true;
      }
      if (adds && f->is_deferred) {
        msg_relay_defer(f->relay, serial);
      } else if (waits && msg_relay_await(f->relay, serial, c->settings.write_timeout_ms, NULL,
                                          &err) != MSG_OK) {
        txn->warn(err.text);
        delivered = false;
      }
    }
  }
  /* The commit cannot fail any more. What these steps leave undone, later calls make up for. */
  for (size_t i = 0; i < txn->buffer.n; i++) {
    const msg_write *w = txn->buffer.at[i];
    if (w->record.kind == MSG_RECORD_EDIT && w->record.edit.removes)
      msg_revision_note_removal(&w->record.message.id);
    if (delivered && w->record.kind == MSG_RECORD_CHANGE)
      delivered = msg_route_changed(w->channel->node, w->channel->session, &w->record.change,
                                    &err) == MSG_OK;
  }
  reset(txn);
  for (msg_channel *c = txn->channels; c; c = c->next) {
    if (c->filled.n > 0)
      msg_barrier_wait(c, NULL, (msg_operation){.kind = MSG_OPERATION_CALL}, NULL);
    msg_admission_enforce(c->node, c->session, &c->filled, &err);
    msg_texts_clear(&c->filled);
  }
}

void msg_txn_rollback_to(msg_txn *txn, size_t writes) {
  msg_commit_undo_direct(txn, writes);
  msg_buffer_truncate(&txn->buffer, writes);
}

void msg_txn_rollback(msg_txn *txn) {
  msg_txn_rollback_to(txn, 0);
  reset(txn);
}
