/* call_plan.h - decides where a call runs and what precedes it, without any I/O. */
#ifndef MSG_EXT_CALL_PLAN_H
#define MSG_EXT_CALL_PLAN_H

enum msg_call_kind {
  MSG_CALL_READ,
  MSG_CALL_SCAN, /* This read may be repeated in a join, so its cursor waits for the outbox. */
  MSG_CALL_PEEK, /* This read connects to the server itself, if it needs to. */
  MSG_CALL_POLL, /* This is a PEEK that is repeated to see what others commit. */
  MSG_CALL_WRITE,
  MSG_CALL_SEND,     /* An offline node makes this write without the server. */
  MSG_CALL_OPEN,     /* This only announces the node, as a send would. */
  MSG_CALL_SETTLE,   /* This write may concern a job that is not stored yet. */
  MSG_CALL_COMPLETE, /* This write is for a job that an announced node of this process holds. */
  MSG_CALL_OUTBOX,   /* This write to the outbox for MongoDB never needs the server. */
  MSG_CALL_LOOK,     /* This await, claim or lock does not wait. */
  MSG_CALL_WAIT,     /* This await, claim or lock may wait. */
  MSG_CALL_REQUEST   /* This call sends, and then waits for the answer. */
};

static inline bool msg_call_kind_queries(enum msg_call_kind kind) {
  return kind == MSG_CALL_READ || kind == MSG_CALL_SCAN;
}

typedef struct msg_call_facts {
  bool remote;     /* The messages are not in a database of the host. */
  bool offline;    /* The node is remote, and has the setting of that name. */
  bool begun;      /* The host is inside BEGIN. */
  bool restricted; /* The host's authorizer forbids some access to our tables. */
  /* This is the host's transaction on the database of the messages. */
  enum { MSG_HOLDS_NOTHING, MSG_HOLDS_SNAPSHOT, MSG_HOLDS_WRITE_LOCK } holds;
  /* The last two facts cost an SQL statement each, so they are unknown until a plan asks.
   * The first says what the host's running statements do in its other databases. */
  enum { MSG_HOST_UNKNOWN, MSG_HOST_IDLE, MSG_HOST_READS, MSG_HOST_WRITES } activity;
  enum { MSG_MODE_UNKNOWN, MSG_MODE_WAL, MSG_MODE_MEMORY, MSG_MODE_ROLLBACK } journal_mode;
} msg_call_facts;

/* The side connection is our own connection to the host's file: see aside.h. */
enum msg_place {
  MSG_PLACE_HOST,         /* The call uses the node's usual session. */
  MSG_PLACE_SNAPSHOT,     /* It does too, but can see no new commit there and so must not wait. */
  MSG_PLACE_LOOK_ON_SIDE, /* It searches on the side connection, and takes on the host. */
  MSG_PLACE_SIDE,         /* All of it runs on the side connection. */
  MSG_PLACE_FORBIDDEN,    /* It needs the side connection, which would bypass the authorizer. */
  MSG_PLACE_ASK_ACTIVITY, /* With these two, the caller adds that fact and decides again. */
  MSG_PLACE_ASK_JOURNAL_MODE
};

enum msg_call_action {
  MSG_DO_CONNECT = 1 << 0,       /* Connect to the server, if the store has one. */
  MSG_DO_WATCH = 1 << 1,         /* Attach the node to the store's watch. */
  MSG_DO_DETECT_RESET = 1 << 2,  /* Check that the store still knows the node. */
  MSG_DO_ANNOUNCE = 1 << 3,      /* Register the node as a participant. */
  MSG_DO_MOVE_INTAKE = 1 << 4,   /* Move the rows of the intake table. */
  MSG_DO_BUFFER = 1 << 5,        /* Buffer the writes for the outbox. */
  MSG_DO_RETRY_ON_SIDE = 1 << 6, /* Repeat a write that meets a stale snapshot: see beside.h. */
  MSG_DO_REQUIRE_SIDE = 1 << 7   /* Do not wait if there is no side connection. */
};

typedef struct msg_call_plan {
  enum msg_place place;
  unsigned actions; /* These are bits of msg_call_action. */
} msg_call_plan;

msg_call_plan msg_call_decide(enum msg_call_kind kind, const msg_call_facts *facts);

#endif
