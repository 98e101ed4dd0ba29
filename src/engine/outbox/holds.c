#include "engine/outbox/holds.h"

#include "base/mem.h"
#include "store/hold.h"

/* The caller frees the name, which is NULL when memory is out. */
static char *hold_name(const msg_oid *writer, int64_t batch) {
  msg_str name = MSG_STR_INIT;
  msg_str_appendf(&name, "%s:%lld", msg_oid_text(writer).s, (long long)batch);
  return msg_str_take(&name);
}

static int add_entry(msg_holds *holds, const msg_entry *entry) {
  const char *set = entry->summary.set;
  if (!set)
    return MSG_OK;
  if (holds->n == 0 || holds->at[holds->n - 1].batch != entry->row.batch) {
    if (msg_grow(&holds->at, &holds->cap, holds->n + 1, sizeof *holds->at) != MSG_OK)
      return MSG_NOMEM;
    holds->at[holds->n++] = (struct msg_hold){
        .batch = entry->row.batch, .name = hold_name(&entry->row.writer, entry->row.batch)};
  }
  struct msg_hold *hold = &holds->at[holds->n - 1];
  if (msg_texts_have(&hold->sets, set))
    return MSG_OK;
  msg_hold_append(&hold->body, set);
  return hold->name && !hold->body.nomem ? msg_texts_add(&hold->sets, set) : MSG_NOMEM;
}

/* The rows of one transaction are adjacent, and have the same writer and time. */
int msg_holds_gather_locked(msg_holds *holds, const msg_entry *first, const msg_receipt *receipt,
                            uint64_t held_serial) {
  int64_t last_created_ms = 0;
  for (const msg_entry *entry = first; entry; entry = entry->next) {
    const msg_outbox_row *row = &entry->row;
    if (msg_oid_cmp(&row->writer, &receipt->writer) != 0)
      break;
    /* Only a receipt that advances proves that no other process has stored the later batches. */
    bool later = row->batch > receipt->last;
    if (later &&
        (receipt->retry || row->created_ms != last_created_ms || entry->serial <= held_serial))
      break;
    last_created_ms = row->created_ms;
    holds->last_serial = entry->serial;
    /* A transaction that begins within this delivery cannot have a hold to remove. */
    if ((later || row->created_ms == first->row.created_ms) && add_entry(holds, entry) != MSG_OK)
      return MSG_NOMEM;
  }
  return MSG_OK;
}

int msg_holds_add_changes(const msg_holds *holds, msg_unit_builder *builder, msg_err *err) {
  const msg_receipt *receipt = builder->unit.receipt;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < holds->n; i++) {
    const struct msg_hold *hold = &holds->at[i];
    bool stored = hold->batch <= receipt->last && !receipt->refusal;
    msg_record record = {MSG_RECORD_CHANGE,
                         .change = {MSG_HOLD_KIND, hold->name, stored ? NULL : hold->body.s, NULL}};
    rc = msg_unit_builder_add(builder, &record, err);
  }
  return rc;
}

void msg_holds_clear(msg_holds *holds) {
  for (size_t i = 0; i < holds->n; i++) {
    msg_free(holds->at[i].name);
    msg_texts_clear(&holds->at[i].sets);
    msg_str_clear(&holds->at[i].body);
  }
  msg_free(holds->at);
}

static bool ends_batch(const msg_entry *entry) {
  return !entry->next || entry->next->row.batch != entry->row.batch ||
         msg_oid_cmp(&entry->next->row.writer, &entry->row.writer) != 0;
}

static int add_discarded(const msg_entry *entry, const msg_row_keys *discarded, msg_texts *names) {
  size_t members = 0, gone = 0;
  int rc = MSG_OK;
  for (; rc == MSG_OK && entry; entry = entry->next) {
    if (entry->summary.set) {
      members++;
      gone += msg_row_keys_have(discarded, &entry->row);
    }
    if (!ends_batch(entry))
      continue;
    if (members > 0 && gone == members) {
      char *name = hold_name(&entry->row.writer, entry->row.batch);
      rc = name ? msg_texts_add(names, name) : MSG_NOMEM;
      msg_free(name);
    }
    members = gone = 0;
  }
  return rc;
}

int msg_holds_of_discarded(const msg_backlog *b, const msg_row_keys *discarded, msg_texts *names,
                           msg_err *err) {
  msg_mutex_lock(b->mtx);
  bool added = add_discarded(b->refused.first, discarded, names) == MSG_OK &&
               add_discarded(b->waiting.first, discarded, names) == MSG_OK;
  msg_mutex_unlock(b->mtx);
  return added ? MSG_OK : msg_err_nomem(err);
}

/* This collects what a discard means for the sets. */
typedef struct discard {
  const msg_row_keys *rows;
  msg_list *members;
  msg_texts failed;  /* This has the set of each of `members`. */
  msg_texts awaited; /* Jobs that stay in the outbox wait for these sets, and fail with them. */
} discard;

static int note_discard(discard *d, const msg_entry *entry) {
  const char *set = entry->summary.set;
  const bool is_gone = msg_row_keys_have(d->rows, &entry->row);
  if (is_gone ? !set || msg_texts_have(&d->failed, set) : !entry->summary.waits_for_set)
    return MSG_OK;
  msg_record record;
  int rc = msg_record_decode(entry->body, entry->row.size, &record, NULL);
  if (rc != MSG_OK)
    return rc == MSG_NOMEM ? rc : MSG_OK;
  if (!is_gone && !record.message.runs_on_failure)
    rc = msg_texts_add(&d->awaited, record.message.wait_for);
  if (is_gone && !msg_record_only_fails_set(&record)) {
    const msg_message *m = &record.message;
    const msg_message member = {.id = m->id, .topic = m->topic, .part_of = m->part_of};
    msg_message *copy = msg_list_add(d->members);
    rc = copy && msg_message_copy(copy, &member) == MSG_OK ? msg_texts_add(&d->failed, set)
                                                           : MSG_NOMEM;
  }
  msg_record_clear(&record);
  return rc;
}

int msg_discarded_members(const msg_backlog *b, const msg_row_keys *discarded, msg_list *members,
                          msg_err *err) {
  discard d = {.rows = discarded, .members = members};
  int rc = MSG_OK;
  msg_mutex_lock(b->mtx);
  for (const msg_entry *e = b->refused.first; rc == MSG_OK && e; e = e->next)
    rc = note_discard(&d, e);
  for (const msg_entry *e = b->waiting.first; rc == MSG_OK && e; e = e->next)
    rc = note_discard(&d, e);
  msg_mutex_unlock(b->mtx);
  if (rc != MSG_OK)
    rc = msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && i < d.failed.n; i++)
    if (msg_texts_have(&d.awaited, d.failed.at[i]))
      rc = msg_err_set(err, MSG_MISUSE,
                       "commit: a job in msg_pending waits for the set '%s', and would start "
                       "without the member that you have deleted there: delete that job too",
                       msg_show(d.failed.at[i]).s);
  msg_texts_clear(&d.failed);
  msg_texts_clear(&d.awaited);
  return rc;
}

bool msg_record_ends_hold(const msg_record *record) {
  return record->change.kind && strcmp(record->change.kind, MSG_HOLD_KIND) == 0;
}
