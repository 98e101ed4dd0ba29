#include "store/mongo/client/server.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/str.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"

#define OLDEST      "5.0" /* Morphium's oldest, too */
#define OLDEST_WIRE 13
#define NO_COMMAND  59 /* CommandNotFound */
#define DIAGNOSES   3  /* hosts asked one by one why none fits */
#define DIAGNOSE_MS 1000

/* --- replies ------------------------------------------------------------------------------- */

static bool command(mongoc_client_t *client, const char *name, bson_t *reply, bson_error_t *error) {
  bson_t cmd = BSON_INITIALIZER;
  BSON_APPEND_INT32(&cmd, name, 1);
  bool ok = mongoc_client_command_simple(client, "admin", &cmd, NULL, reply, error);
  bson_destroy(&cmd);
  return ok;
}

static const char *text_of(const bson_t *doc, const char *key) {
  bson_iter_t it;
  return bson_iter_init_find(&it, doc, key) && BSON_ITER_HOLDS_UTF8(&it) ? bson_iter_utf8(&it, NULL)
                                                                         : NULL;
}

static int64_t number_of(const bson_t *doc, const char *key) {
  bson_iter_t it;
  return bson_iter_init_find(&it, doc, key) ? bson_iter_as_int64(&it) : 0;
}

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
  bool ok = command(client, "hello", &reply, &error);
  if (ok)
    snprintf(out, size, "%s", text_of(&reply, "setName") ? text_of(&reply, "setName") : "");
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
                   set[0] ? ": correct replicaSet" : ": leave replicaSet out", before);
    err->retry = true;
    return;
  }
}

/* --- meeting ------------------------------------------------------------------------------- */

/* Morphium's own server. It takes no update by pipeline, which marks, claims and settling are, and
 * leaves out what it cannot compute. Its transactions are of the thread that serves a connection,
 * and so of others', too: it counts as a standalone. */
static bool is_poppydb(const bson_t *hello) {
  bson_iter_t it;
  return bson_iter_init_find(&it, hello, "poppyDB") && bson_iter_as_bool(&it);
}

static int too_old(const msg_mongo_store *s, msg_err *err) {
  return msg_err_set(
      err, MSG_UNSUPPORTED,
      "open: the server is older than MongoDB " OLDEST ": upgrade it (MongoDB at %s)", s->hosts);
}

static int read_hello(msg_mongo_store *s, const bson_t *hello, msg_err *err) {
  const char *kind = text_of(hello, "msg");
  s->plain = is_poppydb(hello);
  s->journal = !s->plain;
  s->sharded = kind && strcmp(kind, "isdbgrid") == 0;
  s->replicated = s->sharded || (text_of(hello, "setName") != NULL && !s->plain);
  return number_of(hello, "maxWireVersion") >= OLDEST_WIRE ? MSG_OK : too_old(s, err);
}

static int meet(msg_mongo_store *s, msg_mongo_use *u, msg_err *err) {
  bson_t reply;
  bson_error_t error = {0};
  bool ok = command(u->client, "hello", &reply, &error);
  /* The server may have closed a connection that waited in the shared pool. */
  if (!ok && error.domain == MONGOC_ERROR_STREAM && msg_mongo_timeout_left_ms(&u->timeout) > 0) {
    bson_destroy(&reply);
    ok = command(u->client, "hello", &reply, &error);
  }
  int rc = ok                         ? read_hello(s, &reply, err)
           : error.code == NO_COMMAND ? too_old(s, err)
                                      : msg_mongo_fail(s, "open", &error, NULL, err);
  bson_destroy(&reply);
  return rc;
}

int msg_mongo_server_meet(msg_mongo_store *s, const mongoc_uri_t *uri, msg_err *err) {
  msg_mongo_use u;
  int rc = msg_mongo_take(s, "open", &u, err);
  if (rc == MSG_OK)
    rc = meet(s, &u, err);
  msg_mongo_give(&u);
  if (rc == MSG_UNAVAILABLE)
    diagnose(uri, err);
  return rc;
}
