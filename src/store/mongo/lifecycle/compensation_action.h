/* compensation_action.h - the steps of a compensation. Each of them is idempotent. */
#ifndef MSG_MONGO_LIFECYCLE_COMPENSATION_ACTION_H
#define MSG_MONGO_LIFECYCLE_COMPENSATION_ACTION_H

#include "store/mongo/client/store.h"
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
    bson_t *lsid;
  };
} msg_mongo_action;

/** Runs the actions in order until one fails. Only MSG_MONGO_CONFIRM_SENDS needs `unit`. */
int msg_mongo_actions_run(msg_mongo_session *s, const msg_mongo_action *actions, size_t n,
                          const msg_unit *unit, msg_err *err);

#endif
