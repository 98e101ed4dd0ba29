/* place.h - the collections that a queue's messages are in, and which of them a call looks at.
 *
 * The verbs know one collection: that of their session. A queue of more than one is worked by
 * sessions at its places, which are copies of the caller's (msg_mongo_session_at). Private to
 * store/mongo. */
#ifndef MSG_MONGO_PLACE_H
#define MSG_MONGO_PLACE_H

#include "store/mongo/client/store.h"
#include "store/mongo/format/lists.h"

/* One collection of messages, and what is known of it in this process. Lives as long as the
 * store. */
typedef struct msg_mongo_place {
  struct msg_mongo_place *next; /* of the store */
  msg_mongo_queue *queue;       /* immutable, as the next two */
  enum msg_mongo_goes kind;
  msg_mongo_at at;
  /* The index sq_event is looked for at this monotonic time. MSG_NEVER means that it exists. */
  _Atomic int64_t event_index_due_ms;
  /* shared: guarded by the store's mtx */
  bool indexed;          /* its indexes were seen or made */
  bool was_indexed;      /* `indexed` has been true at some time. */
  uint64_t process;      /* This was the cluster's `process` when the indexes were last checked. */
  bool lean;             /* That check left out Morphium's indexes. */
  bool building;         /* some that were seen could not be used */
  unsigned needs;        /* which of them somebody needed */
  bool grouped;          /* a message with a group was met */
  bool refuses_groups;   /* The collection is sharded so that sq_head cannot be unique. */
  bool unnamed;          /* a message with `name` alone was met */
  int64_t locked_at_ms;  /* a lock of a Java node was met, monotonic; 0 never */
  msg_mongo_ids skipped; /* Sorted ids of documents that cannot be updated. */
  bool admitted;         /* of a topic's: who shares it was looked up */
  msg_texts topics;      /* of a topic's: those met in it */
  /* Each of the following belongs to one module, which creates it at first use. */
  struct msg_mongo_send_queue *send_queue;     /* producer/put_combine.c */
  struct msg_mongo_sweep_timers *sweep_timers; /* lifecycle/sweep.c */
  struct msg_mongo_seer *seers;                /* lifecycle/seen_marks.c */
  int seen_refusals;                           /* lifecycle/seen_marker.c */
  msg_mongo_ids claiming;                      /* consumer/claim_hold.c; sorted ids being claimed */
  struct msg_mongo_finished_list {             /* lifecycle/finished.c */
    struct msg_mongo_finished *at;
    size_t n, cap;
    int64_t first_ms, paused_until_ms; /* A removal waits for both times, by the server's clock. */
  } finished;
} msg_mongo_place;

/* Some of them, borrowed: they live as long as the store. */
typedef struct msg_mongo_places {
  msg_mongo_place **at;
  size_t n, cap;
} msg_mongo_places;
void msg_mongo_places_clear(msg_mongo_places *l);
/** Each once. */
int msg_mongo_places_add(msg_mongo_places *l, msg_mongo_place *p, msg_err *err);

/** The one of these collections, made at first use. NULL when memory is out. */
msg_mongo_place *msg_mongo_place_of(msg_mongo_store *store, msg_mongo_queue *queue,
                                    enum msg_mongo_goes kind, const msg_mongo_at *at);
/** Add one. Holds: the store's mtx. */
msg_mongo_place *msg_mongo_place_add_locked(msg_mongo_store *store, msg_mongo_queue *queue,
                                            enum msg_mongo_goes kind, const msg_mongo_at *at);
/** Free all of a store, whose threads are gone. */
void msg_mongo_places_free(msg_mongo_store *store);

/** Those that a message is put to: one, or the lanes of its recipients. `later`: it is hidden for
 *  now. No I/O. Errors: MSG_INVALID as msg_mongo_at_topic. */
int msg_mongo_places_put(const msg_mongo_session *s, const msg_message *m, bool later,
                         msg_mongo_places *out, msg_err *err);
/** Adds the collections that hold the message while it is hidden and once it is due. No I/O. */
int msg_mongo_places_ever(const msg_mongo_session *s, const msg_message *m, msg_mongo_places *out,
                          msg_err *err);
/** Where a topic's are, be they there or not. Errors: as above. */
int msg_mongo_topic_at(const msg_mongo_session *s, const char *topic, msg_mongo_at *out,
                       msg_err *err);
/** A topic's. No I/O. Errors: as above. */
int msg_mongo_places_topic(const msg_mongo_session *s, const char *topic, msg_mongo_places *out,
                           msg_err *err);
/** The node's lane; NULL: there are none, or memory is out. */
msg_mongo_place *msg_mongo_place_lane(const msg_mongo_session *s, const char *node);

/** The session at a place: to be used within the call, never closed. */
msg_mongo_session msg_mongo_session_at(const msg_mongo_session *s, msg_mongo_place *place);

#endif
