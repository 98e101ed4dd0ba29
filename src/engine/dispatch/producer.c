#include "engine/dispatch/producer.h"

#include <string.h>

#include "base/mem.h"
#include "engine/dispatch/dispatcher.h"
#include "engine/node/offer.h"

int msg_producer_open(msg_node *node, msg_session *session, msg_producer **out, msg_err *err) {
  msg_dispatcher *d = NULL;
  int rc = msg_dispatcher_acquire(node, session, &d, err);
  if (rc != MSG_OK)
    return rc;
  msg_producer *producer = msg_zalloc(sizeof *producer);
  if (!producer) {
    msg_dispatcher_release(d);
    return msg_err_nomem(err);
  }
  *producer = (msg_producer){.dispatcher = d, .node = node, .bypassed = true};
  *out = producer;
  return MSG_OK;
}

void msg_producer_close(msg_producer *producer) {
  if (!producer)
    return;
  msg_dispatcher *d = producer->dispatcher;
  msg_mutex_lock(d->mtx);
  for (msg_deferred *e = d->first; e && e->serial <= producer->last; e = e->next)
    if (e->producer == producer)
      e->producer = NULL;
  msg_mutex_unlock(d->mtx);
  msg_dispatcher_release(d);
  msg_free(producer);
}

/* --- sending ------------------------------------------------------------------------------- */

/* Takes over the entry and sets *appended, unless it fails or the process is exiting. */
static int append(const msg_call *call, const msg_settings *settings, msg_deferred *entry,
                  bool *appended, msg_err *err) {
  msg_producer *producer = call->producer;
  msg_dispatcher *d = producer->dispatcher;
  int rc = MSG_OK;
  msg_mutex_lock(d->mtx);
  while (rc == MSG_OK && (int64_t)(d->bytes + entry->bytes) > settings->dispatch_max_bytes) {
    int64_t oldest = d->first->serial;
    msg_mutex_unlock(d->mtx);
    rc = msg_writer_sync(d, call, oldest, err);
    msg_mutex_lock(d->mtx);
  }
  *appended = rc == MSG_OK && !d->exiting;
  if (*appended) {
    if (producer->bypassed)
      msg_dispatch_changes++;
    producer->bypassed = false;
    if (!d->first)
      msg_backoff_note(&d->retry, &(msg_err)MSG_ERR_INIT);
    producer->waiting++;
    producer->last = entry->serial = ++d->serial;
    entry->prev = d->last;
    *(d->last ? &d->last->next : &d->first) = entry;
    d->last = entry;
    d->bytes += entry->bytes;
    if (++d->n == MSG_DISPATCH_WINDOW || entry->due_ms < d->wake_ms)
      msg_cond_broadcast(d->work);
  }
  msg_mutex_unlock(d->mtx);
  return rc;
}

struct arrival {
  const char *queue;
  const msg_message *message;
};

static void wake_consumers(msg_node *node, void *arg) {
  const struct arrival *arrival = arg;
  const msg_message *m = arrival->message;
  bool waits = false;
  if (strcmp(node->queue, arrival->queue) != 0)
    return;
  msg_mutex_lock(node->mtx);
  if (m->exclusive) {
    for (const msg_bid *bid = node->bids; bid && !waits; bid = bid->next)
      waits = msg_pattern_match(bid->pattern, m->topic);
  } else if (node->looks > 0) {
    waits = m->recipient_count > 0;
    for (size_t i = 0; i < node->listen_count && !waits; i++)
      waits = msg_pattern_match(node->listens[i].pattern, m->topic);
  }
  msg_mutex_unlock(node->mtx);
  if (waits)
    msg_gate_move(node->changes);
}

int msg_producer_defer(msg_use *u, const msg_call *call, const msg_message *m, bool *deferred,
                       msg_err *err) {
  const msg_settings *settings = &u->policy->settings;
  size_t bytes = sizeof(msg_deferred) - sizeof *m + msg_message_bytes(m);
  if ((int64_t)bytes > settings->dispatch_max_bytes)
    return MSG_OK;
  msg_deferred *entry = msg_alloc(sizeof *entry);
  if (!entry)
    return msg_err_nomem(err);
  *entry = (msg_deferred){.producer = call->producer,
                          .bytes = bytes,
                          .due_ms = msg_clock_mono_ms() + settings->dispatch_delay_ms};
  int rc = msg_message_copy(&entry->message, m) == MSG_OK
               ? append(call, settings, entry, deferred, err)
               : msg_err_nomem(err);
  if (*deferred) {
    msg_nodes_each(u->node->store, wake_consumers, &(struct arrival){u->node->queue, m});
  } else {
    msg_message_clear(&entry->message);
    msg_free(entry);
  }
  return rc;
}

int msg_producer_bypass(const msg_call *call, msg_err *err) {
  if (call->producer)
    call->producer->bypassed = true;
  return msg_producer_sync(call, err);
}

/* --- draining ------------------------------------------------------------------------------ */

static bool has_waiting(const msg_producer *producer) {
  msg_mutex_lock(producer->dispatcher->mtx);
  bool waiting = producer->waiting > 0;
  msg_mutex_unlock(producer->dispatcher->mtx);
  return waiting;
}

static bool exchange_passed_on(msg_producer *producer, bool value) {
  msg_mutex_lock(producer->dispatcher->mtx);
  bool before = producer->passed_on;
  producer->passed_on = value;
  msg_mutex_unlock(producer->dispatcher->mtx);
  return before;
}

/* Nobody tracks which entries stem from an elided job, so all of them are stored. */
static int sync_successors(const msg_call *call, msg_err *err) {
  if (!exchange_passed_on(call->producer, false))
    return MSG_OK;
  int rc = msg_writer_sync(call->producer->dispatcher, call, INT64_MAX, err);
  if (rc != MSG_OK || call->holds_file) /* The host's transaction may still roll back. */
    exchange_passed_on(call->producer, true);
  return rc;
}

int msg_producer_sync(const msg_call *call, msg_err *err) {
  const msg_producer *producer = call->producer;
  if (!producer)
    return MSG_OK;
  int rc = has_waiting(producer) ? msg_writer_sync(producer->dispatcher, call, producer->last, err)
                                 : MSG_OK;
  return rc == MSG_OK ? sync_successors(call, err) : rc;
}

static int report_refused(msg_producer *producer, msg_err *err) {
  const msg_err *why = &producer->refusal;
  int rc = MSG_OK;
  msg_mutex_lock(producer->dispatcher->mtx);
  if (producer->refused > 0)
    rc = msg_err_native(err, why->rc, why->domain, why->native,
                        "the store refused %lld concurrent sends, which are lost; the first was %s",
                        (long long)producer->refused, why->text);
  producer->refused = 0;
  msg_mutex_unlock(producer->dispatcher->mtx);
  return rc;
}

int msg_producer_drain(msg_producer *producer, const msg_call *call, msg_err *err) {
  bool waiting = has_waiting(producer);
  if (waiting && call && call->holds_file)
    return msg_err_set(err, MSG_MISUSE,
                       "concurrent sends cannot be made durable while this connection's "
                       "transaction holds the file: COMMIT or ROLLBACK first");
  int rc = waiting ? msg_writer_sync(producer->dispatcher, call, producer->last, err) : MSG_OK;
  return rc == MSG_OK ? report_refused(producer, err) : rc;
}

int msg_dispatch_flush(msg_node *node, const msg_call *call, int64_t timeout_ms, int64_t *remaining,
                       msg_err *err) {
  msg_dispatcher *d = msg_dispatcher_find(node);
  *remaining = 0;
  if (!d)
    return MSG_OK;
  /* The writer can do nothing while the caller holds the file, so the call then only counts. */
  if (call->holds_file)
    timeout_ms = 0;
  int rc = msg_writer_wait(d, call, INT64_MAX,
                           timeout_ms < 0 ? d->settings.write_timeout_ms : timeout_ms,
                           timeout_ms < 0, err);
  if (rc == MSG_TIMEOUT || (rc == MSG_BUSY && call->holds_file)) {
    *remaining = (int64_t)msg_dispatch_status_of(node).messages;
    rc = MSG_OK;
  }
  msg_dispatcher_release(d);
  return rc == MSG_OK && call->producer ? report_refused(call->producer, err) : rc;
}

msg_dispatch_status msg_dispatch_status_of(const msg_node *node) {
  msg_dispatch_status status = {0};
  msg_dispatcher *d = msg_dispatcher_find(node);
  if (!d)
    return status;
  msg_mutex_lock(d->mtx);
  if (d->first)
    status = (msg_dispatch_status){d->n, d->bytes, d->retry.error};
  msg_mutex_unlock(d->mtx);
  msg_dispatcher_release(d);
  return status;
}
