/* commit.c - what happens to the buffered writes when the host's transaction ends. */
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "engine/flow/admission.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/edits.h"
#include "engine/outbox/holds.h"
#include "engine/write/edit.h"
#include "engine/write/route.h"
#include "engine/write/take_back.h"
#include "store/hold.h"

/* The writes of the transaction to one queue. */
typedef struct plan {
  msg_channel *channel; /* of those that wrote, the one with the strictest settings */
  size_t count, bytes;  /* of the writes that have not been sent directly yet */
  bool ordered;         /* A write must not overtake the outbox. */
  bool follows_own_rows, given_ids, keys, settles;
  size_t edits;
  bool sends, adds_members, removes, checks_edits;
  /* The transaction does nothing but this edit. That is atomic by itself, and only the server can
   * tell whether it meets another client's. */
  const msg_record *lone_edit;
  bool needs_server;       /* A claim, a job or an id has to be confirmed. */
  bool offline;            /* Every writing node is offline, and no write needs the server. */
  bool is_in_outage;       /* The server has not answered, so the commit does not wait for it. */
  msg_channel_file *file;  /* where the writes are recorded */
  msg_outbox_table *table; /* open on that file; NULL if they are sent directly */
  bool recorded;           /* The writes are in that table, which is closed again. */
} plan;

static bool belongs(const msg_write *w, const msg_store *store, bool applied) {
  return w->store == store && !w->discard_file && !w->is_obsolete && w->applied == applied;
}

static int build_unit(const msg_channel *channel, size_t from, bool applied, msg_unit_builder *out,
                      msg_err *err) {
  const msg_buffer *buffer = &channel->txn->buffer;
  int rc = MSG_OK;
  for (size_t i = from; rc == MSG_OK && i < buffer->n; i++)
    if (belongs(buffer->at[i], channel->store, applied) && !buffer->at[i]->record.is_edit)
      rc = msg_unit_builder_add(out, &buffer->at[i]->record, err);
  return rc;
}

static int add_edits(const msg_channel *channel, msg_unit_builder *out, msg_err *err) {
  msg_write **edits;
  size_t n;
  int rc = msg_channel_order_edits(channel, &edits, &n, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_unit_builder_add(out, &edits[i]->record, err);
  msg_free(edits);
  return rc;
}

/* Tells whether the transaction has changed the host's rows. Asking takes several statements. */
static bool has_changes(msg_txn *txn) {
  if (txn->rows == MSG_ROWS_UNKNOWN)
    txn->rows = txn->ops->has_changes(txn->host) ? MSG_ROWS_CHANGED : MSG_ROWS_UNCHANGED;
  return txn->rows == MSG_ROWS_CHANGED;
}

static int open_table(const msg_channel *channel, const msg_channel_file *f, msg_outbox_table **out,
                      msg_err *err) {
  const msg_backlog *b = msg_relay_backlog(f->relay);
  return b->ops->open(channel->txn->host, &b->file, b->destination, MSG_OUTBOX_WRITE,
                      channel->settings.busy_timeout_ms, out, err);
}

/* --- sending directly ---------------------------------------------------------------------- */

static int compare_tokens(const void *a, const void *b) {
  return strcmp(((const msg_settle_item *)a)->token, ((const msg_settle_item *)b)->token);
}

static void mark_applied(const msg_channel *channel, size_t from, bool applied) {
  const msg_buffer *buffer = &channel->txn->buffer;
  for (size_t i = from; i < buffer->n; i++)
    if (belongs(buffer->at[i], channel->store, !applied))
      buffer->at[i]->applied = applied;
}

static int apply(msg_channel *channel, msg_err *err) {
  msg_unit_builder builder = {0};
  msg_unit *unit = &builder.unit;
  msg_use use;
  int rc = build_unit(channel, 0, false, &builder, err);
  if (rc != MSG_OK || (rc = add_edits(channel, &builder, err)) != MSG_OK ||
      (rc = msg_channel_check_steps(channel, unit, err)) != MSG_OK ||
      (rc = msg_use_begin(&use, channel->node, err)) != MSG_OK)
    goto done;
  rc = MSG_STORE(&use, channel->session, transaction.apply, &use.actor, unit, err);
  msg_use_end(&use);
  if (rc == MSG_OK)
    msg_deliver_put(channel->store, unit);
  if (unit->edit_count > 0)
    msg_deliver_doubt(channel->store);
  if (rc == MSG_OK || unit->reached)
    mark_applied(channel, 0, true);
  /* A server without transactions also keeps a part of what it refuses, but leaves no doubt. */
  channel->txn->in_doubt =
      rc != MSG_OK && unit->reached && msg_store_has(channel->store, MSG_CAP_WHOLE);
done:
  msg_unit_builder_clear(&builder);
  return rc;
}

static bool ends_job(const msg_txn *txn) {
  for (size_t i = 0; i < txn->buffer.n; i++)
    if (msg_record_ends_job(&txn->buffer.at[i]->record))
      return true;
  return false;
}

static bool has_removed(const msg_channel *channel) {
  const msg_buffer *buffer = &channel->txn->buffer;
  for (size_t i = 0; i < buffer->n; i++)
    if (belongs(buffer->at[i], channel->store, true) && buffer->at[i]->record.edit.removes)
      return true;
  return false;
}

/* Takes back the queue's applied writes from index `from` on. */
static int undo(msg_channel *channel, size_t from, msg_err *err) {
  const msg_txn *txn = channel->txn;
  msg_unit_builder builder = {.unit.reached = txn->in_doubt};
  msg_unit *unit = &builder.unit;
  msg_use use;
  int rc = build_unit(channel, from, true, &builder, err);
  if (rc != MSG_OK || (rc = msg_use_begin(&use, channel->node, err)) != MSG_OK)
    goto done;
  if (has_removed(channel)) /* The sends may be all that is left of the removed jobs. */
    unit->put_count = 0;
  /* The store undoes each run of items with the same token by one set of writes. */
  for (size_t i = 0; i < unit->settle_count; i++)
    qsort(unit->settles[i].items, unit->settles[i].n, sizeof(msg_settle_item), compare_tokens);
  rc = msg_take_back(&use, channel->session, unit, txn->in_doubt && !ends_job(txn), err);
  msg_use_end(&use);
done:
  mark_applied(channel, from, false);
  msg_unit_builder_clear(&builder);
  return rc;
}

/* After the store has found a lease ended, takes back the lapsed claims and sends again. */
static int retry_lapsed(msg_channel *channel, msg_err *err) {
  msg_unit_builder builder = {0};
  int rc = build_unit(channel, 0, false, &builder, err);
  if (rc == MSG_OK && builder.unit.settle_count == 0)
    rc = MSG_LOCKED;
  if (rc == MSG_OK)
    rc = msg_channel_check_leases(channel, builder.unit.settles, builder.unit.settle_count, err);
  msg_unit_builder_clear(&builder);
  return rc == MSG_OK ? apply(channel, err) : rc;
}

static int send_directly(const plan *p, msg_err *err) {
  int rc = msg_health_check(p->channel->session, err);
  if (rc == MSG_OK && p->ordered)
    rc = msg_barrier_wait(p->channel, NULL, (msg_barrier){.kind = MSG_BARRIER_ALL}, err);
  else if (rc == MSG_OK && p->follows_own_rows)
    rc = msg_barrier_wait(p->channel, NULL, (msg_barrier){.kind = MSG_BARRIER_OWN_ROWS}, err);
  if (rc == MSG_OK && (p->keys || p->given_ids))
    rc = msg_barrier_wait(p->channel, NULL, (msg_barrier){.kind = MSG_BARRIER_EDITS}, err);
  if (rc == MSG_OK && p->settles && p->channel->settings.outbox) {
    msg_channel_refresh(p->channel, MSG_REFRESH_ADDED, NULL);
    rc = msg_barrier_wait(p->channel, NULL, (msg_barrier){.kind = MSG_BARRIER_CLAIMS}, err);
  }
  if (rc == MSG_OK && p->lone_edit) {
    if ((rc = msg_edit_commit(p->channel, p->lone_edit, err)) == MSG_OK)
      mark_applied(p->channel, 0, true);
    return rc; /* Nothing was written on MSG_BUSY, so the host may retry the commit. */
  }
  if (rc == MSG_OK && p->checks_edits)
    rc = msg_channel_check_edits(p->channel, err);
  if (rc == MSG_OK && (rc = apply(p->channel, err)) == MSG_LOCKED)
    rc = retry_lapsed(p->channel, err);
  return rc == MSG_BUSY ? MSG_UNAVAILABLE : rc; /* On BUSY the host would retry the commit. */
}

/* Others may have seen a job end, so its acknowledgement or rejection stands if the commit fails,
 * and the sends with it. It is undone only if work that belongs to it may be lost: the host's rows,
 * or a send or change that did not go with it. `failed` is the store that has failed, or NULL. */
static bool endings_stand(msg_txn *txn, const msg_store *failed) {
  bool ends = false, ends_elsewhere = false, sends_in_doubt = false;
  for (size_t i = 0; i < txn->buffer.n; i++) {
    const msg_write *w = txn->buffer.at[i];
    if (w->is_obsolete)
      continue;
    if (!w->record.settles && !w->applied)
      return false;
    if (!w->record.settles) {
      sends_in_doubt = sends_in_doubt || w->store == failed;
    } else if (w->applied && msg_record_ends_job(&w->record)) {
      ends = true;
      ends_elsewhere = ends_elsewhere || w->store != failed;
    }
  }
  if (failed && sends_in_doubt && (ends_elsewhere || !msg_store_has(failed, MSG_CAP_WHOLE)))
    return false;
  return ends && !has_changes(txn);
}

/* A failure between the removals and the sends would lose the jobs that a transaction moves. */
static int check_direct_removals(const plan *plans, size_t n, msg_err *err) {
  for (const plan *p = plans; p < plans + n; p++) {
    const bool is_atomic =
        msg_store_has(p->channel->store, MSG_CAP_WHOLE) && p->edits <= MSG_ATOMIC_EDITS_MAX;
    for (const plan *other = plans; p->removes && !p->recorded && other < plans + n; other++)
      if (other->sends && (other != p || !is_atomic))
        return msg_err_set(err, MSG_UNSUPPORTED,
                           "commit: without an outbox, a transaction can remove and send only on "
                           "one queue of a replica set, with at most %d edits: open a database "
                           "file and leave the setting outbox on, or commit the sends first",
                           MSG_ATOMIC_EDITS_MAX);
  }
  return MSG_OK;
}

/* Queues with settlements go last, so that another queue's failure finds no job ended. */
static int send_unrecorded(msg_txn *txn, const plan *plans, size_t n, msg_err *err) {
  const msg_store *failed = NULL;
  int rc = check_direct_removals(plans, n, err);
  if (rc != MSG_OK)
    return rc;
  for (size_t turn = 0; !failed && turn < 2 * n; turn++) {
    const plan *p = &plans[turn % n];
    if (!p->recorded && p->settles == (turn >= n) && (rc = send_directly(p, err)) != MSG_OK)
      failed = p->channel->store;
  }
  txn->in_doubt = txn->in_doubt || rc == MSG_UNAVAILABLE;
  txn->stands = endings_stand(txn, failed);
  return rc;
}

/* --- planning ------------------------------------------------------------------------------ */

/* Fills one plan for each queue. `plans` has room for one for each channel. */
static int make_plans(const msg_buffer *buffer, plan *plans, size_t *n, msg_err *err) {
  for (size_t i = 0; i < buffer->n; i++) {
    const msg_write *w = buffer->at[i];
    if (w->discard_file || w->is_obsolete || w->applied)
      continue;
    if (w->repeats_id) {
      char hex[MSG_OID_HEX + 1];
      msg_oid_hex(&w->record.message.id, hex);
      return msg_err_set(err, MSG_EXISTS,
                         "commit: id '%s' is taken by another message of this transaction: give "
                         "each its own id, or none",
                         hex);
    }
    plan *p = plans;
    while (p < plans + *n && p->channel->store != w->store)
      p++;
    if (p == plans + *n)
      plans[(*n)++] = (plan){.channel = w->channel, .offline = true};
    const msg_settings *settings = &w->channel->settings;
    if (!p->channel->settings.outbox || (p->offline && !settings->offline && settings->outbox))
      p->channel = w->channel;
    p->count++;
    p->bytes += w->size;
    p->ordered = p->ordered || msg_route_is_ordered(&w->record.message) || w->settles_member ||
                 w->record.step.is_signal ||
                 (settings->offline && msg_record_kind(&w->record) == MSG_RECORD_SEND);
    p->follows_own_rows |= msg_record_kind(&w->record) == MSG_RECORD_SEND &&
                           msg_route_follows_own_rows(&w->record.message);
    p->settles = p->settles || w->record.settles;
    p->given_ids = p->given_ids || w->record.message.id_given;
    const bool sends = msg_record_kind(&w->record) == MSG_RECORD_SEND;
    p->sends |= sends;
    p->keys |= sends && w->record.message.key;
    p->adds_members |= sends && w->record.message.part_of;
    p->edits += w->record.is_edit;
    p->removes |= w->record.edit.removes;
    p->checks_edits |= w->record.is_checked;
    p->lone_edit = w->record.is_edit ? &w->record : NULL;
    p->needs_server |= w->record.settles || w->record.is_checked || w->record.message.id_given ||
                       msg_record_kind(&w->record) == MSG_RECORD_STEP;
    if (!msg_record_ends_hold(&w->record)) /* A discard also has to work during an outage. */
      p->offline = p->offline && settings->offline && !w->record.change.kind && !w->needs_check &&
                   !w->record.is_checked;
  }
  return MSG_OK;
}

/* A repeated send that the store already has stays out of the outbox, because the relay of another
 * process would find its id taken. The unit's puts are in the order of the buffer. */
static void skip_repeated(const msg_buffer *buffer, const msg_unit *unit) {
  for (size_t i = 0, k = 0; k < unit->put_count; i++)
    if (&buffer->at[i]->record.message == unit->puts[k].message)
      buffer->at[i]->applied = unit->puts[k++].repeated;
}

/* Fails the commit for what the store would refuse. Nothing becomes visible to consumers. */
static int check(const plan *p, msg_err *err) {
  msg_channel *channel = p->channel;
  msg_unit_builder builder = {0};
  int rc = msg_health_require(channel->store, err);
  if (rc == MSG_OK)
    msg_relay_await_others(p->file->relay);
  /* The store can only tell that an id is taken once the earlier commits have reached it. */
  if (rc == MSG_OK && p->given_ids)
    rc = msg_barrier_wait(channel, NULL, (msg_barrier){.kind = MSG_BARRIER_ALL}, err);
  if (rc == MSG_OK)
    rc = msg_barrier_wait(channel, NULL, (msg_barrier){.kind = MSG_BARRIER_CLAIMS}, err);
  if (rc != MSG_OK)
    return rc;
  msg_node_count(channel->node, MSG_STAT_STORE_CALLS, 1);
  rc = build_unit(channel, 0, false, &builder, err);
  for (size_t i = 0; p->removes && i < builder.unit.put_count; i++)
    builder.unit.puts[i].reuses_id =
        msg_buffer_removes(&channel->txn->buffer, channel->store, &builder.unit.puts[i].id);
  if (rc == MSG_OK)
    rc = channel->session->ops->transaction.check(channel->session, &builder.unit, err);
  /* A statement's read of a claim may outlast write_timeout_ms, so that the driver can repeat it
   * on the next primary and the handler's writes survive. The checks of COMMIT may not. */
  channel->session->checks_commit = true;
  if (rc == MSG_OK)
    rc = msg_channel_check_steps(channel, &builder.unit, err);
  if (rc == MSG_OK)
    rc = msg_channel_check_leases(channel, builder.unit.settles, builder.unit.settle_count, err);
  if (rc == MSG_OK && p->checks_edits)
    rc = msg_channel_check_edits(channel, err);
  channel->session->checks_commit = false;
  if (rc == MSG_OK)
    skip_repeated(&channel->txn->buffer, &builder.unit);
  /* The next commit would otherwise hold the write lock until the same check times out again. */
  if (rc == MSG_UNAVAILABLE)
    msg_health_report(channel->store, MSG_HEALTH_DOWN, err);
  msg_unit_builder_clear(&builder);
  return rc;
}

/* Turns to direct sending if `rc` says that the host does not let us use the table, and there are
 * no rows that the writes must be atomic with. */
static int fall_back(plan *p, int rc, msg_err *err) {
  p->channel->fallback.rc = MSG_OK;
  if (p->offline || p->file->added.first ||
      (rc != MSG_AUTH && rc != MSG_READONLY && rc != MSG_BUSY))
    return rc;
  p->channel->fallback = *err;
  if (has_changes(p->channel->txn))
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
static void ask_before_creating_table(const plan *p) {
  msg_txn *txn = p->channel->txn;
  const msg_backlog *b = msg_relay_backlog(p->file->relay);
  msg_outbox_table *table;
  if (p->file->has_table)
    return;
  if (b->ops->open(txn->host, &b->file, b->destination, MSG_OUTBOX_READ, 0, &table, NULL) == MSG_OK)
    b->ops->close(table);
  else
    (void)has_changes(txn);
}

/* Locks the file, loads what was committed to it before, and then checks the writes against it. */
static int begin_recording(plan *p, bool edits, msg_err *err) {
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
  rc = check(p, err);
  /* The messages are as durable as the rows that commit with them. Without rows, the file may be
   * a scratch file that nobody opens again. */
  p->is_in_outage =
      rc == MSG_UNAVAILABLE && p->table && !p->needs_server && has_changes(p->channel->txn);
  return p->is_in_outage ? MSG_OK : rc;
}

/* --- recording ----------------------------------------------------------------------------- */

/* The batch that a commit is filling. With a count of 0, the next record begins a new one. */
typedef struct batch {
  msg_outbox_row row;
  size_t count, bytes;
  msg_batch_topics topics;
} batch;

static int add_row(const plan *p, batch *open, const msg_record *record, size_t size,
                   msg_err *err) {
  msg_backlog *b = msg_relay_backlog(p->file->relay);
  if (open->count == 0 || open->count >= MSG_BATCH_RECORDS || open->bytes >= MSG_BATCH_BYTES ||
      open->topics.n == MSG_BATCH_TOPICS) {
    open->row.batch = msg_backlog_next_batch(b);
    open->count = open->bytes = open->topics.n = 0;
  }
  /* Sends become visible together, whatever their topics. Edits have their own transactions. */
  if (msg_record_kind(record) != MSG_RECORD_SEND && !record->is_edit)
    msg_batch_topics_add(&open->topics, &p->channel->settings, record);
  open->count++;
  open->bytes += size;
  open->row.size = size;
  msg_entry *entry = msg_entry_new(&open->row);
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

/* The relay writes the holds of a transaction's members with the receipt of its first batch. That
 * must precede the edits, which could finish a set, so a row that changes nothing goes first. */
static int add_edit_rows(const plan *p, batch *open, msg_err *err) {
  const msg_record nothing = {.change = {.kind = MSG_HOLD_KIND, .name = "none"}};
  msg_write **edits;
  size_t n;
  int rc = msg_channel_order_edits(p->channel, &edits, &n, err);
  if (rc == MSG_OK && n > 0 && p->adds_members)
    rc = add_row(p, open, &nothing, msg_record_encode(&nothing, NULL), err);
  open->count = 0;
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = add_row(p, open, &edits[i]->record, msg_record_encode(&edits[i]->record, NULL), err);
  msg_free(edits);
  return rc;
}

static int record(const plan *p, msg_err *err) {
  msg_txn *txn = p->channel->txn;
  msg_backlog *b = msg_relay_backlog(p->file->relay);
  batch open = {.row = {.writer = b->writer, .created_ms = msg_clock_now_ms()}};
  txn->recorded = true;
  /* A claim after the commit must not get a job that it has removed. */
  p->file->awaited =
      !p->is_in_outage && (!p->offline || !p->channel->settings.offline || p->edits > 0);
  /* Deleting delivered rows here saves them a transaction of their own. */
  int rc = msg_backlog_clean(b, p->table, p->count + MSG_BATCH_RECORDS, err);
  /* Steps go first, because a retry needs them, and then settles, whose leases are running. Each
   * kind gets batches of its own, so that a refused send cannot hold back an ack and make its
   * finished job run again. Edits precede the sends, which may use the keys and ids that they
   * free. Signals follow the sends, because their jobs may be among those. */
  for (unsigned kind = 0; rc == MSG_OK && kind < MSG_RECORD_KINDS; kind++) {
    open.count = 0;
    if (kind == MSG_RECORD_EDIT)
      rc = add_edit_rows(p, &open, err);
    for (size_t i = 0; rc == MSG_OK && kind != MSG_RECORD_EDIT && i < txn->buffer.n; i++) {
      const msg_write *w = txn->buffer.at[i];
      if (belongs(w, p->channel->store, false) && msg_record_kind(&w->record) == kind)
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
    }
  }
  if (rc != MSG_OK)
    return rc;
  plan *plans = msg_alloc(channels * sizeof *plans);
  if (!plans)
    return msg_err_nomem(err);

  /* Every backlog is loaded before the first insert, so that none takes in an uncommitted row.
   * Direct sends come last, because they are the only step that a rollback cannot fully undo. */
  rc = make_plans(&txn->buffer, plans, &n, err);
  bool edits = false;
  for (plan *p = plans; rc == MSG_OK && p < plans + n; p++) {
    edits |= p->edits > 0;
    if (p->lone_edit && (n > 1 || p->count > 1 || has_changes(txn)))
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
    rc = send_unrecorded(txn, plans, n, err);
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
      bool adds = f->added.first != NULL, waits = adds && f->awaited;
      uint64_t serial =
          msg_backlog_committed(msg_relay_backlog(f->relay), &f->added, &f->discarded);
      if (adds) {
        f->last_serial = serial;
        f->has_table = true;
      }
      if (waits && msg_relay_wait(f->relay, MSG_RELAY_PROGRESS, c->settings.write_timeout_ms, NULL,
                                  &err) != MSG_OK) {
        txn->warn(err.text);
        delivered = false;
      }
    }
  }
  /* The commit cannot fail any more. What these steps leave undone, later calls make up for. */
  for (size_t i = 0; delivered && i < txn->buffer.n; i++) {
    const msg_write *w = txn->buffer.at[i];
    if (w->record.change.kind)
      delivered = msg_route_changed(w->channel->node, w->channel->session, &w->record.change,
                                    &err) == MSG_OK;
  }
  reset(txn);
  for (msg_channel *c = txn->channels; c; c = c->next) {
    msg_admission_enforce(c->node, c->session, &c->filled, &err);
    msg_texts_clear(&c->filled);
  }
}

void msg_txn_rollback_to(msg_txn *txn, size_t writes) {
  bool has_warned = false;
  for (size_t i = writes; !txn->stands && i < txn->buffer.n; i++) {
    const msg_write *w = txn->buffer.at[i];
    msg_err cause, warning;
    if (w->applied && w->record.is_edit && !has_warned) {
      txn->warn("rolled back, but jobs were edited without the outbox, and may stay so");
      has_warned = true;
    }
    if (w->applied && !w->record.is_edit && undo(w->channel, i, &cause) != MSG_OK) {
      msg_err_set(&warning, cause.rc, "rolled back, but what was sent may stay: %s", cause.text);
      txn->warn(warning.text);
    }
  }
  msg_buffer_truncate(&txn->buffer, writes);
}

void msg_txn_rollback(msg_txn *txn) {
  msg_txn_rollback_to(txn, 0);
  reset(txn);
}
