#include "engine/outbox/holds.h"

#include "base/mem.h"
#include "store/hold.h"

/* The caller frees the name, which is NULL when memory is out. */
static char *hold_name(const msg_oid *writer, int64_t batch) {
  char hex[MSG_OID_HEX + 1];
  msg_str name = MSG_STR_INIT;
  msg_oid_hex(writer, hex);
  msg_str_appendf(&name, "%s:%lld", hex, (long long)batch);
  return msg_str_take(&name);
}

static int add_entry(msg_holds *holds, const msg_entry *entry) {
  char set[MSG_KEY_MAX + 1];
  if (!msg_record_part_of(entry->body, entry->row.size, set))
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
    msg_record record = {.change = {MSG_HOLD_KIND, hold->name, stored ? NULL : hold->body.s, NULL}};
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

static bool has_members(const msg_entry *entry, const msg_outbox_row *of) {
  char set[MSG_KEY_MAX + 1];
  for (; entry; entry = entry->next)
    if (entry->row.batch == of->batch && msg_oid_cmp(&entry->row.writer, &of->writer) == 0 &&
        msg_record_part_of(entry->body, entry->row.size, set))
      return true;
  return false;
}

static int remove_hold(msg_session *session, const msg_outbox_row *row, msg_err *err) {
  char *name = hold_name(&row->writer, row->batch);
  if (!name)
    return msg_err_nomem(err);
  int rc = session->ops->records.remove(session, MSG_HOLD_KIND, name, MSG_RECORD_ANY, err);
  msg_free(name);
  return rc == MSG_LOCKED ? MSG_OK : rc; /* MSG_LOCKED means that the batch had no hold. */
}

/* An entry stays in the list until its hold is gone, so that a waiting call waits for that. Only
 * the relay's thread removes entries from it. */
int msg_holds_remove_discarded(msg_backlog *b, msg_session *session, msg_err *err) {
  int rc = MSG_OK;
  msg_mutex_lock(b->mtx);
  while (rc == MSG_OK && b->discarded.first) {
    msg_entry *entry = b->discarded.first;
    if (!has_members(b->waiting.first, &entry->row) &&
        !has_members(b->refused.first, &entry->row)) {
      msg_mutex_unlock(b->mtx);
      rc = remove_hold(session, &entry->row, err);
      msg_mutex_lock(b->mtx);
    }
    if (rc == MSG_OK) {
      b->discarded.first = entry->next;
      msg_free(entry);
    }
  }
  msg_mutex_unlock(b->mtx);
  return rc;
}
