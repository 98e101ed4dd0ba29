/* compensation_queue.h - builds and queues the compensations that compensation.h runs. */
#ifndef MSG_MONGO_LIFECYCLE_COMPENSATION_QUEUE_H
#define MSG_MONGO_LIFECYCLE_COMPENSATION_QUEUE_H

#include "store/mongo/client/pool.h"
#include "store/mongo/format/lists.h"

enum msg_mongo_action_kind {
  MSG_MONGO_REMOVE_SENDS,   /* Removes the messages that nobody has taken, with their keys. */
  MSG_MONGO_CONFIRM_SENDS,  /* Tells a unit that repeats these sends which of them are stored. */
  MSG_MONGO_REVIVE_JOBS,    /* Undoes the acknowledgements or rejections of one claim. */
  MSG_MONGO_REORDER_GROUPS, /* Gives revived jobs their places in their groups back. */
  MSG_MONGO_RELEASE_CLAIMS, /* Undoes a claim. */
  MSG_MONGO_END_SESSION     /* Aborts the transaction of a server session. */
};

typedef struct msg_mongo_action {
  enum msg_mongo_action_kind kind;
  msg_mongo_ids ids;
  union {
    struct {
      /* A message that was sent outside this span of the server's clock merely has the same id. */
      int64_t from_ms, to_ms;
      bool waits; /* One of the jobs waits for a set. */
    } sends;
    struct {
      char token[MSG_OID_HEX + 1];
      bool has_runs; /* The jobs to revive have recorded runs. */
    } claim;
    bson_t *lsids;
  };
} msg_mongo_action;

/* The actions for one failed call. They run in order, so that no job is revived before the sends of
 * its acknowledgement are gone. The store's mtx guards all fields, and times are monotonic. */
typedef struct msg_mongo_compensation {
  struct msg_mongo_compensation *next;
  msg_mongo_action *actions; /* Their ids are sorted. */
  size_t n, cap;
  int64_t since_ms, due_ms;
  int64_t lease_ms; /* The release of a claim is tried for at least as long as its lease. */
  bool running;     /* A thread is using the actions without the mutex. */
  bool succeeded;   /* Further runs only look for writes that have arrived late. */
} msg_mongo_compensation;

/** These two return NULL or false if memory runs out. */
msg_mongo_action *msg_mongo_compensation_add(msg_mongo_compensation *c, msg_mongo_action action);
bool msg_mongo_action_add_ids(msg_mongo_action *a, const msg_oid *ids, size_t n);
/** Returns false if memory or the worker is lacking. The caller clears `c` in either case. */
bool msg_mongo_compensation_enqueue(msg_mongo_session *s, msg_mongo_compensation *c);
void msg_mongo_compensation_clear(msg_mongo_compensation *c);

/** Ends a server session whose transaction may be open and would block others for a minute. */
void msg_mongo_compensate_session(msg_mongo_session *s, msg_mongo_use *u, const bson_t *lsid);

#endif
