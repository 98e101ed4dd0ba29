#include "engine/outbox/files.h"

#include <string.h>

#include "base/mem.h"
#include "engine/outbox/relays.h"

/* Stops the relays of detached files, once they have delivered everything. */
static void release_detached(msg_channel *channel) {
  const msg_txn *txn = channel->txn;
  for (msg_channel_file **link = &channel->files; *link;) {
    msg_channel_file *f = *link;
    bool needed = msg_relay_get_status(f->relay).count > 0 || txn->recorded ||
                  txn->ops->is_attached(txn->host, &msg_relay_backlog(f->relay)->file);
    for (size_t i = 0; !needed && i < txn->buffer.n; i++)
      needed = txn->buffer.at[i]->discard_file == f;
    if (needed) {
      link = &f->next;
      continue;
    }
    *link = f->next;
    msg_relay_release(f->relay);
    msg_free(f);
  }
}

int msg_channel_attach(msg_channel *channel, const msg_outbox_file *file, msg_channel_file **out,
                       msg_err *err) {
  msg_outbox_file wanted = *file;
  wanted.read_only = file->read_only || channel->read_only;
  release_detached(channel);
  msg_channel_file **link = &channel->files;
  for (; *link; link = &(*link)->next) {
    const msg_outbox_file *known = &msg_relay_backlog((*link)->relay)->file;
    if (known->read_only == wanted.read_only && strcmp(known->path, wanted.path) == 0 &&
        channel->txn->ops->is_attached(channel->txn->host, known))
      break;
  }
  if (!*link) {
    msg_channel_file *f = msg_zalloc(sizeof *f);
    if (!f) {
      msg_err_nomem(err);
      return MSG_NOMEM;
    }
    int rc = msg_relay_acquire(channel->store, &channel->settings, channel->txn->ops, &wanted,
                               &channel->address, &f->relay, err);
    if (rc != MSG_OK) {
      msg_free(f);
      return rc;
    }
    *link = f;
  }
  *out = *link;
  return MSG_OK;
}

int msg_channel_refresh(msg_channel *channel, enum msg_refresh what, msg_err *err) {
  const msg_txn *txn = channel->txn;
  msg_outbox_file file;
  int result = MSG_NOTFOUND;
  /* After a busy COMMIT the host would show rows that are not committed. */
  if (txn->recorded)
    return MSG_OK;
  release_detached(channel);
  for (int i = 0; txn->ops->file(txn->host, i, &file); i++) {
    msg_channel_file *f;
    if (!file.path[0])
      continue;
    int rc = msg_channel_attach(channel, &file, &f, err);
    if (rc == MSG_OK)
      rc = msg_backlog_refresh(msg_relay_backlog(f->relay), txn->host, what,
                               channel->settings.busy_timeout_ms, err);
    if (rc == MSG_OK)
      result = MSG_OK;
    else if (rc != MSG_NOTFOUND)
      return rc;
  }
  return result;
}

int msg_channel_load_edits(msg_channel *channel, msg_err *err) {
  enum { PAUSE_MS = 20 };
  const int64_t now_ms = msg_clock_mono_ms();
  if (now_ms < channel->edits_due_ms)
    return MSG_OK;
  const int rc = msg_channel_refresh(channel, MSG_REFRESH_ADDED, err);
  if (rc == MSG_OK || rc == MSG_NOTFOUND)
    channel->edits_due_ms = now_ms + PAUSE_MS;
  return rc;
}

bool msg_channel_holds_write_lock(const void *channel) {
  const msg_channel *c = channel;
  msg_outbox_file file;
  for (int i = 0; c->txn->ops->file(c->txn->host, i, &file); i++)
    if (file.path[0] && file.written)
      return true;
  return c->main_lock != NULL;
}

int msg_channel_lock_main(msg_channel *channel, msg_err *err) {
  const msg_txn *txn = channel->txn;
  msg_outbox_file file;
  msg_channel_file *attached;
  txn->ops->file(txn->host, 0, &file);
  if (!channel->settings.outbox || !file.path[0] || file.written || file.read_only)
    return MSG_OK;
  int rc = msg_channel_attach(channel, &file, &attached, err);
  if (rc != MSG_OK)
    return rc;
  const msg_backlog *b = msg_relay_backlog(attached->relay);
  rc = b->ops->open(txn->host, &b->file, &b->address, MSG_OUTBOX_LOCK,
                    channel->settings.busy_timeout_ms, &channel->main_lock, err);
  /* A file that this node can never lock must not stop the call. */
  return rc == MSG_BUSY || rc == MSG_NOMEM || rc == MSG_INTERRUPTED ? rc : MSG_OK;
}

void msg_channel_unlock_main(msg_channel *channel) {
  if (channel->main_lock)
    channel->txn->ops->close(channel->main_lock);
  channel->main_lock = NULL;
}
