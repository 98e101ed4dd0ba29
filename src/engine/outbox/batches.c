#include "engine/outbox/batches.h"

#include "base/mem.h"
#include "engine/outbox/relay_state.h"

/* Finds or adds the receipt of the row's writer. Returns NULL if there is no room. */
static msg_receipt *receipt_for(msg_batches *d, const msg_outbox_row *row) {
  for (size_t i = 0; i < d->writers; i++)
    if (msg_oid_cmp(&d->receipts[i].writer, &row->writer) == 0)
      return &d->receipts[i];
  if (d->writers == MSG_BATCH_WRITERS)
    return NULL;
  msg_receipt *receipt = &d->receipts[d->writers++];
  *receipt = (msg_receipt){.writer = row->writer, .first = row->batch};
  if (d->writers > 1)
    receipt[-1].next = receipt;
  return receipt;
}

/* The store would drop a signal whose job it has refused, so the signal is refused with the job. */
static int check_signal_locked(const msg_relay *r, const msg_record *record, msg_err *err) {
  if (record->kind != MSG_RECORD_SIGNAL || record->step.sent_ms != 0)
    return MSG_OK;
  for (const msg_entry *entry = r->backlog.refused.first; entry; entry = entry->next) {
    if (!msg_summary_is_step(&entry->summary) &&
        msg_oid_cmp(&entry->summary.job, &record->step.id) == 0)
      return msg_err_set(err, MSG_INVALID,
                         "the job of the signal '%s' was refused: remove the cause of that, and "
                         "call msg_flush()",
                         msg_show(record->step.name).s);
  }
  return MSG_OK;
}

/* Only the delivery of a send learns which job has its key, so it takes the next signals along. */
static bool joins_sends(const msg_batches *d, const msg_entry *last, const msg_entry *next) {
  return d->n > 0 && d->records[d->n - 1].kind == MSG_RECORD_SEND &&
         next->row.created_ms == last->row.created_ms && msg_summary_is_step(&next->summary);
}

/* The rows of one transaction are adjacent, and have the same writer and time. A set's hold covers
 * them all, so the settlement of a member must not go with another writer's batches either. */
static bool is_plain_transaction(const msg_entry *first) {
  for (const msg_entry *e = first; e && e->row.created_ms == first->row.created_ms &&
                                   msg_oid_cmp(&e->row.writer, &first->row.writer) == 0;
       e = e->next)
    if (!msg_summary_is_plain(&e->summary))
      return false;
  return true;
}

void msg_batches_gather_locked(const msg_relay *r, const msg_entry *entry, msg_batches *d) {
  d->first = entry->row;
  d->batches = 1;
  msg_receipt *receipt = receipt_for(d, &entry->row);
  receipt->last = entry->row.batch;
  receipt->retry = msg_backlog_refusal_locked(&r->backlog, &entry->row) != NULL;
  bool single = receipt->retry || entry->serial <= r->single_until;
  bool may_mix = msg_store_has(r->store, MSG_CAP_WHOLE) && entry->serial > r->separate_until;
  /* A unit keeps only the first send of a key, so it must not reach past a key's window. */
  int64_t keys_until_ms = MSG_NEVER;
  int64_t now_ms = msg_clock_now_ms(), newest_ms = r->backlog.last_created_ms;
  int64_t set_back_ms = r->backlog.set_back_ms + (newest_ms > now_ms ? newest_ms - now_ms : 0);
  size_t bytes = 0;
  msg_batch_topics topics = {0};
  for (const msg_entry *last = entry; entry; last = entry, entry = entry->next) {
    const msg_outbox_row *row = &entry->row;
    int64_t ahead_ms = set_back_ms - entry->set_back_ms; /* The clock went back by this since. */
    if (row->batch != receipt->last || msg_oid_cmp(&row->writer, &receipt->writer) != 0) {
      bool full = d->n >= MSG_BATCH_RECORDS || bytes >= MSG_BATCH_BYTES ||
                  topics.n == MSG_BATCH_TOPICS || row->created_ms - ahead_ms >= keys_until_ms ||
                  d->batches >= msg_backoff_most_parts(&r->retry);
      bool mixes = d->writers > 1 || msg_oid_cmp(&row->writer, &receipt->writer) != 0;
      /* A set fails after all sends of its unit, which must not include later transactions. */
      const bool may_fail_set = d->n > 0 && d->records[d->n - 1].kind == MSG_RECORD_CANCELLED;
      /* The store makes a unit's edits first, and each of its messages can have only one. The holds
       * that precede the edits must all belong to their transaction, or some might never end. */
      if (single || may_fail_set || entry->summary.kind == MSG_RECORD_EDIT ||
          (d->n > 0 && d->records->kind == MSG_RECORD_EDIT &&
           row->created_ms != d->first.created_ms) ||
          (full && !joins_sends(d, last, entry)) ||
          (mixes && !(may_mix && is_plain_transaction(entry))) || !(receipt = receipt_for(d, row)))
        return;
      receipt->last = row->batch;
      d->batches++;
    }
    d->last_serial = entry->serial;
    may_mix = may_mix && msg_summary_is_plain(&entry->summary);
    if (msg_grow(&d->records, &d->cap, d->n + 1, sizeof *d->records) != MSG_OK) {
      msg_err_nomem(&d->error);
      return;
    }
    msg_record *record = &d->records[d->n++];
    if (msg_record_decode(row->body, row->size, record, &d->error) != MSG_OK ||
        check_signal_locked(r, record, &d->error) != MSG_OK)
      return;
    bytes += row->size;
    msg_batch_topics_add(&topics, &r->settings, record);
    record->committed_ms = ahead_ms == 0 ? row->created_ms : 0;
    if (record->kind != MSG_RECORD_SEND)
      continue;
    record->key_until_ms -= msg_message_correct_times(&record->message, ahead_ms, now_ms);
    if (record->message.key && record->key_until_ms < keys_until_ms)
      keys_until_ms = record->key_until_ms;
  }
}
