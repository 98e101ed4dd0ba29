/* describe.c - what msg_doctor says of a MongoDB store. */
#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/count.h"
#include "store/mongo/admin/sets.h"
#include "store/mongo/admin/shard_keys.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/server.h"
#include "store/mongo/client/transaction_leftovers.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/done_twice.h"
#include "store/mongo/membership/lane.h"
#include "store/mongo/membership/layout_detect.h"
#include "store/mongo/membership/layout_foreign.h"
#include "store/mongo/membership/tend.h"

#define CLOCK_WARN_MS 1000
#define LANES_LISTED  10

/* One listing under way. */
struct telling {
  msg_mongo_session *s;
  msg_mongo_use *u;
  msg_describe_fn fn;
  void *arg;
};

static int report(const struct telling *t, const char *item, const char *value,
                  const char *advice) {
  return t->fn(t->arg, item, value, advice);
}

/* What cannot be had is told as that. */
static int tell_failure(const struct telling *t, const char *item, const bson_error_t *error,
                        const bson_t *reply) {
  msg_err err = MSG_ERR_INIT;
  msg_mongo_fail(t->s->store, item, error, reply, &err);
  return report(t, item, "unknown", err.text);
}

static bool command(const struct telling *t, const char *name, bson_t *reply, bson_error_t *e) {
  msg_auto_bson *cmd = MSG_BSON({Name(name): 1});
  return mongoc_client_command_simple(t->u->client, "admin", cmd, NULL, reply, e);
}

/* --- the driver ---------------------------------------------------------------------------- */

static int tell_driver(const struct telling *t) {
  char text[80];
  snprintf(text, sizeof text, "%s (msg was built for %s)", mongoc_get_version(), MONGOC_VERSION_S);
  int rc = report(t, "libmongoc", text, NULL);
  if (rc != MSG_OK)
    return rc;
  const mongoc_uri_t *uri = mongoc_client_get_uri(t->u->client);
  bool tls = mongoc_uri_get_tls(uri), local = true;
  for (const mongoc_host_list_t *h = mongoc_uri_get_hosts(uri); h; h = h->next)
    local = local && (h->host[0] == '/' || strcmp(h->host, "localhost") == 0 ||
                      strncmp(h->host, "127.", 4) == 0 || strcmp(h->host, "::1") == 0);
  return report(t, "TLS", tls ? "on" : "off",
                tls || local ? NULL : "messages and names pass in the clear: add tls=true");
}

/* --- the servers --------------------------------------------------------------------------- */

static int tell_server(const struct telling *t) {
  const msg_mongo_store *s = t->s->store;
  char text[40];
  bson_t reply;
  const char *version =
      command(t, "buildInfo", &reply, NULL) ? msg_mongo_get_text(&reply, "version") : NULL;
  snprintf(text, sizeof text, "%s%s", s->poppydb ? "PoppyDB " : "", version ? version : "unknown");
  bson_destroy(&reply);
  return report(t, "server", text,
                s->poppydb
                    ? "it has messages in memory: what came after its last dump is lost with it"
                    : NULL);
}

static void append_hosts(msg_str *s, const bson_t *hello) {
  bson_iter_t host;
  const char *primary = msg_mongo_get_text(hello, "primary");
  if (!msg_mongo_get_array(hello, "hosts", &host))
    return;
  while (bson_iter_next(&host)) {
    const char *name = BSON_ITER_HOLDS_UTF8(&host) ? bson_iter_utf8(&host, NULL) : "";
    msg_str_appendf(s, "%s %s%s", s->n ? "," : "", name,
                    primary && strcmp(primary, name) == 0 ? " (primary)" : "");
  }
}

static int count_members(const bson_t *hello, const char *list) {
  bson_iter_t it, member;
  int n = 0;
  if (bson_iter_init_find(&it, hello, list) && bson_iter_recurse(&it, &member))
    while (bson_iter_next(&member))
      n++;
  return n;
}

/* Arbiters count towards the size of a majority, but cannot confirm a write. */
static int tell_arbiters(const struct telling *t, const bson_t *hello) {
  char text[80];
  int arbiters = count_members(hello, "arbiters");
  int with_data = count_members(hello, "hosts") + count_members(hello, "passives");
  if (arbiters == 0)
    return MSG_OK;
  snprintf(text, sizeof text, "%d, beside %d members with data", arbiters, with_data);
  return report(t, "arbiters", text,
                with_data > (with_data + arbiters) / 2 + 1
                    ? NULL
                    : "majority writes stop when one member with data is lost, and with them all "
                      "sends and claims: replace the arbiter by a member with data");
}

/* With any other connection string, libmongoc discovers the members of the replica set. */
static bool is_direct(const mongoc_uri_t *uri) {
  const mongoc_host_list_t *hosts = mongoc_uri_get_hosts(uri);
  return mongoc_uri_get_option_as_bool(uri, MONGOC_URI_DIRECTCONNECTION,
                                       hosts && !hosts->next && !mongoc_uri_get_replica_set(uri));
}

static int tell_topology(const struct telling *t) {
  bson_t reply;
  bson_error_t error = {0};
  msg_str s = MSG_STR_INIT;
  const char *advice = NULL;
  bool ok = command(t, "hello", &reply, &error);
  const char *set = ok ? msg_mongo_get_text(&reply, "setName") : NULL;
  if (set) {
    append_hosts(&s, &reply);
    char *hosts = msg_str_take(&s);
    msg_str_appendf(&s, "replica set '%s':%s", set, hosts ? hosts : "");
    msg_free(hosts);
    if (is_direct(mongoc_client_get_uri(t->u->client)))
      advice = "the connection string names one member alone, so a failover is not followed: add "
               "replicaSet, and leave out directConnection";
  } else if (t->s->store->sharded) {
    msg_str_append(&s, "sharded cluster");
  } else {
    msg_str_append(&s, "standalone");
    advice = t->s->store->poppydb
                 ? "no transactions are used: of several messages sent at once, some may stay if "
                   "others fail"
                 : "only read_only nodes can use this server: " MSG_MONGO_REPLICA_SET_STEPS;
  }
  int rc = ok ? report(t, "topology", s.s ? s.s : "", advice)
              : tell_failure(t, "topology", &error, &reply);
  if (rc == MSG_OK && ok)
    rc = tell_arbiters(t, &reply);
  msg_str_clear(&s);
  bson_destroy(&reply);
  return rc;
}

static int tell_clock(const struct telling *t) {
  msg_mongo_clock_sample sample;
  char text[80];
  if (!msg_mongo_clock_measure(t->u->client, &sample))
    return report(t, "clock difference", "unknown", NULL);
  int64_t offset_ms = sample.offset_ms, within_ms = sample.within_ms;
  snprintf(text, sizeof text, "server %+lld ms, within %lld ms", (long long)offset_ms,
           (long long)within_ms);
  bool skewed = offset_ms - within_ms > CLOCK_WARN_MS || offset_ms + within_ms < -CLOCK_WARN_MS;
  return report(t, "clock difference", text,
                skewed ? "Java nodes judge lives by their own clocks: keep all machines on NTP"
                       : NULL);
}

/* Java's locks and marks are written with the server's default. */
static int tell_concern(const struct telling *t) {
  if (!t->s->store->replicated)
    return MSG_OK;
  bson_t reply;
  bson_error_t error = {0};
  bson_iter_t it, at;
  char text[40] = "w: 1"; /* The reply names no concern if the implicit default is w: 1. */
  bool majority = false;
  bool ok = command(t, "getDefaultRWConcern", &reply, &error);
  if (ok && bson_iter_init(&it, &reply) &&
      bson_iter_find_descendant(&it, "defaultWriteConcern.w", &at)) {
    const char *w = BSON_ITER_HOLDS_UTF8(&at) ? bson_iter_utf8(&at, NULL) : NULL;
    majority = w && strcmp(w, "majority") == 0;
    if (w)
      snprintf(text, sizeof text, "w: %.30s", w);
    else
      snprintf(text, sizeof text, "w: %lld", (long long)bson_iter_as_int64(&at));
  }
  int rc = MSG_OK;
  if (!ok && msg_mongo_classify(&error, &reply, MSG_MONGO_READ).rc == MSG_AUTH)
    rc = report(t, "default write concern", "unknown without the role clusterMonitor", NULL);
  else if (!ok && error.code == MSG_MONGO_ATLAS_ERROR)
    rc = report(t, "default write concern", "unknown on this tier of Atlas", NULL);
  else if (!ok)
    rc = tell_failure(t, "default write concern", &error, &reply);
  bson_destroy(&reply);
  if (!ok)
    return rc;
  return report(t, "default write concern", text,
                majority
                    ? NULL
                    : "Java nodes' locks can be lost in a failover: run setDefaultRWConcern with "
                      "w: 'majority'");
}

static bool merges_topics(const bson_t *collection) {
  const int64_t strength = msg_mongo_get_int(collection, "options.collation.strength", 3);
  const char *alternate = msg_mongo_get_text(collection, "options.collation.alternate");
  return strength < 3 || msg_mongo_get_int(collection, "options.collation.numericOrdering", 0) ||
         (strength == 3 && alternate && strcmp(alternate, "shifted") == 0);
}

static bool holds_messages(const msg_mongo_places *places, const char *name) {
  for (size_t i = 0; name && i < places->n; i++)
    if (strcmp(places->at[i]->at.messages, name) == 0)
      return true;
  return false;
}

/* A user who may not list the collections gets neither this row nor the next. */
static int tell_empty_database(const struct telling *t) {
  msg_texts names = {0};
  const bool is_empty =
      msg_mongo_collection_names(t->u, "doctor", &names, NULL) == MSG_OK && !names.n;
  msg_texts_clear(&names);
  return is_empty ? report(t, "empty database", t->s->store->db,
                           "it has no collection, so no node has used it: check the name of the "
                           "database in the connection string")
                  : MSG_OK;
}

static int tell_collations(const struct telling *t) {
  msg_mongo_places places = {0};
  mongoc_database_t *database = mongoc_client_get_database(t->u->client, t->s->store->db);
  msg_auto_bson *opts = MSG_BSON({"filter": {"options.collation": {"$exists": true}}});
  mongoc_cursor_t *cursor = mongoc_database_find_collections_with_opts(database, opts);
  int rc = MSG_OK;
  for (const bson_t *doc; rc == MSG_OK && mongoc_cursor_next(cursor, &doc);) {
    const char *name = msg_mongo_get_text(doc, "name");
    if (merges_topics(doc) &&
        (places.n > 0 || msg_mongo_places_all(t->s, t->u, &places, NULL) == MSG_OK) &&
        holds_messages(&places, name))
      rc = report(t, "collation", name,
                  "the collation of this collection treats different topics as one, such as mail "
                  "and Mail, so claims and purges affect both: move the queue to a collection "
                  "without a default collation");
  }
  mongoc_cursor_destroy(cursor);
  mongoc_database_destroy(database);
  msg_mongo_places_clear(&places);
  return rc;
}

static int tell_warning(const struct telling *t, enum msg_mongo_warning_kind kind, const char *item,
                        const char *advice) {
  char text[MSG_MONGO_WARNING_MAX];
  msg_mongo_warning_text(t->s->store, kind, text, sizeof text);
  return text[0] ? report(t, item, text, advice) : MSG_OK;
}

static int tell_quarantine(const struct telling *t) {
  return tell_warning(t, MSG_MONGO_WARN_DOCUMENT, "last undeliverable document",
                      "repair or delete the document, and correct the program that wrote it");
}

static int tell_history(const struct telling *t) {
  return tell_warning(
      t, MSG_MONGO_WARN_HISTORY, "history",
      "let the user find, insert, update, remove, listIndexes and createIndex in the "
      "queue's collection sq.runs, and remove any validator from it");
}

static int tell_refusal(const struct telling *t, enum msg_mongo_warning_kind kind,
                        const char *item) {
  return tell_warning(
      t, kind, item,
      "give the user the role readWrite, and remove any validator that refuses the change");
}

static int tell_sets(const struct telling *t) {
  return tell_refusal(t, MSG_MONGO_WARN_SETS, "last failed release of waiting jobs");
}

static int tell_events(const struct telling *t) {
  return tell_refusal(t, MSG_MONGO_WARN_EVENTS, "last refused job of a subscription");
}

static int tell_groups(const struct telling *t) {
  return tell_refusal(t, MSG_MONGO_WARN_GROUPS, "last failed repair of groups");
}

static int tell_orphans(const struct telling *t) {
  if (!t->s->store->replicated || msg_mongo_orphans_support(t->u) != MSG_MONGO_ORPHANS_STAY)
    return MSG_OK;
  return report(t, "orphaned transactions",
                "the server refuses killSessions or $currentOp, so a process that dies in a "
                "delivery of its outbox or another atomic write can hold up other writes until "
                "transactionLifetimeLimitSeconds ends its transaction",
                NULL);
}

/* A named node may return to its lane, so only automatic ids cause a warning. The advice lists
 * them, because on multi msg_lanes also shows the lanes of other queues as orphans. */
static int tell_lanes(const struct telling *t) {
  msg_mongo_places lanes = {0};
  msg_str advice = MSG_STR_INIT;
  bool known = t->s->queue->layout->lanes && msg_mongo_orphaned_lanes(t->s, t->u, &lanes) == MSG_OK;
  size_t n = known ? lanes.n : 0, listed = 0;
  msg_str_append(&advice, "if their nodes have ended, drop the empty ones with DELETE FROM "
                          "msg_lanes WHERE orphan AND NOT depth AND lane IN (");
  for (size_t i = 0; i < n && listed < LANES_LISTED; i++) {
    const char *lane = lanes.at[i]->at.messages;
    if (msg_mongo_lane_is_automatic(lane) && !strchr(lane, '\''))
      msg_str_appendf(&advice, "%s'%s'", listed++ ? ", " : "", lane);
  }
  msg_str_append(&advice, ")");
  char text[24];
  snprintf(text, sizeof text, "%zu", n);
  int rc =
      n ? report(t, "orphaned lanes", text, listed && !advice.nomem ? advice.s : NULL) : MSG_OK;
  msg_str_clear(&advice);
  msg_mongo_places_clear(&lanes);
  return rc;
}

int msg_mongo_describe(msg_session *base, msg_describe_fn fn, void *arg, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  int rc = fn(arg, "store", "mongodb", NULL);
  if (rc == MSG_OK)
    rc = fn(arg, "hosts", s->store->hosts, NULL);
  if (rc == MSG_OK)
    rc = fn(arg, "database", s->store->db, NULL);
  if (rc == MSG_OK)
    rc = msg_mongo_take_for_call(s, "doctor", &u, err);
  if (rc != MSG_OK)
    return rc;
  const struct telling t = {s, &u, fn, arg};
  static int (*const TELLERS[])(const struct telling *) = {
      tell_driver,     tell_server,  tell_topology,       tell_clock,     tell_concern,
      tell_quarantine, tell_history, tell_sets,           tell_events,    tell_groups,
      tell_orphans,    tell_lanes,   tell_empty_database, tell_collations};
  for (size_t i = 0; rc == MSG_OK && i < sizeof TELLERS / sizeof TELLERS[0]; i++)
    rc = TELLERS[i](&t);
  if (rc == MSG_OK)
    rc = msg_mongo_foreign_describe(s, &u, fn, arg, err);
  if (rc == MSG_OK)
    rc = msg_mongo_other_layouts_describe(s, &u, fn, arg, err);
  if (rc == MSG_OK && s->store->sharded)
    rc = msg_mongo_shard_keys_describe(s, &u, fn, arg, err);
  if (rc == MSG_OK)
    rc = msg_mongo_indexes_describe(s, &u, fn, arg, err);
  if (rc == MSG_OK)
    rc = msg_mongo_holds_describe(s, &u, fn, arg, err);
  if (rc == MSG_OK)
    rc = msg_mongo_done_twice_describe(s, &u, fn, arg, err);
  msg_mongo_give(&u);
  return rc;
}
