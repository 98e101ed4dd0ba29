#include "engine/outbox/edits.h"

#include "base/clock.h"
#include "engine/node/policies.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/duplicates.h"
#include "engine/outbox/overlay.h"
#include "engine/outbox/writes.h"

enum {
  IDS_PER_QUERY = 1000,
  WAITING_STATES = 1U << MSG_STATE_READY | 1U << MSG_STATE_DELAYED | 1U << MSG_STATE_BLOCKED
};

static int add_edit(const msg_call *call, const msg_edit *edit, const msg_message *scanned,
                    bool is_checked, msg_err *err);

/* --- records of cancelled jobs --------------------------------------------------------------- */

/* Such a record is delivered after the transaction's sends, and holds its set until then. */
static int add_cancelled(msg_write w, const msg_message *job, msg_err *err) {
  w.record.kind = MSG_RECORD_CANCELLED;
  w.store = w.channel->store;
  return msg_message_copy(&w.record.message, job) == MSG_OK
             ? msg_buffer_add(&w.channel->txn->buffer, &w, err)
             : msg_err_nomem(err);
}

static int fail_set(msg_write w, const msg_message *member, msg_err *err) {
  const msg_message job = {
      .id = member->id, .topic = member->topic, .sender = "", .part_of = member->part_of};
  return add_cancelled(w, &job, err);
}

int msg_channel_fail_set(msg_channel *channel, const msg_message *member, msg_err *err) {
  return fail_set((msg_write){.channel = channel, .follows_discard = true}, member, err);
}

/* --- messages that the transaction has sent -------------------------------------------------- */

static int update_send(msg_channel *channel, msg_write *send, const msg_update *update,
                       msg_err *err) {
  const int64_t now_ms = msg_clock_now_ms();
  const msg_message before = msg_overlay_view(send, now_ms);
  msg_message after = msg_update_result(update, &before, now_ms);
  after.processed_by = send->record.message.processed_by;
  if (after.state != MSG_STATE_DEAD)
    after.state = MSG_STATE_READY;
  const int rc = channel->session->ops->validate(channel->session, &after, err);
  if (rc != MSG_OK)
    return rc;
  msg_record record = send->record; /* A send owns nothing but its message. */
  if (msg_message_copy(&record.message, &after) != MSG_OK)
    return msg_err_nomem(err);
  return msg_buffer_change(&channel->txn->buffer, send, &record, err);
}

/* The send that would have replaced these messages never reaches the store. */
static int remove_replaced(const msg_call *call, const msg_message *send, msg_err *err) {
  msg_filter filter;
  msg_find *find = NULL;
  msg_filter_init(&filter);
  filter.states = WAITING_STATES;
  filter.unused = MSG_FIELDS_PAYLOAD;
  int rc = msg_filter_add_topic(&filter, send->topic) == MSG_OK &&
                   msg_filter_compare(&filter, MSG_FIELD_KEY, MSG_TERM_IN,
                                      msg_value_text(send->key)) == MSG_OK
               ? msg_overlay_find(call, &filter, &find, err)
               : msg_err_nomem(err);
  if (!find)
    goto done;
  for (msg_message m; rc == MSG_OK && (rc = find->ops->find_next(find, &m, err)) == MSG_OK;) {
    const msg_edit edit = {.id = m.id,
                           .removes = true,
                           .records = true,
                           .is_replaced = true,
                           .update.expect.refused = MSG_STATES_ALL & ~WAITING_STATES};
    if (msg_filter_match(&filter, &m) && (m.exclusive || m.state != MSG_STATE_READY) &&
        (rc = add_edit(call, &edit, &m, false, err)) == MSG_NOTFOUND)
      rc = MSG_OK;
    msg_message_clear(&m);
  }
  find->ops->find_close(find);
done:
  msg_filter_clear(&filter);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int remove_send(const msg_call *call, msg_write *send, const msg_edit *edit, msg_err *err) {
  msg_channel *channel = call->channel;
  const msg_message *m = &send->record.message;
  int rc = msg_buffer_change(&channel->txn->buffer, send, NULL, err);
  if (rc == MSG_OK && m->replaces)
    rc = remove_replaced(call, m, err);
  if (rc != MSG_OK)
    return rc;
  if (!edit->records || !m->exclusive || msg_policies_current_keep_ms(channel->node, m->topic) == 0)
    return m->part_of ? fail_set((msg_write){.channel = channel}, m, err) : MSG_OK;
  const msg_message run = {.id = m->id,
                           .topic = m->topic,
                           .value = m->value,
                           .sender = m->sender,
                           .part_of = m->part_of,
                           .reason = edit->is_replaced ? MSG_RUN_REPLACED : NULL,
                           .exclusive = true,
                           .timestamp_ms = m->timestamp_ms,
                           .attempts = m->attempts};
  return add_cancelled((msg_write){.channel = channel}, &run, err);
}

/* --- stored messages ------------------------------------------------------------------------- */

/* The later scan has seen the result of the earlier update, but the store tests the message as it
 * was before. A removal must not be skipped for a reason that only concerned that update. */
static msg_expect fold_expectations(const msg_write *earlier, const msg_edit *later) {
  const msg_update *first = &earlier->record.edit.update;
  msg_expect e = later->update.expect;
  const msg_content_hashes old = first->expect.content;
  const unsigned fields = first->content_fields | (later->removes ? 0 : msg_content_hashed(old));
  if (fields & MSG_FIELD_BIT(TOPIC) && (e.content.topic || !later->removes))
    e.content.topic = old.topic;
  if (fields & MSG_FIELD_BIT(VALUE) && (e.content.value || !later->removes))
    e.content.value = old.value;
  if (fields & MSG_FIELD_BIT(MAP) && (e.content.map || !later->removes))
    e.content.map = old.map;
  if (first->makes_ready || first->has_deliver_at)
    e.refused &= ~(1U << earlier->scanned->state | 1U << MSG_STATE_READY);
  if (!later->removes) {
    e.refused |= first->expect.refused;
    e.token = msg_oid_is_zero(&e.token) ? first->expect.token : e.token;
  }
  return e;
}

/* Adds to `u` what the earlier update changes and `u` does not. `content` borrows from both. */
static void fold_update(const msg_record *earlier, msg_update *u, msg_message *content) {
  const msg_update *first = &earlier->edit.update;
  const unsigned kept = first->content_fields & ~u->content_fields;
  if (kept & MSG_FIELD_BIT(VALUE))
    content->value = earlier->message.value;
  if (kept & MSG_FIELD_BIT(MAP))
    content->map = earlier->message.map;
  u->content_fields |= kept;
  if (!u->has_priority)
    u->priority = first->priority;
  if (!u->has_ttl)
    u->ttl_ms = first->ttl_ms;
  const int64_t now_ms = msg_clock_now_ms();
  if (!u->has_deliver_at)
    u->deliver_at_ms =
        u->makes_ready && first->deliver_at_ms > now_ms ? now_ms : first->deliver_at_ms;
  u->has_priority |= first->has_priority;
  u->has_ttl |= first->has_ttl;
  u->has_deliver_at |= first->has_deliver_at;
  u->makes_ready |= first->makes_ready;
}

static int make_record(const msg_edit *edit, const msg_message *scanned, const msg_write *earlier,
                       msg_record *out) {
  const unsigned fields = edit->update.content_fields;
  const msg_message *given = edit->update.content;
  msg_message content = {.id = edit->id,
                         .key = scanned->key,
                         .topic = fields & MSG_FIELD_BIT(TOPIC) ? given->topic
                                  : scanned->topic              ? scanned->topic
                                                                : "",
                         .value = fields & MSG_FIELD_BIT(VALUE) ? given->value : (msg_value){0},
                         .map = fields & MSG_FIELD_BIT(MAP) ? given->map : NULL};
  *out = (msg_record){.kind = MSG_RECORD_EDIT, .edit = *edit, .edited_ms = msg_clock_now_ms()};
  msg_update *u = &out->edit.update;
  if (earlier && earlier->record.edit.update.content_fields & ~fields & MSG_FIELD_BIT(TOPIC))
    content.topic = earlier->record.message.topic;
  if (earlier)
    u->expect = fold_expectations(earlier, edit);
  if (earlier && !edit->removes)
    fold_update(&earlier->record, u, &content);
  u->content = NULL;
  u->expect.sent_ms = scanned->timestamp_ms;
  u->mark = edit->removes ? (msg_oid){0} : msg_oid_new();
  out->edit.uses_sets = msg_message_uses_sets(scanned);
  return msg_message_copy(&out->message, &content);
}

static int edit_stored(msg_channel *channel, const msg_edit *edit, const msg_message *scanned,
                       bool is_checked, msg_err *err) {
  msg_buffer *buffer = &channel->txn->buffer;
  msg_write *settle = msg_buffer_find_id(buffer, channel->store, &edit->id, true);
  msg_write *earlier =
      msg_buffer_find_unapplied(buffer, channel->store, &edit->id, MSG_RECORD_EDIT);
  if ((settle && settle->record.how.verb == MSG_SETTLE_ACK) ||
      (earlier && earlier->record.edit.removes))
    return MSG_NOTFOUND;
  int rc = channel->session->ops->admin.check_edit(channel->session, edit, scanned, err);
  /* A release would let another worker take the job before its removal. */
  if (rc == MSG_OK && edit->removes && settle && !msg_record_ends_job(&settle->record))
    rc = msg_buffer_change(buffer, settle, NULL, err);
  /* The removal is delivered before the sends, so the store cannot bury those by itself. */
  if (rc == MSG_OK && edit->removes && scanned->part_of && scanned->state != MSG_STATE_PROCESSED &&
      msg_buffer_awaits(buffer, channel->store, scanned->part_of))
    rc = fail_set((msg_write){.channel = channel}, scanned, err);
  if (rc != MSG_OK)
    return rc;
  msg_write w = {.channel = channel, .store = channel->store};
  if (make_record(edit, scanned, earlier, &w.record) != MSG_OK)
    return msg_err_nomem(err);
  w.record.is_checked = is_checked || (earlier && !edit->removes && earlier->record.is_checked);
  if (earlier)
    return msg_buffer_change(buffer, earlier, &w.record, err);
  if ((w.scanned = msg_message_new_without_value(scanned)))
    return msg_buffer_add(buffer, &w, err);
  msg_record_clear(&w.record);
  return msg_err_nomem(err);
}

/* --- buffering ------------------------------------------------------------------------------- */

/* The store would take the revived job for an earlier one, and drop the send or replace the job. */
static int check_revival(const msg_channel *channel, const msg_message *dead, msg_err *err) {
  const msg_buffer *buffer = &channel->txn->buffer;
  for (const msg_write *w = NULL; (w = msg_buffer_find_key(buffer, channel->store, dead, w));) {
    const msg_message *m = &w->record.message;
    if ((m->keeps || m->replaces) && !w->applied && msg_oid_is_zero(&w->duplicate_of))
      return msg_err_set(
          err, MSG_MISUSE,
          "update: this transaction has sent a job with the key '%s' and "
          "on_duplicate, so on MongoDB it cannot revive a dead letter with that key: "
          "commit the send first",
          msg_show(m->key).s);
  }
  return MSG_OK;
}

static int add_edit(const msg_call *call, const msg_edit *edit, const msg_message *scanned,
                    bool is_checked, msg_err *err) {
  msg_channel *channel = call->channel;
  msg_write *send = NULL;
  if (scanned->is_unsent &&
      !(send = msg_buffer_find_unapplied(&channel->txn->buffer, channel->store, &edit->id,
                                         MSG_RECORD_SEND)))
    return MSG_NOTFOUND;
  if (edit->update.makes_ready && scanned->state == MSG_STATE_DEAD &&
      check_revival(channel, scanned, err) != MSG_OK)
    return MSG_MISUSE;
  const int rc = !send           ? edit_stored(channel, edit, scanned, is_checked, err)
                 : edit->removes ? remove_send(call, send, edit, err)
                                 : update_send(channel, send, &edit->update, err);
  return rc == MSG_OK && edit->removes
             ? msg_channel_drop_duplicates(channel, scanned, &edit->id, err)
             : rc;
}

int msg_channel_edit(const msg_call *call, const msg_actor *actor, const msg_edit *edit,
                     const msg_message *scanned, bool is_checked, msg_err *err) {
  msg_channel *channel = call->channel;
  const size_t first = channel->txn->buffer.n;
  int rc = add_edit(call, edit, scanned, is_checked, err);
  if (rc == MSG_OK)
    rc = msg_channel_check_room(
        channel, actor->settings->outbox_max_bytes,
        "edit fewer jobs at once with id IN (SELECT id ... LIMIT n), use msg_purge", err);
  return msg_txn_end_call(channel->txn, first, rc, err);
}

/* --- the check at COMMIT --------------------------------------------------------------------- */

int msg_edit_refuse_late(const msg_edit *edit, msg_err *err) {
  return msg_err_set(err, MSG_LOCKED,
                     "commit: job %s has ended or changed since this transaction %s it, so "
                     "nothing was written: repeat the transaction",
                     msg_oid_text(&edit->id).s, edit->removes ? "cancelled" : "updated");
}

static bool can_be_made(const msg_update *u, const msg_message *m) {
  return msg_expect_is_met(u->expect, m, m->state) &&
         (m->state != MSG_STATE_CLAIMED || (!u->has_deliver_at && !u->content_fields));
}

static int check_messages(msg_channel *channel, const msg_filter *filter, msg_err *err) {
  const msg_buffer *buffer = &channel->txn->buffer;
  bool passes[IDS_PER_QUERY] = {0};
  msg_find *find;
  int rc = channel->session->ops->admin.find(channel->session, filter, &find, err);
  if (rc != MSG_OK)
    return rc;
  for (msg_message m; (rc = find->ops->find_next(find, &m, err)) == MSG_OK; msg_message_clear(&m)) {
    const size_t i = msg_oid_index(filter->ids, filter->id_count, &m.id);
    const msg_write *w = msg_buffer_find_unapplied(buffer, channel->store, &m.id, MSG_RECORD_EDIT);
    if (i < filter->id_count && can_be_made(&w->record.edit.update, &m))
      passes[i] = true;
  }
  find->ops->find_close(find);
  for (size_t i = 0; rc == MSG_NOTFOUND && i < filter->id_count; i++) {
    const msg_edit edit = {.id = filter->ids[i],
                           .removes = msg_buffer_removes(buffer, channel->store, &filter->ids[i])};
    if (!passes[i])
      return msg_edit_refuse_late(&edit, err);
  }
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int msg_channel_check_edits(msg_channel *channel, msg_err *err) {
  const msg_buffer *buffer = &channel->txn->buffer;
  int rc = msg_barrier_wait(channel, NULL, (msg_operation){}, err);
  for (size_t next = 0; rc == MSG_OK && next < buffer->n;) {
    msg_oid ids[IDS_PER_QUERY];
    msg_filter filter;
    msg_filter_init(&filter);
    filter.ids = ids;
    filter.bare = true;
    filter.unused = MSG_FIELDS_PAYLOAD;
    for (; next < buffer->n && filter.id_count < IDS_PER_QUERY; next++) {
      const msg_write *w = buffer->at[next];
      if (w->store == channel->store && w->record.is_checked && !w->applied) {
        ids[filter.id_count++] = w->record.message.id;
        filter.unused &= ~msg_content_hashed(w->record.edit.update.expect.content);
      }
    }
    if (filter.id_count > 0)
      rc = check_messages(channel, &filter, err);
  }
  return rc;
}
