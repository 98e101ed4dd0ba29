#include "ext/transaction/call_plan.h"

enum { WRITING = MSG_DO_CONNECT | MSG_DO_ANNOUNCE, RECEIVING = WRITING | MSG_DO_DETECT_RESET };

static const unsigned ACTIONS[] = {
    [MSG_CALL_READ] = MSG_DO_CONNECT,
    [MSG_CALL_SCAN] = MSG_DO_CONNECT,
    [MSG_CALL_WRITE] = WRITING,
    [MSG_CALL_SEND] = WRITING,
    [MSG_CALL_OPEN] = WRITING,
    [MSG_CALL_SETTLE] = WRITING,
    [MSG_CALL_COMPLETE] = MSG_DO_CONNECT,
    [MSG_CALL_LOOK] = RECEIVING | MSG_DO_MOVE_INTAKE,
    [MSG_CALL_WAIT] = RECEIVING | MSG_DO_WATCH | MSG_DO_MOVE_INTAKE,
    [MSG_CALL_REQUEST] = RECEIVING | MSG_DO_WATCH,
};

static bool only_writes(enum msg_call_kind kind) {
  return kind == MSG_CALL_WRITE || kind == MSG_CALL_SEND || kind == MSG_CALL_OPEN ||
         kind == MSG_CALL_SETTLE || kind == MSG_CALL_COMPLETE;
}

static bool waits(enum msg_call_kind kind) {
  return kind == MSG_CALL_WAIT || kind == MSG_CALL_REQUEST || kind == MSG_CALL_POLL;
}

/* Places a local call that looks for what other connections have committed. */
static enum msg_place place_search(enum msg_call_kind kind, const msg_call_facts *facts) {
  if (facts->begun) {
    /* A search that finds nothing must not leave the transaction with a snapshot or a lock. */
    if (facts->holds == MSG_HOLDS_NOTHING)
      return MSG_PLACE_LOOK_ON_SIDE;
    /* Only a poll can leave the transaction's snapshot, because it takes nothing. */
    if (kind != MSG_CALL_POLL)
      return MSG_PLACE_SNAPSHOT;
  }
  if (facts->holds == MSG_HOLDS_NOTHING) {
    /* SQLite would keep our snapshot until the host's statement ends. If that statement writes,
     * what the call takes must still commit with it. */
    switch (facts->activity) {
    case MSG_HOST_UNKNOWN: return MSG_PLACE_ASK_ACTIVITY;
    case MSG_HOST_IDLE: return MSG_PLACE_HOST;
    case MSG_HOST_READS: return MSG_PLACE_SIDE;
    case MSG_HOST_WRITES: return waits(kind) ? MSG_PLACE_LOOK_ON_SIDE : MSG_PLACE_HOST;
    }
  }
  if (!waits(kind))
    return MSG_PLACE_HOST;
  /* With a rollback journal, even a reader keeps all others from committing. */
  if (facts->holds == MSG_HOLDS_WRITE_LOCK || facts->journal_mode == MSG_MODE_ROLLBACK)
    return MSG_PLACE_SNAPSHOT;
  if (facts->journal_mode == MSG_MODE_UNKNOWN)
    return MSG_PLACE_ASK_JOURNAL_MODE;
  return facts->journal_mode == MSG_MODE_WAL ? MSG_PLACE_LOOK_ON_SIDE : MSG_PLACE_HOST;
}

msg_call_plan msg_call_decide(enum msg_call_kind kind, const msg_call_facts *facts) {
  msg_call_plan plan = {MSG_PLACE_HOST, ACTIONS[kind]};
  if (facts->remote) {
    if (kind == MSG_CALL_OUTBOX ||
        ((kind == MSG_CALL_SEND || kind == MSG_CALL_OPEN) && facts->offline))
      return (msg_call_plan){MSG_PLACE_HOST, MSG_DO_BUFFER};
    /* The watch sends the participant's heartbeats, and publishes the counters. */
    if ((plan.actions & MSG_DO_ANNOUNCE) || kind == MSG_CALL_COMPLETE)
      plan.actions |= MSG_DO_WATCH;
    if (only_writes(kind) && (facts->begun || facts->activity == MSG_HOST_WRITES))
      plan.actions |= MSG_DO_BUFFER;
    return plan;
  }
  if (msg_call_kind_queries(kind) || kind == MSG_CALL_OUTBOX ||
      (kind == MSG_CALL_PEEK && !facts->begun))
    return plan;
  if (!facts->begun)
    plan.actions |= MSG_DO_RETRY_ON_SIDE;
  else if (kind == MSG_CALL_REQUEST) /* Nobody could answer a request that is not committed. */
    plan.actions |= MSG_DO_REQUIRE_SIDE;
  if (!only_writes(kind))
    plan.place = place_search(kind, facts);
  if (facts->restricted && (plan.place == MSG_PLACE_SIDE || plan.place == MSG_PLACE_LOOK_ON_SIDE))
    plan.place = waits(kind) ? MSG_PLACE_FORBIDDEN : MSG_PLACE_HOST;
  return plan;
}
