#include "engine/outbox/duplicates.h"

#include "base/mem.h"
#include "engine/outbox/barrier.h"

static bool adds_job(const msg_write *w) {
  const msg_message *m = &w->record.message;
  return (w->knows_key || m->replaces) && msg_oid_is_zero(&w->duplicate_of) && m->exclusive &&
         m->state != MSG_STATE_DEAD;
}

bool msg_channel_find_buffered_duplicate(const msg_channel *channel, msg_put *put) {
  const msg_message *m = put->message;
  const msg_write *earlier = msg_buffer_find_key(&channel->txn->buffer, channel->store, m, NULL);
  if (!earlier || m->copied || m->replaces ||
      (m->keeps && !earlier->record.message.keeps && !adds_job(earlier)))
    return false;
  put->existed = true;
  put->id =
      msg_oid_is_zero(&earlier->duplicate_of) ? earlier->record.message.id : earlier->duplicate_of;
  return true;
}

/* The transaction's settlements and edits reach the store before its sends. */
static void count_own_writes(const msg_channel *channel, msg_put *put) {
  const msg_buffer *buffer = &channel->txn->buffer;
  const msg_write *settle = msg_buffer_find_id(buffer, channel->store, &put->id, true);
  if (msg_buffer_removes(buffer, channel->store, &put->id) ||
      (put->message->keeps && settle && msg_record_ends_job(&settle->record)))
    put->existed = false;
  const msg_write *revival =
      put->message->keeps ? msg_buffer_find_revival(buffer, channel->store, put->message) : NULL;
  if (!put->existed)
    put->id = revival ? revival->record.message.id : put->message->id;
  put->claimed = put->claimed && put->existed;
  put->existed = put->existed || revival;
}

static int ask_store(msg_channel *channel, const msg_call *call, msg_put **puts, size_t n,
                     msg_err *err) {
  const msg_operation one = {.kind = MSG_OPERATION_KEY, .keyed = puts[0]->message};
  int rc = msg_barrier_wait(channel, call, n == 1 ? one : (msg_operation){}, err);
  if (rc == MSG_OK)
    rc = channel->session->ops->transaction.find_duplicates(channel->session, puts, n, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    count_own_writes(channel, puts[i]);
  return rc;
}

static bool is_unresolved(const msg_store *store, const msg_write *w) {
  const msg_message *m = &w->record.message;
  return m->key && !w->knows_key && msg_write_belongs(w, store, false) &&
         w->record.kind == MSG_RECORD_SEND && !m->replaces && !m->copied;
}

static void note_answer(const msg_channel *channel, msg_write *w, const msg_put *answer) {
  const msg_write *earlier =
      msg_buffer_find_key(&channel->txn->buffer, channel->store, &w->record.message, w);
  w->knows_key = true;
  if (earlier && adds_job(earlier))
    w->duplicate_of = earlier->record.message.id;
  else if (answer->existed)
    w->duplicate_of = answer->id;
}

int msg_channel_resolve_keys(msg_channel *channel, const msg_call *call, msg_err *err) {
  msg_buffer *buffer = &channel->txn->buffer;
  size_t first = buffer->resolved, n = 0;
  /* Programs look up each of many jobs, so a call must not pass over the whole buffer again. */
  while (first < buffer->n && !is_unresolved(buffer->at[first]->store, buffer->at[first]))
    first++;
  buffer->resolved = first;
  for (size_t i = first; i < buffer->n; i++)
    n += is_unresolved(channel->store, buffer->at[i]);
  if (n == 0)
    return MSG_OK;
  msg_put *puts = msg_zalloc(n * sizeof *puts), **list = msg_alloc(n * sizeof(msg_put *));
  int rc = MSG_NOMEM;
  if (!puts || !list) {
    msg_err_nomem(err);
    goto done;
  }
  for (size_t i = first, k = 0; k < n; i++) {
    if (is_unresolved(channel->store, buffer->at[i])) {
      puts[k].message = &buffer->at[i]->record.message;
      list[k] = &puts[k];
      k++;
    }
  }
  rc = ask_store(channel, call, list, n, err);
  for (size_t i = first, k = 0; rc == MSG_OK && k < n; i++)
    if (is_unresolved(channel->store, buffer->at[i]))
      note_answer(channel, buffer->at[i], &puts[k++]);
done:
  msg_free(list);
  msg_free(puts);
  return rc;
}

int msg_channel_find_duplicate(msg_channel *channel, const msg_call *call, msg_put *put,
                               msg_err *err) {
  const bool may_ask = !msg_channel_offline(channel);
  int rc = MSG_OK;
  /* The earlier send may be a duplicate itself. */
  if (may_ask && msg_buffer_find_key(&channel->txn->buffer, channel->store, put->message, NULL))
    rc = msg_channel_resolve_keys(channel, call, err);
  if (!msg_channel_find_buffered_duplicate(channel, put) && may_ask && rc == MSG_OK) {
    rc = ask_store(channel, call, &put, 1, err);
    put->knows_key = rc == MSG_OK;
    put->existed = put->existed && rc == MSG_OK;
  }
  return rc == MSG_UNAVAILABLE && call->buffered ? MSG_OK : rc; /* The send would succeed too. */
}

int msg_channel_drop_duplicates(msg_channel *channel, const msg_message *m, const msg_oid *of,
                                msg_err *err) {
  msg_buffer *buffer = &channel->txn->buffer;
  int rc = MSG_OK;
  for (msg_write *w = NULL;
       rc == MSG_OK && (w = msg_buffer_find_key(buffer, channel->store, m, w));) {
    if (is_unresolved(channel->store, w) && !msg_channel_offline(channel) &&
        (rc = msg_channel_resolve_keys(channel, NULL, err)) == MSG_UNAVAILABLE)
      return MSG_OK;
    if (rc == MSG_OK && !w->applied && !msg_oid_is_zero(&w->duplicate_of) &&
        (!of || msg_oid_cmp(&w->duplicate_of, of) == 0))
      rc = msg_buffer_change(buffer, w, NULL, err);
    if (w->record.message.replaces && !of)
      break; /* That send has dropped the earlier ones. */
  }
  return rc;
}
