/* edit_order.c - the order in which the edits of a transaction are delivered.
 *
 * A server decides about the waiting jobs after each edit. A waiting job would therefore die or
 * start if its members were removed before it, and would die again if it were revived before
 * them. */
#include "base/mem.h"
#include "engine/outbox/edits.h"

/* The edits of the jobs that wait for one set. */
typedef struct set {
  size_t first;   /* This is 1 plus the index of the first of them. */
  size_t members; /* So many of the waiting jobs that are members of the set are not listed yet. */
} set;

static size_t find_set(const msg_texts *names, const char *name) {
  return name ? msg_texts_search((const char *const *)names->at, names->n, name) : names->n;
}

/* Writes `waiting` to `out`, each after the members of its set. Those of a cycle come last. */
static int sort_topologically(msg_write *const *waiting, size_t n, msg_write **out) {
  msg_texts names = {0};
  set *sets = msg_zalloc((n + 1) * sizeof *sets);
  size_t *next = msg_alloc(2 * n * sizeof *next);
  int rc = sets && next ? MSG_OK : MSG_NOMEM;
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_texts_add(&names, waiting[i]->scanned->wait_for);
  if (rc != MSG_OK)
    goto done;
  msg_texts_sort_unique(&names);
  for (size_t i = n; i-- > 0;) {
    set *awaited = &sets[find_set(&names, waiting[i]->scanned->wait_for)];
    next[i] = awaited->first;
    awaited->first = i + 1;
    sets[find_set(&names, waiting[i]->scanned->part_of)].members++;
  }
  size_t *queue = next + n, queued = 0, listed = 0;
  for (size_t s = 0; s < names.n; s++)
    if (sets[s].members == 0)
      queue[queued++] = s;
  for (size_t q = 0; q < queued; q++) {
    for (size_t i = sets[queue[q]].first; i > 0; i = next[i - 1]) {
      const size_t s = find_set(&names, waiting[i - 1]->scanned->part_of);
      out[listed++] = waiting[i - 1];
      if (--sets[s].members == 0 && s < names.n)
        queue[queued++] = s;
    }
  }
  for (size_t i = 0; i < n; i++)
    if (sets[find_set(&names, waiting[i]->scanned->wait_for)].members > 0)
      out[listed++] = waiting[i];
done:
  msg_texts_clear(&names);
  msg_free(next);
  msg_free(sets);
  return rc;
}

static bool is_edit(const msg_channel *channel, const msg_write *w) {
  return w->store == channel->store && w->record.kind == MSG_RECORD_EDIT && !w->applied;
}

static bool may_unblock_others(const msg_channel *channel, const msg_write *w) {
  if (!is_edit(channel, w))
    return w->store == channel->store && !w->is_obsolete && msg_record_ends_job(&w->record);
  return w->scanned->part_of || (w->scanned->group && w->scanned->state != MSG_STATE_BLOCKED);
}

/* An edit would otherwise be skipped for a change that its own transaction has caused. */
static void widen_expectation(const msg_channel *channel, msg_write *w, size_t unblockers) {
  msg_expect *expect = &w->record.edit.update.expect;
  if (w->scanned->state == MSG_STATE_BLOCKED && unblockers > may_unblock_others(channel, w)) {
    expect->refused &= ~(1U << MSG_STATE_READY | 1U << MSG_STATE_DELAYED);
    if (w->record.edit.removes && w->scanned->wait_for) /* In a cycle, a member has to go first. */
      expect->refused &= ~(1U << MSG_STATE_DEAD);
  }
  if (msg_buffer_find_id(&channel->txn->buffer, channel->store, &w->scanned->id, true)) {
    expect->refused &= 1U << MSG_STATE_PROCESSED | 1U << MSG_STATE_EXPIRED;
    expect->token = (msg_oid){0};
  }
}

int msg_channel_order_edits(const msg_channel *channel, msg_write ***out, size_t *n, msg_err *err) {
  const msg_buffer *buffer = &channel->txn->buffer;
  size_t count = 0, waiting = 0, unblockers = 0;
  *n = 0;
  *out = NULL;
  for (size_t i = 0; i < buffer->n; i++) {
    count += is_edit(channel, buffer->at[i]);
    unblockers += may_unblock_others(channel, buffer->at[i]);
  }
  if (count == 0)
    return MSG_OK;
  msg_write **list = *out = msg_alloc(2 * count * sizeof(msg_write *));
  if (!list)
    return msg_err_nomem(err);
  msg_write **sorted = list + count;
  for (size_t i = 0; i < buffer->n; i++) {
    if (!is_edit(channel, buffer->at[i]))
      continue;
    widen_expectation(channel, buffer->at[i], unblockers);
    if (buffer->at[i]->scanned->wait_for)
      list[waiting++] = buffer->at[i];
  }
  if (waiting > 0 && sort_topologically(list, waiting, sorted) != MSG_OK)
    return msg_err_nomem(err);
  for (size_t i = waiting; i-- > 0;)
    if (sorted[i]->record.edit.removes)
      list[(*n)++] = sorted[i];
  /* A removal must not finish a set of which the transaction revives another member. */
  for (int removes = 0; removes <= 1; removes++) {
    for (size_t i = 0; i < buffer->n; i++) {
      msg_write *w = buffer->at[i];
      if (is_edit(channel, w) && !w->scanned->wait_for && w->record.edit.removes == removes)
        list[(*n)++] = w;
    }
  }
  for (size_t i = 0; i < waiting; i++)
    if (!sorted[i]->record.edit.removes)
      list[(*n)++] = sorted[i];
  return MSG_OK;
}
