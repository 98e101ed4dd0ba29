/* membership.h - the session operations for participants, their subscriptions and their lanes. */
#ifndef MSG_STORE_MEMBERSHIP_H
#define MSG_STORE_MEMBERSHIP_H

#include "base/err.h"
#include "store/types.h"

typedef struct msg_session msg_session;

enum { MSG_WARNING_MAX = 400 }; /* A store's warning fits this many bytes with its terminator. */

/* Receives one row; a non-zero return stops the listing, which then returns that code. The row is
 * borrowed. */
typedef int (*msg_participant_fn)(void *arg, const msg_participant *row);
typedef int (*msg_lane_fn)(void *arg, const msg_lane *row);
typedef int (*msg_listener_fn)(void *arg, const msg_listener *row);

struct msg_membership_ops {
  /** Remember that a node listens, from now on or (catch_up) to everything unexpired. MSG_EXISTS:
   *  already known, start unchanged. */
  int (*listen)(msg_session *, const msg_actor *, const char *pattern, bool catch_up, msg_err *);
  int (*unlisten)(msg_session *, const msg_actor *, const char *pattern,
                  msg_err *); /* MSG_NOTFOUND: did not listen */
  int (*listeners)(msg_session *, msg_listener_fn, void *arg, msg_err *); /* of the whole queue */
  /** Ask nodes that live and whose listening the store does not know by itself; `listeners` and
   *  `presence_list` give what they answered. `id`: of the question. `first`: put it; else only
   *  see how many are still to answer: *silent. Only with MSG_CAP_ASK_LISTENERS. */
  int (*ask_listeners)(msg_session *, const msg_actor *, const msg_oid *id, bool first,
                       size_t *silent, msg_err *);

  int (*presence_put)(msg_session *, const msg_participant *, msg_err *); /* insert or refresh */
  int (*presence_list)(msg_session *, msg_participant_fn, void *arg, msg_err *);
  /** Remove a participant, and its listeners if its id was automatic. only_dead: MSG_MISUSE if it
   *  is alive. MSG_NOTFOUND. */
  int (*presence_withdraw)(msg_session *, const char *node, bool only_dead, msg_err *);
  int (*lanes)(msg_session *, msg_lane_fn, void *arg, msg_err *);
  /** Drop an empty lane whose owner is not alive; else MSG_MISUSE with the reason. MSG_NOTFOUND. */
  int (*lane_drop)(msg_session *, const char *lane, msg_err *);
  /** A request was not answered in time: can answers of somebody who lives not come? MSG_MISUSE:
   *  text names one. Only with MSG_CAP_SERVER. */
  int (*unanswered)(msg_session *, const msg_actor *, const msg_message *request, msg_err *);
  /** Agrees with the queue on its layout, and sets the store's queue_id. This must precede the
   *  session's first use of messages. It does nothing while the store is not connected, and once it
   *  has succeeded. Only with MSG_CAP_SERVER.
   *  Errors: MSG_MISUSE if the queue has another layout; MSG_UNSUPPORTED for an unfit server. */
  int (*join)(msg_session *, msg_err *);
  /** Writes the warning about live nodes of another layout that the last announcement or heartbeat
   *  has found, or "". Only with MSG_CAP_SERVER. */
  void (*layout_warning)(msg_session *, char *out, size_t size);
};

#endif
