/* create_tables.c - msg_create_tables() creates the tables that a node would create later. */
#include <string.h>

#include "base/str.h"
#include "engine/outbox/channel.h"
#include "ext/connection/read_only.h"
#include "ext/connection/state.h"
#include "ext/functions/functions.h"

/* A node on MongoDB has only the outbox and its destination in the file. */
static int create_outbox(msg_connection *c, const msg_channel *channel, msg_err *err) {
  const msg_outbox_ops *ops = channel->txn->ops;
  const char *schema = channel->settings.outbox_file ? channel->settings.outbox_file : "main";
  const char *path = sqlite3_db_filename(c->db, schema);
  msg_outbox_file file;
  for (int i = 0; path && ops->file(c->db, i, &file); i++) {
    if (file.path[0] ? strcmp(file.path, path) != 0 : i > 0)
      continue;
    atomic_bool host_only = false;
    msg_outbox_table *table;
    file.host_only = &host_only;
    ops->identify(&file);
    int rc = ops->open(c->db, &file, &channel->address, MSG_OUTBOX_WRITE,
                       channel->settings.busy_timeout_ms, &table, err);
    if (rc != MSG_OK)
      return rc;
    rc = ops->record(table, err);
    ops->close(table);
    return rc;
  }
  return msg_err_set(err, MSG_INVALID,
                     "msg_create_tables: schema '%s' is not an attached file: attach it, or "
                     "correct the setting outbox_file",
                     msg_show(schema).s);
}

int msg_run_create_tables(msg_invocation *in, msg_err *err) {
  static const char *const OUTBOX[] = {"msg_store_destination", "msg_store_outbox", NULL};
  const char *const *names = OUTBOX;
  msg_opened *o;
  /* msg_in_call would announce the node, which a damaged store does not allow. */
  int rc = msg_connection_node(in->c, NULL, &o, err);
  if (rc != MSG_OK || (rc = msg_connection_rights(in->c, o, err)) != MSG_OK ||
      (rc = msg_read_only_check(in->c, o, err)) != MSG_OK)
    return rc;
  rc = o->channel ? create_outbox(in->c, o->channel, err)
                  : o->session->store->ops->create_tables(o->session, &names, err);
  if (rc != MSG_OK)
    return rc;
  msg_str json = MSG_STR_INIT;
  for (size_t i = 0; names[i]; i++)
    msg_str_appendf(&json, "%s\"%s\"", i ? "," : "[", names[i]);
  msg_str_append(&json, "]");
  if (json.nomem) {
    rc = msg_err_nomem(err);
  } else {
    sqlite3_result_text64(in->ctx, json.s, json.n, SQLITE_TRANSIENT, SQLITE_UTF8);
    sqlite3_result_subtype(in->ctx, 'J');
  }
  msg_str_clear(&json);
  return rc;
}
