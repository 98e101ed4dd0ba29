/* connection.h - what one host connection has open: its nodes, their sessions, the tables that own
 * what is kept on it.
 *
 * One msg_connection per sqlite3*, shared by every registration of ours there; the last xDestroy,
 * at sqlite3_close, frees it. It is used only by the thread that is inside the connection, which
 * SQLite serialises. */
#ifndef MSG_EXT_CONNECTION_H
#define MSG_EXT_CONNECTION_H

#include "engine/cache/cache.h"
#include "engine/node/node.h"
#include "ext/host/errors.h"
#include "ext/host/sqlite.h"
#include "model/options.h"

typedef struct msg_connection msg_connection;

/* One node opened by this connection. */
typedef struct msg_opened {
  struct msg_opened *next;
  const struct msg_adapter *adapter;
  msg_node *node;
  int64_t serial;                    /* No other msg_opened of this process has this number. */
  msg_session *session;              /* on the lent host */
  msg_session *aside;                /* a connection of our own, made when first needed; NULL */
  struct msg_beside *beside;         /* session with a way to aside; owned, NULL until needed */
  struct msg_channel *channel;       /* owned; NULL if the store joins the host's transaction */
  struct msg_monitor *monitor;       /* owned; NULL unless msg_monitor started one */
  struct msg_traffic *traffic;       /* owned; NULL before the first msg_watch */
  msg_cache *cache;                  /* owned; NULL until a cache table is registered */
  struct msg_producer *producer;     /* owned; NULL before the first concurrent send */
  struct msg_renewal *renewal;       /* owned; NULL before the first claim with renew */
  struct msg_intake *intake;         /* owned; NULL without the setting intake */
  bool concurrent;                   /* the settings ask for concurrent dispatch */
  bool aside_refused;                /* it cannot be had (no file, encrypted): not tried again */
  bool attached;                     /* msg_node_attach was called */
  bool announced;                    /* as participant, as far as this connection knows */
  bool used;                         /* A call has been made. See msg_connection_is_new_sender. */
  bool sent_unannounced;             /* Its only write was a first send. */
  bool rights_known;                 /* the authorizer could be asked */
  bool all_rights;                   /* it forbids us nothing, as far as that could be asked */
  bool query_only;                   /* PRAGMA query_only is on */
  bool read_only;                    /* by the setting of that name */
  bool was_queried;                  /* See msg_statement_continues. */
  char *schema;                      /* local: schema of the messages; NULL else. Owned */
  struct msg_host *host;             /* the adapter's; NULL where nothing is lent */
  msg_running_job *running;          /* while the handler of msg_work or msg_serve runs */
  struct msg_unfinished *unfinished; /* owned; see transaction/unfinished.h */
  unsigned readers; /* cursors of tables that read through session: until they are closed the
                          * node stays; msg_connection_close_node is MSG_MISUSE */
  struct {          /* These belong to worker/yield.c. The times are monotonic. */
    int64_t resumed_at_ms, looked_at_ms, shared_until_ms, early_ms;
    int64_t data_version;                  /* It is 0 until it has been read. */
    int64_t records_until_ms, last_commit; /* See worker/commits.h. */
    bool met_workers;
  } yield;
  /* These size the claims with `slots`. A worker may claim by turns for a few patterns. */
  struct msg_sized_pattern {
    uint64_t hash;
    msg_claim_history history;
  } sized[4];
} msg_opened;

/* How a store is reached from a target text; msg_ext.c has the table. */
typedef struct msg_adapter {
  const char *scheme; /* "local", ...: the target up to its first ':' */
  /** Find or open the store, and fill node, session, schema and host of the zeroed `o`.
   *  On failure msg_adapter.close is called on what was filled. */
  int (*open)(msg_connection *c, const char *target, const msg_settings *settings, msg_opened *o,
              msg_err *err);
  /** Is the store still what was opened? Called before every verb. NULL: nothing to look at. */
  int (*check)(msg_opened *o, msg_err *err);
  /** Ask the host's authorizer, if its answers may have changed: set o->rights_known, all_rights,
   *  query_only (SQLite compiles everything anew after each change of either).
   *  Errors: MSG_AUTH what it answers would go unnoticed. Called before every verb. NULL: none. */
  int (*rights)(msg_opened *o, msg_err *err);
  /** May a connection of our own act for the host's? Not where the host's own may not write, or its
   *  authorizer would refuse. NULL: always. */
  bool (*allows_aside)(msg_opened *o);
  /** Say why no connection of our own may open the node's file now. NULL: the store has no file. */
  const char *(*refusal)(const msg_opened *o, bool closing);
  /** Has the store lost the node's participant row? NULL: the store restores it by itself. */
  bool (*participant_missing)(msg_session *session, const char *node);
  /** Make o->aside act for the host. Called once it is open. NULL: nothing to do. */
  void (*bind_aside)(msg_opened *o);
  /** Free host and schema; session and node are gone by then. Accepts half-filled. */
  void (*close)(msg_opened *o);
  /** Prepare a session of our own for the background writer. NULL: nothing to do. */
  int (*bind_writer)(msg_session *own, struct msg_host *host, msg_err *err);
  /** msg_close() calls this with the node's session while the host is still open. May be NULL. */
  void (*before_close)(msg_session *session);
  /** This is called with the node's session before the host commits a transaction that has a marker
   *  (undo.h). An error fails the commit. May be NULL. */
  int (*before_commit)(msg_session *session, msg_err *err);
  /** msg_table_commit calls this with the node's session after the host's commit. May be NULL. */
  void (*after_commit)(msg_session *session);
  /** This replaces `rights` for a connection's first send. NULL: that send is like any other. */
  int (*defer_rights)(msg_session *session, msg_err *err);
  /** This is called before `open` if the user has named no target. May be NULL. */
  int (*check_default)(msg_connection *c, msg_err *err);
} msg_adapter;

/* ---- life ---- */
/** Owns: *out has one reference, the caller's. */
int msg_connection_new(sqlite3 *db, msg_connection **out, msg_err *err);
/** The connection made for `db` in this process, without a reference; NULL: none. */
msg_connection *msg_connection_find(sqlite3 *db);
void msg_connection_ref(msg_connection *c);
/** A destructor of SQLite's registrations too, hence void *. NULL allowed. */
void msg_connection_unref(void *connection);
sqlite3 *msg_connection_db(msg_connection *c);
/** Names the host's database with this index, or returns NULL past the last one. */
const char *msg_connection_schema(const msg_connection *c, int index);

/* SQLite passes this to a function or module. It holds a reference to the connection. */
typedef struct msg_registration {
  msg_connection *c;
  const void *def; /* This is the static definition of the function or table. */
} msg_registration;
msg_registration *msg_registration_new(msg_connection *c, const void *def);
void msg_registration_free(void *registration);

/* This is a row of the table msg_help. A table whose usage is NULL gets a plain SELECT there. */
typedef struct msg_help {
  const char *kind, *name, *usage, *summary;
  bool internal;  /* Only a package's worker or the extension itself needs the name. */
  bool innocuous; /* The views and triggers of an untrusted schema may use it. */
} msg_help;
/** Adds static texts to msg_help, unless the summary is NULL. Returns an SQLite code. */
int msg_connection_add_help(msg_connection *c, msg_help help);

/** Returns a static text that says why the node can have no session of its own now, or NULL. */
const char *msg_opened_refusal(const msg_opened *o);

struct msg_outbox_ops;
/** For the adapter of a remote store, once node and session are open: fills o->channel. */
int msg_connection_open_channel(msg_connection *c, msg_opened *o, const struct msg_outbox_ops *ops,
                                const char *cluster, bool read_only, msg_err *err);

/** A virtual table of ours was connected / disconnected. */
void msg_connection_table_up(msg_connection *c);
void msg_connection_table_down(msg_connection *c);
/** Release everything kept on the host: statements finalized, asides closed, the watch left, the
 *  participant withdrawn. Called where SQLite closes; it all comes back at the next verb. */
void msg_connection_release(msg_connection *c);
/** The statements alone; they come back one by one. */
void msg_connection_drop_kept(msg_connection *c);

#endif
