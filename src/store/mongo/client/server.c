#include "store/mongo/client/server.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/str.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"

#define OLDEST      "5.0" /* Morphium's oldest, too */
#define OLDEST_WIRE 13
#define NO_COMMAND  59 /* CommandNotFound */
#define DIAGNOSES   3  /* hosts asked one by one why none fits */
#define DIAGNOSE_MS 1000

/* --- replies ------------------------------------------------------------------------------- */

/* --- why none fits ------------------------------------------------------------------------- */

/* Asks one host for its replica set, whatever set was wanted. False: no answer. */
static bool ask_set(const mongoc_uri_t *like, const mongoc_host_list_t *host, char *out,
                    size_t size) {
  char text[320];
  bson_t reply;
  bson_error_t error = {0};
  snprintf(text, sizeof text, "mongodb://%s/?directConnection=true", host->host_and_port);
  mongoc_uri_t *uri = mongoc_uri_new(text);
  if (!uri)
    return false;
  mongoc_uri_set_option_as_int32(uri, MONGOC_URI_SERVERSELECTIONTIMEOUTMS, DIAGNOSE_MS);
  mongoc_uri_set_option_as_int32(uri, MONGOC_URI_CONNECTTIMEOUTMS, DIAGNOSE_MS);
  mongoc_uri_set_option_as_int32(uri, MONGOC_URI_SOCKETTIMEOUTMS, DIAGNOSE_MS);
  if (mongoc_uri_get_tls(like))
    mongoc_uri_set_option_as_bool(uri, MONGOC_URI_TLS, true);
  mongoc_client_t *client = mongoc_client_new_from_uri(uri);
  mongoc_uri_destroy(uri);
  if (!client)
    return false;
  bool ok = msg_mongo_hello(client, &reply, &error);
  if (ok)
    snprintf(out, size, "%s",
             msg_mongo_get_text(&reply, "setName") ? msg_mongo_get_text(&reply, "setName") : "");
  bson_destroy(&reply);
  mongoc_client_destroy(client);
  return ok;
}

/* Adds to the text that the hosts are of another replica set, if that is why. */
static void diagnose(const mongoc_uri_t *uri, msg_err *err) {
  const char *wanted = mongoc_uri_get_replica_set(uri);
  const mongoc_host_list_t *host = mongoc_uri_get_hosts(uri);
  char set[128], before[sizeof err->text];
  if (!err || !wanted || mongoc_uri_get_srv_hostname(uri))
    return;
  for (int i = 0; host && i < DIAGNOSES; i++, host = host->next) {
    if (!ask_set(uri, host, set, sizeof set) || strcmp(set, wanted) == 0)
      continue;
    memcpy(before, err->text, sizeof before);
    msg_err_native(err, err->rc, err->domain, err->native, "open: %s is %s%s%s, not of '%s'%s: %s",
                   host->host_and_port, set[0] ? "of replica set '" : "no member of a replica set",
                   msg_show(set).s, set[0] ? "'" : "", msg_show(wanted).s,
                   set[0] ? ": correct replicaSet"
                          : ": start it with --replSet, or leave replicaSet out",
                   before);
    err->retry = true;
    return;
  }
}

/* --- meeting ------------------------------------------------------------------------------- */

/* Old versions have only the second name. */
static bool is_poppydb(const bson_t *hello) {
  bson_iter_t it;
  return (bson_iter_init_find(&it, hello, "poppyDB") ||
          bson_iter_init_find(&it, hello, "morphiumServer")) &&
         bson_iter_as_bool(&it);
}

/* An older PoppyDB silently leaves out the parts of a query that it cannot compute. Its wire
 * version is that of a MongoDB, and does not tell. */
static int check_poppydb(const msg_mongo_use *u, msg_err *err) {
  constexpr long OLDEST_MAJOR = 7;
  msg_auto_bson *command = MSG_BSON({"buildInfo": 1});
  bson_t reply;
  bson_error_t error;
  int rc = MSG_OK;
  if (!mongoc_client_command_simple(u->client, "admin", command, nullptr, &reply, &error))
    rc = msg_mongo_fail(u->store, "open", &error, &reply, err);
  const char *version = msg_mongo_get_text(&reply, "version");
  if (rc == MSG_OK && (!version || strtol(version, nullptr, 10) < OLDEST_MAJOR))
    rc = msg_err_set(err, MSG_UNSUPPORTED,
                     "open: the server at %s is PoppyDB %s: upgrade it to PoppyDB %ld.0.0 or later",
                     u->store->hosts, msg_show(version ? version : "of an unknown version").s,
                     OLDEST_MAJOR);
  bson_destroy(&reply);
  return rc;
}

static int too_old(const msg_mongo_store *s, msg_err *err) {
  return msg_err_set(
      err, MSG_UNSUPPORTED,
      "open: the server is older than MongoDB " OLDEST ": upgrade it (MongoDB at %s)", s->hosts);
}

static enum msg_mongo_server_kind kind_of(const bson_t *hello) {
  const char *role = msg_mongo_get_text(hello, "msg");
  if (is_poppydb(hello))
    return MSG_MONGO_POPPYDB;
  if (role && strcmp(role, "isdbgrid") == 0)
    return MSG_MONGO_SHARDED;
  /* A member that is starting, or is not initiated yet, does not know the name of its set. */
  const bool is_member =
      msg_mongo_get_text(hello, "setName") || msg_mongo_get_int(hello, "isreplicaset", 0);
  return is_member ? MSG_MONGO_REPLICA_SET : MSG_MONGO_STANDALONE;
}

/* One reply tells both the server's kind and its time. */
static int ask_kind(msg_mongo_store *s, bool is_optional, enum msg_mongo_server_kind *kind,
                    msg_err *err) {
  msg_mongo_use u;
  int rc = msg_mongo_take_first(s, is_optional, &u, err);
  if (rc != MSG_OK)
    return rc;
  bson_t reply;
  bson_error_t error = {0};
  bool ok = msg_mongo_hello(u.client, &reply, &error);
  /* The server may have closed a connection that waited in the shared pool. */
  if (!ok && error.domain == MONGOC_ERROR_STREAM && msg_mongo_timeout_left_ms(&u.timeout) > 0) {
    bson_destroy(&reply);
    ok = msg_mongo_hello(u.client, &reply, &error);
  }
  if (ok && msg_mongo_get_int(&reply, "maxWireVersion", 0) >= OLDEST_WIRE) {
    msg_mongo_clock_update(s, u.client, &reply);
    *kind = kind_of(&reply);
    if (*kind != MSG_MONGO_POPPYDB || (rc = check_poppydb(&u, err)) == MSG_OK)
      s->cluster->kind = *kind;
  } else if (ok || error.code == NO_COMMAND) {
    rc = too_old(s, err);
  } else {
    rc = msg_mongo_fail(s, "open", &error, &reply, err);
  }
  bson_destroy(&reply);
  msg_mongo_give(&u);
  return rc;
}

int msg_mongo_server_meet(msg_mongo_store *s, const mongoc_uri_t *uri, bool is_optional,
                          msg_err *err) {
  enum msg_mongo_server_kind kind = s->cluster->kind;
  const bool is_known = kind != MSG_MONGO_UNKNOWN && !msg_mongo_clock_is_stale(s);
  int rc = is_known ? MSG_OK : ask_kind(s, is_optional, &kind, err);
  if (rc == MSG_UNAVAILABLE && !is_optional)
    diagnose(uri, err);
  if (rc != MSG_OK)
    return rc;
  s->poppydb = kind == MSG_MONGO_POPPYDB;
  s->sharded = kind == MSG_MONGO_SHARDED;
  s->replicated = s->sharded || kind == MSG_MONGO_REPLICA_SET;
  return MSG_OK;
}

int msg_mongo_server_check(const msg_mongo_session *s, msg_err *err) {
  const msg_mongo_store *store = s->store;
  if (s->read_only || store->replicated || store->poppydb)
    return MSG_OK;
  return msg_err_set(
      err, MSG_UNSUPPORTED,
      "the server is a standalone mongod, which has no transactions: " MSG_MONGO_REPLICA_SET_STEPS
      ", and then restart this program (MongoDB at %s)",
      store->hosts);
}
