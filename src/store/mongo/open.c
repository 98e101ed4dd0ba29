#include "store/mongo/open.h"

#include <stdio.h>
#include <string.h>

#include "base/hash.h"
#include "base/mem.h"
#include "base/str.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/server.h"
#include "store/mongo/client/store.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/format/uri.h"
#include "store/mongo/lifecycle/compensation.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/membership/identity.h"
#include "store/mongo/membership/tend.h"
#include "store/mongo/ops.h"

/* --- the connection string ----------------------------------------------------------------- */

/* Does a text of the driver's repeat what stands between user and host? */
static bool betrays(const char *text, const char *uri) {
  const char *from = strstr(uri, "://");
  const char *at = from ? strrchr(from, '@') : NULL;
  const char *colon = at ? memchr(from + 3, ':', (size_t)(at - from - 3)) : NULL;
  char secret[256];
  if (!colon || at == colon + 1)
    return false;
  snprintf(secret, sizeof secret, "%.*s", (int)(at - colon - 1), colon + 1);
  return strstr(text, secret) != NULL;
}

/* A list of hosts and ports, and nothing that could be a mistyped password? */
static bool is_hosts(const char *s) {
  bool port = false;
  for (; *s; s++) {
    bool digit = *s >= '0' && *s <= '9';
    bool letter = (*s >= 'a' && *s <= 'z') || (*s >= 'A' && *s <= 'Z') || *s == '.' || *s == '-';
    if (*s == ':')
      port = true;
    else if (*s == ',')
      port = false;
    else if (!digit && (port || !letter))
      return false;
  }
  return true;
}

/* What stands between credentials and database, for texts; "?" if it may be something else. */
static msg_shown hosts_in(const char *text) {
  char hosts[128];
  const char *from = strstr(text, "://");
  from = from ? from + 3 : text + strlen(text);
  const char *at = strrchr(from, '@');
  from = at ? at + 1 : from;
  snprintf(hosts, sizeof hosts, "%.*s", (int)strcspn(from, "/?"), from);
  return msg_show(is_hosts(hosts) ? hosts : "?");
}

/* libmongoc takes what follows an '@' of the password for a host, and names it. */
static bool names_hosts(const mongoc_uri_t *uri) {
  const mongoc_host_list_t *h = mongoc_uri_get_hosts(uri);
  while (h && !strchr(h->host, '@'))
    h = h->next;
  return h == NULL;
}

static int parse(const char *text, mongoc_uri_t **out, msg_err *err) {
  /* This comes first, because the driver's errors can quote a part of an option's password. */
  int rc = msg_mongo_uri_check_options(text, err);
  if (rc != MSG_OK)
    return rc;
  bson_error_t error = {0};
  mongoc_uri_t *uri = mongoc_uri_new_with_error(text, &error);
  if (uri && !names_hosts(uri)) {
    mongoc_uri_destroy(uri);
    uri = NULL;
    snprintf(error.message, sizeof error.message, "an '@' too many");
  }
  if (!uri) {
    msg_shown hosts = hosts_in(text);
    bool told = strcmp(hosts.s, "?") != 0 && !betrays(error.message, text);
    return msg_err_set(err, MSG_INVALID,
                       "target 'mongodb' at '%s': %s: give mongodb://[user:password@]host[:port],"
                       ".../database[?options], with %%40 for an '@' in a name or password",
                       hosts.s, told ? error.message : "not a connection string");
  }
  const char *db = mongoc_uri_get_database(uri);
  if (!db || !db[0]) {
    mongoc_uri_destroy(uri);
    return msg_err_set(err, MSG_INVALID,
                       "target 'mongodb': the connection string names no database: give "
                       "mongodb://host/database");
  }
  /* Without a password, OpenSSL would wait for one on the host's terminal or standard input. */
  if (mongoc_uri_has_option(uri, MONGOC_URI_TLSCERTIFICATEKEYFILE) &&
      !mongoc_uri_has_option(uri, MONGOC_URI_TLSCERTIFICATEKEYFILEPASSWORD))
    mongoc_uri_set_option_as_utf8(uri, MONGOC_URI_TLSCERTIFICATEKEYFILEPASSWORD, "");
  *out = uri;
  return MSG_OK;
}

/* "host:port,host:port"; the name to look up of a mongodb+srv://. */
static char *hosts_of(const mongoc_uri_t *uri) {
  msg_str s = MSG_STR_INIT;
  const char *srv = mongoc_uri_get_srv_hostname(uri);
  if (srv)
    msg_str_append(&s, srv);
  for (const mongoc_host_list_t *h = mongoc_uri_get_hosts(uri); h && !srv; h = h->next)
    msg_str_appendf(&s, "%s%s", s.n ? "," : "", h->host_and_port);
  return msg_str_take(&s);
}

int msg_mongo_identify(const char *text, char *out, msg_err *err) {
  mongoc_uri_t *uri;
  msg_mongo_driver_start();
  int rc = parse(text, &uri, err);
  if (rc != MSG_OK)
    return rc;
  char *hosts = hosts_of(uri);
  snprintf(out, MSG_MONGO_KEY_MAX, "mongo:%016llx%016llx:%s/%s",
           (unsigned long long)msg_hash_text(MSG_HASH_INIT, text),
           (unsigned long long)msg_hash_text(MSG_HASH_INIT ^ UINT64_C(0x9e3779b97f4a7c15), text),
           hosts ? hosts : "", mongoc_uri_get_database(uri));
  mongoc_uri_destroy(uri);
  if (!hosts)
    return msg_err_nomem(err);
  msg_free(hosts);
  return MSG_OK;
}

/* Concerns and time limits are ours: a message must not be lost, a call must end. */
static bool set_defaults(mongoc_uri_t *uri) {
  mongoc_write_concern_t *wc = mongoc_write_concern_new();
  mongoc_read_prefs_t *primary = mongoc_read_prefs_new(MONGOC_READ_PRIMARY);
  mongoc_read_concern_t *unset = mongoc_read_concern_new();
  mongoc_uri_set_read_concern(uri, unset);
  mongoc_read_concern_destroy(unset);
  mongoc_write_concern_set_wmajority(wc, MSG_MONGO_WRITE_MS);
  mongoc_write_concern_set_journal(wc, true);
  mongoc_uri_set_write_concern(uri, wc);
  mongoc_uri_set_read_prefs_t(uri, primary);
  mongoc_write_concern_destroy(wc);
  mongoc_read_prefs_destroy(primary);
  return mongoc_uri_set_option_as_int32(uri, MONGOC_URI_SERVERSELECTIONTIMEOUTMS,
                                        MSG_MONGO_SELECT_MS) &&
         mongoc_uri_set_option_as_int32(uri, MONGOC_URI_CONNECTTIMEOUTMS, MSG_MONGO_SELECT_MS) &&
         mongoc_uri_set_option_as_int32(uri, MONGOC_URI_WAITQUEUETIMEOUTMS, MSG_MONGO_POOL_MS) &&
         mongoc_uri_set_option_as_bool(uri, MONGOC_URI_RETRYWRITES, true) &&
         mongoc_uri_set_option_as_bool(uri, MONGOC_URI_RETRYREADS, true);
}

/* --- opening ------------------------------------------------------------------------------- */

/* Behind the user's own; one that is too long for that stays as it is. */
static void set_appname(mongoc_uri_t *uri) {
  const char *own = mongoc_uri_get_option_as_utf8(uri, MONGOC_URI_APPNAME, NULL);
  char *name = bson_strdup_printf("%s%s%s", own ? own : "", own ? " " : "", MSG_MONGO_APPNAME);
  mongoc_uri_set_appname(uri, name);
  bson_free(name);
}

/* Pools that failed here are not kept: libmongoc drops a host of another replica set for good. */
static int meet(msg_mongo_store *s, const char *key, const mongoc_uri_t *uri, bool is_optional,
                msg_err *err) {
  int rc = msg_mongo_cluster_acquire(s, key, uri, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_server_meet(s, uri, is_optional, err);
  if (rc == MSG_OK && s->poppydb == s->cluster->poppydb)
    return MSG_OK;
  msg_mongo_cluster_retire(s->cluster);
  if (rc != MSG_OK)
    return rc;
  msg_mongo_cluster_release(s->cluster, 0);
  return msg_mongo_cluster_acquire(s, key, uri, err);
}

/* Connects a scratch store, so that no lock is held while the network is waited for. The first
 * thread that succeeds publishes its result. */
int msg_mongo_connect(msg_store *base, bool is_optional, msg_err *err) {
  msg_mongo_store *s = (msg_mongo_store *)base;
  if (s->generation != msg_fork_generation())
    return msg_err_set(err, MSG_FORKED, "connect: opened by this process's parent: open it again");
  if (s->cluster)
    return MSG_OK;
  msg_mongo_store trial = {.hosts = s->hosts, .db = s->db, .generation = s->generation};
  int rc = meet(&trial, s->pool_key, s->uri, is_optional, err);
  msg_mutex_lock(s->mtx);
  if (rc == MSG_OK && !s->cluster) {
    s->sharded = trial.sharded;
    s->poppydb = trial.poppydb;
    s->replicated = trial.replicated;
    s->cluster = atomic_exchange(&trial.cluster, NULL);
  }
  msg_mutex_unlock(s->mtx);
  msg_mongo_cluster_release(trial.cluster, 0);
  return rc;
}

static const msg_mongo_task TASKS[] = {msg_mongo_marks_try_locked, msg_mongo_compensate_locked,
                                       msg_mongo_leftovers_try_locked, NULL};

static int build(msg_mongo_store *s, const char *text, mongoc_uri_t *uri, msg_err *err) {
  s->base.ops = &msg_mongo_ops;
  s->generation = msg_fork_generation();
  s->hosts = hosts_of(uri);
  s->db = msg_strdup(mongoc_uri_get_database(uri));
  s->mtx = msg_mutex_new();
  s->tend = msg_mongo_tend_new();
  s->worker.tasks = TASKS;
  if (!s->hosts || !s->db || !s->mtx || !s->tend)
    return msg_err_nomem(err);
  if (!set_defaults(uri))
    return msg_err_set(err, MSG_INVALID,
                       "target 'mongodb': the time limits of the connection string cannot be set: "
                       "leave them out");
  set_appname(uri);
  s->uri = mongoc_uri_copy(uri);
  s->pool_key = msg_mongo_uri_pool_key(text, uri);
  return s->uri && s->pool_key ? MSG_OK : msg_err_nomem(err);
}

int msg_mongo_open(const char *text, msg_store **out, msg_err *err) {
  mongoc_uri_t *uri;
  msg_mongo_driver_start();
  int rc = parse(text, &uri, err);
  if (rc != MSG_OK)
    return rc;
  msg_mongo_store *s = msg_zalloc(sizeof *s);
  rc = s ? build(s, text, uri, err) : msg_err_nomem(err);
  mongoc_uri_destroy(uri);
  if (rc == MSG_OK)
    *out = &s->base;
  else if (s)
    s->base.ops->store_close(&s->base);
  return rc;
}

const char *msg_mongo_layout_name(const char *name) {
  const msg_mongo_layout *layout = msg_mongo_layout_of(name);
  return (layout ? layout : msg_mongo_layout_of(NULL))->name;
}

const char *msg_mongo_known_layout(const msg_store *store, const msg_settings *settings) {
  const msg_mongo_identity known =
      msg_mongo_cluster_recall((const msg_mongo_store *)store, msg_settings_queue(settings));
  const bool holds = msg_mongo_identity_holds(&known, settings->read_only && !settings->offline);
  return holds && known.layout ? known.layout->name : NULL;
}
