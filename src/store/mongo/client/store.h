/* store.h - the store and its sessions, and their time limits. Private to
 * store/mongo.
 *
 * One database holds every queue of a place. A session keeps no client: each call takes one from
 * the store's pool for operations and gives it back; a cursor thread takes one from the pool for
 * cursors and keeps it. Nothing here is kept over a fork. */
#ifndef MSG_MONGO_CLIENT_STORE_H
#define MSG_MONGO_CLIENT_STORE_H

#include <stdatomic.h>

#include "base/thread.h"
#include "store/mongo/format/driver.h"
#include "store/mongo/format/layout.h"
#include "store/store.h"

/* Time limits, ms. */
#define MSG_MONGO_SELECT_MS  5000  /* until a fitting server is found */
#define MSG_MONGO_SOCKET_MS  10000 /* one answer of a server */
#define MSG_MONGO_WRITE_MS   5000  /* a majority write for which nobody waits */
#define MSG_MONGO_POOL_MS    5000  /* a free client */
#define MSG_MONGO_AWAIT_MS   1000  /* one round of a change stream */
#define MSG_MONGO_OPERATIONS 64    /* clients for operations */
#define MSG_MONGO_CURSORS    64    /* clients for cursor threads */

#define MSG_MONGO_LARGE_BYTES 500000 /* On a slow link, an upload of this size takes seconds. */

/* One queue in this process, in one layout. Lives as long as the store. */
typedef struct msg_mongo_queue {
  struct msg_mongo_queue *next;
  /* immutable */
  char *name;
  const msg_mongo_layout *layout;
  msg_mongo_names names;
  char records[MSG_MONGO_NAME_MAX];   /* The name of the collection of records. */
  char runs[MSG_MONGO_NAME_MAX];      /* The name of the collection of runs. */
  char steps[MSG_MONGO_NAME_MAX];     /* The name of the collection of steps. */
  struct msg_mongo_event_log *events; /* events.h */
  struct msg_mongo_place *main;       /* NULL: there are as many as topics */
  /* shared: atomic. Monotonic: when to ask who is there; 0 nobody here wants to know. registry.h */
  _Atomic int64_t registry_due_ms;
  atomic_bool registry_asked;         /* whoever lives could answer since */
  _Atomic int64_t run_indexes_due_ms; /* Monotonic: when to check the indexes of runs again. */
  atomic_bool uses_sets;              /* This process has seen a sign of members or waiting jobs. */
  atomic_uint announcements;          /* This process has announced so many nodes. */
  atomic_uint closed_nodes;           /* A heartbeat has dealt with so many closed nodes. */
  atomic_uint sets_checked_at;        /* `announcements` had this value at the last detection. */
  atomic_bool writes_signals;         /* The user has proved the right to store signals. */
  atomic_bool changes_records;        /* A commit has proved that the user may write records. */
  atomic_bool updates, removes;       /* A probe has proved that the user may make such an edit. */
  atomic_bool changes_topics;         /* A probe has proved that the topic is no shard key. */
  atomic_bool reads_receipts;         /* A probe has proved that the user may read the receipts. */
  atomic_bool leases_migrated;        /* The queue is known to have no batch leases. */
  atomic_bool has_other_layout;       /* A node has joined although another layout is stored. */
  atomic_bool uses_steps;             /* This process has written or read a step. */
  _Atomic int64_t large_jobs_until_ms; /* Until this monotonic time, runs are taken to be large. */
  _Atomic int64_t group_check_due_ms;  /* Monotonic: when a grouped event's check asks again. */
  _Atomic int64_t copy_due_ms;         /* Events are copied next at this monotonic time. */
  _Atomic uint64_t first_skipped;      /* The last pass first skipped the id with this hash. */
  atomic_uint fallback_passes;         /* So many passes have begun behind the oldest events. */
  /* shared: guarded by the store's mtx */
  struct msg_mongo_subscriptions { /* These belong to producer/subscriptions.c. */
    struct msg_subscriptions *set;
    int64_t due_ms; /* The set is read again at this monotonic time. */
    unsigned generation;
    uint64_t digest;    /* The server has computed this from the records of `set`, ... */
    bool has_no_digest; /* ... unless it has refused to. */
  } subscriptions;
  struct msg_mongo_java_claims { /* lifecycle/java_claims.c keeps these sorted by id. */
    struct msg_mongo_java_claim *at;
    size_t n, cap;
  } java_claims;
  struct msg_mongo_compensation *compensations; /* compensation.h */
  struct {                                      /* lifecycle/timers.c */
    bool set;
    int64_t at_ms; /* the earliest deadline, by the server's clock */
    bool asked;    /* the watcher should query the server for it */
  } timer;
  struct {          /* lifecycle/sets.c */
    int64_t due_ms; /* This is the monotonic time of the next turn. */
    char last[MSG_KEY_MAX + 1];
  } set_sweep;
} msg_mongo_queue;

struct msg_mongo_store;

/* One task of the background worker, called with the store's mtx held. A task that has work may
 * release the mutex meanwhile and returns true. An idle task keeps the mutex, lowers *next_ms
 * (monotonic) to the time of its next work, and returns false. */
typedef bool (*msg_mongo_task)(struct msg_mongo_store *store, int64_t *next_ms);

/* The state of chores.c. */
typedef struct msg_mongo_worker {
  const msg_mongo_task *tasks; /* immutable; ends with NULL */
  msg_thread *thread;          /* NULL until there is work */
  msg_cond *changed;           /* work was added or finished */
  bool stop;
} msg_mongo_worker;

/* When the worker writes receipts; see lifecycle/seen_marks.h. Times are monotonic, 0 if unset. */
typedef struct msg_mongo_receipts {
  uint64_t handed;  /* messages handed out so far */
  uint64_t awaited; /* A flush waits for the receipts up to this number. */
  int64_t first_ms; /* when the oldest unwritten receipt was added */
  int64_t due_ms;   /* the worker collects receipts until then */
  bool behind;      /* A batch was full or a flush waits, so the next pass begins at once. */
  bool failed;      /* the last write failed */
  struct msg_mongo_place *next_place; /* The pass goes on here. This is NULL between passes. */
} msg_mongo_receipts;

typedef struct msg_mongo_store {
  msg_store base;
  /* immutable after open */
  char *hosts; /* "host:port,host:port": the place, for texts */
  char *db;
  mongoc_uri_t *uri;
  char *pool_key; /* The key holds the password and must never be shown. */
  /* msg_mongo_connect sets the next four fields once, and `cluster` last. */
  struct msg_mongo_cluster
      *_Atomic cluster;   /* The pools and the clock, shared with other stores. */
  atomic_bool replicated; /* replica set or sharded: transactions, change streams */
  bool sharded;
  atomic_bool poppydb;         /* See server.h. */
  int generation;              /* msg_fork_generation: unusable in another */
  struct msg_mongo_tend *tend; /* tend.h: listeners, own nodes, deadlines; its own lock */
  /* shared: atomic. A change stream tells what comes: looks give only what is durable, so that it
   * is known which of it the stream has still to tell */
  atomic_bool streams;
  _Atomic int64_t turns; /* the last sq.turn that was given */
  /* shared: guarded by mtx */
  msg_mutex *mtx;
  msg_mongo_queue *queues;
  struct msg_mongo_place *places;     /* place.h */
  struct msg_mongo_met *met;          /* place_where.h; NULL none yet */
  struct msg_mongo_warning *warnings; /* warnings.c; NULL until the first */
  msg_mongo_worker worker;
  msg_mongo_receipts receipts;
  struct msg_mongo_use *uses; /* transaction_leftovers.h: calls under way, */
  int64_t minded_ms;          /* monotonic: the marker looks at them then; 0 it does not */
  struct msg_mongo_orphan_check {
    int64_t at_ms;       /* The marker last looked at this monotonic time. */
    int64_t interval_ms; /* It does not look again for this long. */
    int64_t due_ms;      /* Unless this is 0, an idle transaction is due for another look then. */
    struct msg_mongo_idle *idle; /* The last look has found these transactions. */
    size_t idle_count;
  } orphan_check;
} msg_mongo_store;

typedef struct msg_mongo_session {
  msg_session base;
  /* immutable after open */
  msg_mongo_store *store;
  msg_mongo_queue *queue;
  struct msg_mongo_place *place;  /* where its messages are; NULL: there are many (place.h) */
  msg_mongo_names names;          /* messages and locks: of the place */
  int64_t participant_timeout_ms; /* from the settings of session_open, as the rest */
  int64_t write_timeout_ms;
  int32_t send_w;        /* write_concern */
  bool send_unjournaled; /* journal is false */
  int64_t update_ms;     /* registry_update_interval_s */
  bool registry, sweeps; /* registry_enabled; and dm_cleanup_orphans_on_startup */
  bool lean;             /* only the indexes that we need */
  bool read_only;        /* The session must not migrate stored data. */
  bool offline;          /* The node may send without being a participant. */
  bool takes_layout;     /* The user has named no layout. */
  char check;            /* implementation_check: 'w', 't', 'i' */
  /* the owner's */
  bool has_joined; /* msg_mongo_join_queue has succeeded. */
} msg_mongo_session;

#endif
