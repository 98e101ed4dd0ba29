/* channel.c - opening and closing a channel. */
#include "engine/outbox/channel.h"

#include "base/mem.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/files.h"
#include "engine/outbox/relays.h"

bool msg_channel_offline(const msg_channel *channel) {
  return channel->settings.offline || msg_health_get(channel->store) == MSG_HEALTH_DOWN;
}

bool msg_channel_can_spare_server(const msg_channel *channel) {
  return channel->settings.outbox &&
         (msg_channel_holds_write_lock(channel) || !msg_health_is_connected(channel->store) ||
          msg_health_get(channel->store) == MSG_HEALTH_DOWN);
}

/* The record keeps a connection that names no target from starting a second queue in the file. */
static int record_destination(msg_channel *channel, const msg_outbox_file *file, msg_err *err) {
  msg_channel_file *f;
  if (!channel->settings.outbox || channel->read_only || !file->path[0])
    return MSG_OK;
  int rc = msg_channel_attach(channel, file, &f, err);
  if (rc != MSG_OK)
    return rc;
  msg_backlog *b = msg_relay_backlog(f->relay);
  if (!b->is_recorded)
    b->is_recorded = b->ops->try_record(channel->txn->host, &b->file, &b->address);
  return MSG_OK;
}

static int start(msg_channel *channel, const char *cluster, msg_err *err) {
  const msg_settings *settings = &channel->settings;
  msg_outbox_file main_file;
  channel->address = (msg_address){
      msg_destination_name(cluster, msg_settings_layout(settings), msg_settings_queue(settings)),
      &channel->store->queue_id};
  if (!channel->address.name)
    return msg_err_nomem(err);
  channel->txn->ops->file(channel->txn->host, 0, &main_file);
  if (settings->offline && !channel->read_only && (!settings->outbox || !main_file.path[0]))
    return msg_err_set(err, MSG_INVALID,
                       "setting offline keeps messages in the outbox of the main database file: %s",
                       settings->outbox ? "open a file, not a database in memory"
                                        : "leave setting outbox on");
  const int rc = msg_barrier_wait(channel, NULL, (msg_operation){.kind = MSG_OPERATION_OPEN}, err);
  if (rc != MSG_OK)
    return rc;
  /* What other processes have left gets a head start. In a file that has had a deferred commit, the
   * next call waits instead. Under the write lock, this wait would hold up all other writers. */
  const bool waits = !settings->offline && msg_health_get(channel->store) == MSG_HEALTH_UP &&
                     !msg_channel_holds_write_lock(channel);
  for (const msg_channel_file *f = channel->files; waits && f; f = f->next)
    if (!msg_relay_extend_deferral(f->relay))
      msg_relay_wait(f->relay, MSG_ALL_ENTRIES, MSG_RELAY_BRIEFLY, MSG_SILENCE_MS, NULL, NULL);
  return record_destination(channel, &main_file, err);
}

int msg_channel_open(msg_txn *txn, msg_node *node, msg_session *session, const char *cluster,
                     bool read_only, msg_channel **out, msg_err *err) {
  msg_channel *channel = msg_alloc(sizeof *channel);
  if (!channel)
    return msg_err_nomem(err);
  *channel = (msg_channel){.next = txn->channels,
                           .txn = txn,
                           .node = node,
                           .store = msg_node_store(node),
                           .session = session,
                           .own_call.session = session,
                           .read_only = read_only};
  txn->channels = channel;
  session->holds_write_lock = msg_channel_holds_write_lock;
  session->caller = channel;
  int rc = msg_node_settings(node, &channel->settings, err);
  if (rc == MSG_OK)
    rc = start(channel, cluster, err);
  if (rc == MSG_OK)
    *out = channel;
  else
    msg_channel_close(channel);
  return rc;
}

bool msg_channel_is_busy(const msg_channel *channel) {
  if (!channel)
    return false;
  const msg_buffer *buffer = &channel->txn->buffer;
  for (size_t i = 0; i < buffer->n; i++)
    if (buffer->at[i]->channel == channel)
      return true;
  return channel->txn->recorded;
}

void msg_channel_finish(msg_channel *channel) {
  for (const msg_channel_file *f = channel ? channel->files : NULL; f; f = f->next)
    msg_relay_finish(f->relay);
}

void msg_channel_close(msg_channel *channel) {
  if (!channel)
    return;
  msg_channel **link = &channel->txn->channels;
  while (*link != channel)
    link = &(*link)->next;
  *link = channel->next;
  channel->session->holds_write_lock = NULL;
  while (channel->files) {
    msg_channel_file *f = channel->files;
    channel->files = f->next;
    msg_relay_release(f->relay);
    msg_free(f);
  }
  msg_settings_clear(&channel->settings);
  msg_texts_clear(&channel->filled);
  msg_free((char *)channel->address.name);
  msg_free(channel);
}
