#include "engine/outbox/steps.h"

#include <string.h>

#include "base/clock.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "engine/outbox/writes.h"

static bool is_selected(const msg_step_filter *filter, const msg_step *step) {
  if (!step->name || step->is_signal != filter->signals)
    return false;
  if (!filter->id)
    return true;
  return msg_oid_cmp(&step->id, filter->id) == 0 &&
         (!filter->name || ((step->sent_ms == filter->sent_ms || filter->sent_ms == MSG_NEVER) &&
                            strcmp(step->name, filter->name) == 0));
}

static int list_entries_locked(const msg_entry *entry, const msg_step_filter *filter,
                               msg_step_fn fn, void *arg, msg_err *err) {
  int rc = MSG_OK;
  for (; rc == MSG_OK && entry; entry = entry->next) {
    msg_record record;
    if (!msg_summary_is_step(&entry->summary) ||
        (filter->id && msg_oid_cmp(&entry->summary.job, filter->id) != 0))
      continue;
    rc = msg_record_decode(entry->body, entry->row.size, &record, err);
    if (rc == MSG_OK && is_selected(filter, &record.step))
      rc = fn(arg, &record.step, err);
    msg_record_clear(&record);
  }
  return rc;
}

int msg_channel_list_steps(msg_channel *channel, const msg_step_filter *filter, msg_step_fn fn,
                           void *arg, msg_err *err) {
  /* A file that cannot be read now may hold a step, whose writes would then be repeated. A node
   * that may never read the outbox has not written to it either. */
  int rc = channel->settings.outbox ? msg_channel_refresh(channel, MSG_REFRESH_ADDED, err) : MSG_OK;
  rc = rc == MSG_NOTFOUND || rc == MSG_AUTH ? MSG_OK : rc;
  for (const msg_channel_file *f = channel->files; rc == MSG_OK && f; f = f->next) {
    const msg_backlog *b = msg_relay_backlog(f->relay);
    msg_mutex_lock(b->mtx);
    rc = list_entries_locked(b->refused.first, filter, fn, arg, err);
    if (rc == MSG_OK)
      rc = list_entries_locked(b->waiting.first, filter, fn, arg, err);
    msg_mutex_unlock(b->mtx);
  }
  const msg_buffer *buffer = &channel->txn->buffer;
  if (rc == MSG_OK && filter->id && filter->name) {
    const msg_step *own =
        msg_buffer_find_step(buffer, channel->store, filter->id, filter->name, filter->signals);
    return own && is_selected(filter, own) ? fn(arg, own, err) : MSG_OK;
  }
  for (size_t i = 0; rc == MSG_OK && i < buffer->n; i++)
    if (buffer->at[i]->store == channel->store && is_selected(filter, &buffer->at[i]->record.step))
      rc = fn(arg, &buffer->at[i]->record.step, err);
  return rc;
}

int msg_channel_confirm_step(msg_channel *channel, const msg_step *step, int64_t until_ms,
                             int64_t *sent_ms, msg_err *err) {
  if (!msg_store_has(channel->store, MSG_CAP_JOINS_STEPS))
    return MSG_NOTFOUND;
  msg_filter filter;
  msg_message job;
  msg_filter_init(&filter);
  filter.bare = filter.ignores_locks = true;
  filter.unused = MSG_FIELDS_PAYLOAD;
  filter.without_step = step->name;
  msg_node_count(channel->node, MSG_STAT_STORE_CALLS, 1);
  int rc = msg_find_by_id(channel->session, filter, &step->id, &job, err);
  if (rc != MSG_OK) /* The separate queries name the collection that a refusal is about. */
    return rc == MSG_AUTH || rc == MSG_BACKEND ? MSG_NOTFOUND : rc;
  bool holds = job.state == MSG_STATE_CLAIMED && strcmp(job.token, step->token) == 0 &&
               job.until_ms > until_ms;
  *sent_ms = job.timestamp_ms;
  msg_message_clear(&job);
  return holds ? MSG_OK : MSG_NOTFOUND;
}

int msg_channel_check_steps(msg_channel *channel, const msg_unit *unit, msg_err *err) {
  msg_session *session = channel->session;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->step_count; i++) {
    const msg_step *step = &unit->steps[i];
    const msg_step_filter same = {&step->id, step->name, step->sent_ms, .omits_results = true};
    msg_settle_item item = {.id = step->id, .token = step->token};
    const struct msg_unit_settle claim = {
        .items = &item, .n = 1, .node = msg_node_id(channel->node)};
    const msg_operation check = {.kind = MSG_OPERATION_CLAIM, .job = &step->id};
    if ((rc = msg_barrier_wait(channel, NULL, check, err)) != MSG_OK)
      return rc;
    int64_t soon_ms = msg_clock_now_ms() + MSG_LEASE_MARGIN_MS, sent_ms;
    if ((rc = msg_channel_confirm_step(channel, step, soon_ms, &sent_ms, err)) == MSG_OK)
      continue;
    if (rc != MSG_NOTFOUND ||
        (rc = session->ops->steps.list(session, &same, msg_step_exists, NULL, err)) != MSG_OK)
      return rc;
    /* The lease is checked after the last of a job's steps, so that it outlasts the commit. */
    if (i + 1 == unit->step_count || msg_oid_cmp(&step[1].id, &step->id) != 0 ||
        strcmp(step[1].token, step->token) != 0)
      rc = msg_channel_check_leases(channel, &claim, 1, err);
  }
  return rc;
}
