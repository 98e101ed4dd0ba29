/* pending.h - showing and flushing what waits in the outbox. */
#ifndef MSG_ENGINE_OUTBOX_PENDING_H
#define MSG_ENGINE_OUTBOX_PENDING_H

#include "engine/outbox/channel.h"

typedef struct msg_pending {
  int64_t file; /* the position among the channel's files */
  const msg_outbox_row *row;
  const msg_record *record; /* NULL if the row cannot be decoded */
  bool refused;
  int64_t attempts;
  const char *error; /* NULL if no attempt has failed */
} msg_pending;
/* Runs under the backlog's mutex, so it may only copy the entry. */
typedef int (*msg_pending_fn)(void *arg, const msg_pending *entry);

int msg_channel_pending(msg_channel *channel, msg_pending_fn fn, void *arg, msg_err *err);
/** Delivers now, for at most `timeout_ms`, and counts the entries that remain. */
int msg_channel_flush(msg_channel *channel, const msg_call *call, int64_t timeout_ms,
                      int64_t *remaining, msg_err *err);
/** Delivers the record changes that earlier commits have left in the outbox, also refused ones.
 *  Errors: MSG_UNAVAILABLE if one remains; MSG_INTERRUPTED; MSG_NOMEM. */
int msg_channel_deliver_changes(msg_channel *channel, const msg_call *call, msg_err *err);
/** Lists facts for msg_doctor. Needs no network. */
int msg_channel_describe(msg_channel *channel, msg_describe_fn fn, void *arg);

#endif
