#include "engine/write/commit_plan.h"

#include "engine/outbox/holds.h"

static void add_write(msg_commit_plan *p, const msg_write *w) {
  const msg_settings *settings = &w->channel->settings;
  const msg_record *r = &w->record;
  const msg_message *m = &r->message;
  const bool sends = r->kind == MSG_RECORD_SEND;
  if (!p->channel->settings.outbox || (p->offline && !settings->offline && settings->outbox))
    p->channel = w->channel;
  p->count++;
  p->bytes += w->size;
  p->settles_member |= w->settles_member;
  p->sends |= sends;
  p->only_sends &= sends && !m->id_given;
  p->settles |= msg_record_kind_settles(r->kind);
  p->edits += r->kind == MSG_RECORD_EDIT;
  p->removes |= r->edit.removes;
  p->checks_edits |= r->is_checked;
  p->lone_edit = r->kind == MSG_RECORD_EDIT ? r : NULL;
  p->needs_server |= msg_record_kind_settles(r->kind) || r->is_checked || m->id_given ||
                     r->kind == MSG_RECORD_STEP;
  /* A discard also has to work during an outage. */
  if (!msg_record_ends_hold(r) && !w->follows_discard)
    p->offline &=
        settings->offline && r->kind != MSG_RECORD_CHANGE && !w->needs_check && !r->is_checked;
}

int msg_commit_make_plans(const msg_buffer *buffer, msg_commit_plan *plans, size_t *n,
                          msg_err *err) {
  for (size_t i = 0; i < buffer->n; i++) {
    const msg_write *w = buffer->at[i];
    if (w->discard_file || w->is_obsolete || w->applied)
      continue;
    if (w->repeats_id) {
      return msg_err_set(err, MSG_EXISTS,
                         "commit: id '%s' is taken by another message of this transaction: give "
                         "each its own id, or none",
                         msg_oid_text(&w->record.message.id).s);
    }
    msg_commit_plan *p = plans;
    while (p < plans + *n && p->channel->store != w->store)
      p++;
    if (p == plans + *n)
      plans[(*n)++] = (msg_commit_plan){.channel = w->channel, .offline = true, .only_sends = true};
    add_write(p, w);
  }
  return MSG_OK;
}

int msg_commit_build_unit(const msg_channel *channel, size_t from, bool applied,
                          msg_unit_builder *out, msg_err *err) {
  const msg_buffer *buffer = &channel->txn->buffer;
  int rc = MSG_OK;
  for (size_t i = from; rc == MSG_OK && i < buffer->n; i++)
    if (msg_write_belongs(buffer->at[i], channel->store, applied) &&
        buffer->at[i]->record.kind != MSG_RECORD_EDIT)
      rc = msg_unit_builder_add(out, &buffer->at[i]->record, err);
  return rc;
}

bool msg_txn_has_changes(msg_txn *txn) {
  if (txn->rows == MSG_ROWS_UNKNOWN)
    txn->rows = txn->ops->has_changes(txn->host) ? MSG_ROWS_CHANGED : MSG_ROWS_UNCHANGED;
  return txn->rows == MSG_ROWS_CHANGED;
}
