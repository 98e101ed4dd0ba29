/* local.c - the store: which file it is, its own connections, the ops table. */
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "store/local/admin/depth.h"
#include "store/local/admin/flow.h"
#include "store/local/admin/history.h"
#include "store/local/admin/records.h"
#include "store/local/db/connect.h"
#include "store/local/db/local.h"
#include "store/local/lifecycle/counters.h"
#include "store/local/lifecycle/holder.h"
#include "store/local/lifecycle/lag.h"
#include "store/local/lifecycle/sets.h"
#include "store/local/lifecycle/signals.h"
#include "store/local/lifecycle/steps.h"
#include "store/local/tables.h"
#include "store/local/watch/feed.h"

static const struct msg_store_ops OPS;

/* ---- which file ---- */

/* Name of the file behind host; "" for a database without a file. */
static int file_name(msg_host *host, const char **out, msg_err *err) {
  if (sqlite3_stricmp(host->schema, "temp") == 0)
    return msg_err_set(err, MSG_INVALID,
                       "schema temp cannot hold messages: no other connection would see them; use "
                       "main or an attached file");
  sqlite3_file *file = NULL;
  if (sqlite3_file_control(host->db, host->schema, SQLITE_FCNTL_FILE_POINTER, &file) != SQLITE_OK)
    return msg_err_set(err, MSG_INVALID,
                       "no schema '%s' on this connection: ATTACH a file under that name first",
                       msg_show(host->schema).s);
  const char *name = sqlite3_db_filename(host->db, host->schema);
  *out = name ? name : "";
  return MSG_OK;
}

/* False: nothing by that name (a VFS with names of its own). */
static bool identity_of(const char *name, msg_file_id *out) {
  return name[0] && msg_file_identify(name, out);
}

static int is_attached(msg_host *host, bool *moved, msg_err *err) {
  int yes = 0;
  int rc = sqlite3_file_control(host->db, host->schema, SQLITE_FCNTL_HAS_MOVED, &yes);
  *moved = rc == SQLITE_OK && yes; /* a VFS that cannot tell is taken as unmoved */
  if (rc != SQLITE_ERROR)
    return MSG_OK;
  return msg_err_set(err, MSG_UNAVAILABLE,
                     "schema '%s' is not attached any more: ATTACH it, then msg_open again",
                     msg_show(host->schema).s);
}

static int has_moved(msg_host *host, msg_err *err) {
  return msg_err_set(err, MSG_UNAVAILABLE,
                     "the file under schema '%s' was moved, removed or replaced: close the "
                     "connection and open it again",
                     msg_show(host->schema).s);
}

/* Does the store's own file lie there, by that name, and is it locked in the same way? */
static bool is_own_file(const msg_local_store *s, msg_host *host, const char *name) {
  /* Any other schema may have been detached, and attached again after its file was replaced. */
  bool held_open = strcmp(host->schema, "main") == 0 && name && name[0];
  if (s->path[0])
    return name && (held_open ? msg_file_is_still(name, &s->id) : msg_file_is(name, &s->id)) &&
           strcmp(msg_local_vfs(host->db, host->schema), s->vfs) == 0 &&
           !msg_local_lasting_refusal(host->db, host->schema) == !s->refusal;
  sqlite3_file *file = NULL;
  sqlite3_file_control(host->db, host->schema, SQLITE_FCNTL_FILE_POINTER, &file);
  return file == s->file;
}

int msg_local_check(msg_host *host, const msg_store *store, bool *gone, msg_err *err) {
  const msg_local_store *s = (const msg_local_store *)store;
  const char *name = sqlite3_db_filename(host->db, host->schema);
  bool moved = false;
  *gone = false;
  /* A transaction ends in the file in which it began: a look at every call of it is in vain. */
  if (sqlite3_txn_state(host->db, host->schema) == SQLITE_TXN_WRITE && name &&
      strcmp(name, s->path) == 0)
    return MSG_OK;
  bool own = is_own_file(s, host, name);
  if (own && s->path[0])
    return MSG_OK;
  int rc = is_attached(host, &moved, err);
  if (rc != MSG_OK || (own && !moved))
    return rc;
  *gone = moved;
  if (moved)
    return has_moved(host, err);
  return msg_err_set(err, MSG_UNAVAILABLE,
                     "schema '%s' holds another file than the one that was opened: msg_close(), "
                     "then msg_open it again",
                     msg_show(host->schema).s);
}

int msg_local_identify(msg_host *host, char *out, msg_err *err) {
  const char *name = NULL;
  bool moved = false;
  int rc = file_name(host, &name, err);
  if (rc == MSG_OK)
    rc = is_attached(host, &moved, err);
  if (rc == MSG_OK && moved)
    rc = has_moved(host, err);
  if (rc != MSG_OK)
    return rc;
  msg_file_id id;
  if (identity_of(name, &id)) {
    sqlite3_snprintf(96, out, "local:%llu:%llu:%d:%s", (unsigned long long)id.device,
                     (unsigned long long)id.inode,
                     msg_local_lasting_refusal(host->db, host->schema) != NULL,
                     msg_local_vfs(host->db, host->schema));
    return MSG_OK;
  }
  sqlite3_file *file = NULL;
  sqlite3_file_control(host->db, host->schema, SQLITE_FCNTL_FILE_POINTER, &file);
  sqlite3_snprintf(96, out, "local:memory:%p", (void *)file);
  return MSG_OK;
}

/* ---- the store ---- */

static void store_free(msg_store *store) {
  msg_local_store *s = (msg_local_store *)store;
  if (!s)
    return;
  msg_local_undone_free(s->undone);
  msg_free(s->path);
  msg_free(s->vfs);
  msg_free(s);
}

int msg_local_open(msg_host *host, msg_store **out, msg_err *err) {
  const char *name = NULL;
  int rc = file_name(host, &name, err);
  if (rc != MSG_OK)
    return rc;
  msg_local_store *s = msg_zalloc(sizeof *s);
  if (!s)
    return msg_err_nomem(err);
  bool on_disk = identity_of(name, &s->id);
  s->base.ops = &OPS;
  s->path = msg_strdup(on_disk ? name : "");
  sqlite3_file_control(host->db, host->schema, SQLITE_FCNTL_FILE_POINTER, &s->file);
  s->vfs = msg_strdup(msg_local_vfs(host->db, host->schema));
  s->refusal =
      on_disk ? msg_local_lasting_refusal(host->db, host->schema) : "the database is in memory";
  s->undone = msg_local_undone_new();
  if (!s->path || !s->vfs || !s->undone) {
    store_free(&s->base);
    return msg_err_nomem(err);
  }
  *out = &s->base;
  return MSG_OK;
}

static unsigned caps(const msg_store *store) {
  const msg_local_store *s = (const msg_local_store *)store;
  unsigned always = MSG_CAP_HOST_TXN | MSG_CAP_WHOLE;
  return s->refusal ? always : always | MSG_CAP_WATCH | MSG_CAP_OWN;
}

static const char *place(const msg_store *store) {
  const msg_local_store *s = (const msg_local_store *)store;
  return s->path[0] ? s->path : ":memory:";
}

static void claims_undone(msg_store *store, const msg_oid *ids, size_t n) {
  msg_local_undone_add(((msg_local_store *)store)->undone, ids, n);
}

/* ---- the port ---- */

static void session_close(msg_session *session) {
  const msg_local_session *s = (msg_local_session *)session;
  msg_local_store *store = s && !s->own ? s->store : NULL;
  msg_local_session_close(session);
  if (store)
    msg_local_holder_session_closed(store);
}

static const struct msg_session_ops SESSION_OPS = {
    .session_close = session_close,
    .put = msg_local_put,
    .find_duplicate = msg_local_find_duplicate,
    .get = msg_local_get,
    .unseen = msg_local_unseen,
    .seen = msg_local_seen,
    .claim = msg_local_claim,
    .claimable = msg_local_claimable,
    .peek = msg_local_peek,
    .settle = msg_local_settle,
    .deadline = msg_local_deadline,
    .transaction.session_release = msg_local_session_release,
    .transaction.lock = msg_local_lock_now,
    .transaction.atomically = msg_local_atomically,
    .transaction.hold_leases = msg_local_hold_leases,
    .transaction.try_lock_only = msg_local_try_lock_only,
    .transaction.blocks_writers = msg_local_blocks_writers,
    .membership.listen = msg_local_listen,
    .membership.unlisten = msg_local_unlisten,
    .membership.listeners = msg_local_listeners,
    .membership.presence_put = msg_local_presence_put,
    .membership.presence_list = msg_local_presence_list,
    .membership.presence_withdraw = msg_local_presence_withdraw,
    .membership.lanes = msg_local_lanes,
    .membership.lane_drop = msg_local_lane_drop,
    .admin.find = msg_local_find,
    .admin.update = msg_local_update,
    .admin.remove = msg_local_remove,
    .admin.purge = msg_local_purge,
    .admin.redrive = msg_local_redrive,
    .admin.topics = msg_local_topics,
    .admin.queues = msg_local_queues,
    .admin.sets = msg_local_sets_list,
    .admin.describe = msg_local_describe,
    .flow.track = msg_local_flow_track,
    .flow.untrack = msg_local_flow_untrack,
    .flow.measure = msg_local_flow_measure,
    .flow.senders = msg_local_flow_senders,
    .flow.claimed = msg_local_flow_claimed,
    .flow.oldest = msg_local_flow_oldest,
    .flow.drop = msg_local_flow_drop,
    .history.find = msg_local_history_find,
    .history.remove = msg_local_history_remove,
    .steps.list = msg_local_steps_list,
    .steps.remove = msg_local_steps_remove,
    .steps.signal = msg_local_signal,
    .steps.put = msg_local_steps_put,
    .counters.enable = msg_local_counters_enable,
    .counters.add = msg_local_counters_add,
    .counters.fold = msg_local_counters_fold,
    .counters.sweep = msg_local_counters_sweep,
    .counters.read = msg_local_counters_read,
    .counters.lag = msg_local_lag,
    .records.get = msg_local_record_get,
    .records.list = msg_local_record_list,
    .records.put = msg_local_record_put,
    .records.remove = msg_local_record_remove,
    .records.remove_range = msg_local_record_remove_range,
    .records.now_ms = msg_local_record_now_ms,
    .feed.open = msg_local_feed_open,
    .feed.read = msg_local_feed_read,
};

static int session_open(msg_store *store, msg_host *host, const char *queue,
                        const msg_settings *settings, msg_session **out, msg_err *err) {
  int rc = msg_local_session_open(store, host, queue, settings, out, err);
  if (rc != MSG_OK)
    return rc;
  **out = (msg_session){.ops = &SESSION_OPS, .store = store};
  ((msg_local_session *)*out)->before_commit = msg_local_sets_decide;
  if (host)
    msg_local_holder_session_opened((msg_local_store *)store);
  return MSG_OK;
}

static const struct msg_store_ops OPS = {
    .store_close = store_free,
    .caps = caps,
    .place = place,
    .session_open = session_open,
    .watch_open = msg_local_watch_open,
    .claims_undone = claims_undone,
    .create_tables = msg_local_create_tables,
};
