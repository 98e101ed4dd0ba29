#include "engine/write/records.h"

#include <string.h>

#include "engine/outbox/channel.h"

const msg_change *msg_records_find_change(const msg_call *call, const char *kind,
                                          const char *name) {
  const msg_channel *channel = call->channel;
  return channel ? msg_buffer_find_change(&channel->txn->buffer, channel->store, kind, name) : NULL;
}

/* Returns the next buffered change of the kind from *position on, or NULL. */
static const msg_change *next_change(const msg_channel *channel, const char *kind,
                                     size_t *position) {
  while (channel && *position < channel->txn->buffer.n) {
    const msg_write *w = channel->txn->buffer.at[(*position)++];
    const msg_change *c = &w->record.change;
    if (c->kind && w->store == channel->store && strcmp(c->kind, kind) == 0)
      return c;
  }
  return NULL;
}

int64_t msg_records_added(const msg_call *call, const char *kind) {
  int64_t added = 0;
  const msg_change *c;
  for (size_t i = 0; (c = next_change(call->channel, kind, &i));)
    added += (c->body != NULL) - (c->previous != NULL);
  return added;
}

typedef struct listing {
  const msg_call *call;
  const char *kind;
  msg_record_fn fn;
  void *arg;
} listing;

static int pass_unchanged(void *arg, const msg_named_record *record, msg_err *err) {
  const listing *l = arg;
  return msg_records_find_change(l->call, l->kind, record->name) ? MSG_OK
                                                                 : l->fn(l->arg, record, err);
}

int msg_records_list(const msg_call *call, const msg_record_range *range, msg_record_fn fn,
                     void *arg, msg_err *err) {
  const char *kind = range->kind;
  listing l = {call, kind, fn, arg};
  int rc = call->session->ops->records.list(call->session, range, pass_unchanged, &l, err);
  const msg_change *c;
  for (size_t i = 0; rc == MSG_OK && (c = next_change(call->channel, kind, &i));)
    if (c->body && c == msg_records_find_change(call, kind, c->name))
      rc = fn(arg, &(msg_named_record){kind, c->name, c->body, MSG_RECORD_ANY}, err);
  return rc;
}
