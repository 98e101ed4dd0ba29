#include "engine/write/records.h"

#include <string.h>

#include "base/mem.h"
#include "engine/outbox/channel.h"

static int add_to_copy(void *arg, const msg_named_record *record, msg_err *err) {
  msg_record_copy *copy = arg;
  copy->bytes += strlen(record->name) + strlen(record->body);
  if (msg_texts_add(&copy->names, record->name) != MSG_OK ||
      msg_texts_add(&copy->bodies, record->body) != MSG_OK)
    return msg_err_nomem(err);
  return MSG_OK;
}

int msg_record_copy_read(msg_record_copy *copy, msg_session *session, const char *kind,
                         msg_err *err) {
  msg_record_copy_clear(copy);
  return session->ops->records.list(session, &(msg_record_range){.kind = kind}, add_to_copy, copy,
                                    err);
}

void msg_record_copy_clear(msg_record_copy *copy) {
  msg_texts_clear(&copy->names);
  msg_texts_clear(&copy->bodies);
  *copy = (msg_record_copy){0};
}

/* Returns the last buffered change of a record, or NULL. */
static const msg_change *find_change(const msg_call *call, const char *kind, const char *name) {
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

int msg_records_get(const msg_call *call, const char *kind, const char *name, char **body,
                    msg_err *err) {
  const msg_change *c = find_change(call, kind, name);
  const msg_record_copy *copy = call->record_copy;
  int64_t version;
  if (!c && !copy)
    return call->session->ops->records.get(call->session, kind, name, body, &version, err);
  const char *known = c ? c->body : NULL;
  for (size_t i = 0; !c && !known && i < copy->names.n; i++)
    if (strcmp(copy->names.at[i], name) == 0)
      known = copy->bodies.at[i];
  *body = msg_strdup(known);
  return *body || !known ? MSG_OK : msg_err_nomem(err);
}

/* The store is asked only for the record that would reach the count, so that it sends no others. */
int msg_records_check_fewer(const msg_call *call, const char *kind, size_t count, msg_err *err) {
  int64_t room = (int64_t)count - (call->record_copy ? (int64_t)call->record_copy->names.n : 0);
  const msg_change *c;
  for (size_t i = 0; (c = next_change(call->channel, kind, &i));)
    room -= (c->body != NULL) - (c->previous != NULL);
  if (room <= 0 || call->record_copy)
    return room > 0 ? MSG_OK : MSG_EXISTS;
  const msg_record_range last = {.kind = kind, .skip = (size_t)room - 1, .limit = 1};
  return call->session->ops->records.list(call->session, &last, msg_record_report_existence, NULL,
                                          err);
}

typedef struct listing {
  const msg_call *call;
  const char *kind;
  msg_record_fn fn;
  void *arg;
} listing;

static int pass_unchanged(void *arg, const msg_named_record *record, msg_err *err) {
  const listing *l = arg;
  return find_change(l->call, l->kind, record->name) ? MSG_OK : l->fn(l->arg, record, err);
}

int msg_records_list(const msg_call *call, const msg_record_range *range, msg_record_fn fn,
                     void *arg, msg_err *err) {
  const char *kind = range->kind;
  const msg_record_copy *copy = call->record_copy;
  listing l = {call, kind, fn, arg};
  int rc = copy ? MSG_OK
                : call->session->ops->records.list(call->session, range, pass_unchanged, &l, err);
  for (size_t i = 0; rc == MSG_OK && copy && i < copy->names.n; i++) {
    const msg_named_record record = {kind, copy->names.at[i], copy->bodies.at[i], MSG_RECORD_ANY};
    rc = pass_unchanged(&l, &record, err);
  }
  const msg_change *c;
  for (size_t i = 0; rc == MSG_OK && (c = next_change(call->channel, kind, &i));)
    if (c->body && c == find_change(call, kind, c->name))
      rc = fn(arg, &(msg_named_record){kind, c->name, c->body, MSG_RECORD_ANY}, err);
  return rc;
}
