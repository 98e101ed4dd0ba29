/* transaction.h - how a session takes part in the host's transaction. A store either joins that
 * transaction (MSG_CAP_HOST_TXN: the first five slots) or receives its writes at the commit. The
 * slots of the other kind are NULL. */
#ifndef MSG_STORE_TRANSACTION_H
#define MSG_STORE_TRANSACTION_H

#include "base/err.h"
#include "store/types.h"

typedef struct msg_session msg_session;

/* Calls operations on the session that it is given. It may run again after a rollback. */
typedef int (*msg_atomic_fn)(msg_session *, void *arg, msg_err *);

struct msg_transaction_ops {
  /** Drop kept statements and other things on the lent host that would keep it from closing. They
   *  come back by themselves. */
  void (*session_release)(msg_session *);

  /** Take now, in the host's transaction, the lock that its writes will need: what is read first
   *  could grow stale. Only with MSG_CAP_HOST_TXN; does nothing where nothing read before would
   *  matter. */
  int (*lock)(msg_session *, msg_err *);

  /** Run `fn` under the write lock, as one transaction or as part of the host's. An error undoes
   *  its writes. Inside a writing statement of the host, that needs the statement to fail too. */
  int (*atomically)(msg_session *, msg_atomic_fn fn, void *arg, msg_err *);

  /** Does the session keep a lock or a snapshot between its writes? Other writers then wait for it,
   *  or make its next write fail. */
  bool (*blocks_writers)(msg_session *);

  /** While `hold` is on, no lease ends for this session. The caller has the write lock, so nobody
   *  else can end one either. */
  void (*hold_leases)(msg_session *, bool hold);

  /** While `on`, and until a write has got the write lock, writes fail with MSG_BUSY instead of
   *  waiting for it. Returns whether one has failed so since the last call. This may be NULL, and
   *  must not be turned on while blocks_writers is true. */
  bool (*try_lock_only)(msg_session *, bool on);

  /** What a transaction of the host did, as the last step before its commit. Stores without
   *  MSG_CAP_HOST_TXN; NULL else. All or nothing: MSG_LOCKED (text names it) if an item of a settle
   *  is not theirs any more. Times of the puts are stamped anew: what was due at once is sent now.
   *  Not to be tried again: undo what failed with `reached`. Bounded by write_timeout_ms.
   *
   *  A unit with a receipt is already committed on the host, and may be applied again. MSG_LOCKED
   *  then means that one of its receipts exists. An ack takes effect even if its lease has ended;
   *  any other late settle is skipped. A list of several receipts needs MSG_CAP_WHOLE.
   *
   *  An edit is skipped if its message is gone or no longer admits it. With a receipt, the edits
   *  are made in parts before all other writes, and a repeated or late one changes nothing. Without
   *  one, a store with MSG_CAP_WHOLE makes up to MSG_ATOMIC_EDITS_MAX of them in the transaction of
   *  the other writes. Otherwise they are made last, in parts, and a failure leaves some. */
  int (*apply)(msg_session *, const msg_actor *, msg_unit *, msg_err *);
  /** Take back what apply did or may have done, as far as nobody has acted on it since: messages
   *  that nobody has taken are removed, what was settled is ready again. Where the store is out of
   *  reach it goes on trying in the background. Bounded like apply. Changed records get their
   *  previous bodies, but only while the store can be reached. Edits stay. */
  int (*undo)(msg_session *, const msg_actor *, msg_unit *, msg_err *);
  /** Release a claimed job that never reaches its worker, and refund its attempt. This returns at
   *  once, and goes on trying in the background while the store is out of reach. */
  void (*undo_claim)(msg_session *, const msg_message *job);
  /** Would apply accept the unit now? Makes no message visible. An empty unit only probes the
   *  server. Errors: MSG_UNAVAILABLE; MSG_EXISTS if an id that the user gave is taken. */
  int (*check)(msg_session *, const msg_unit *, msg_err *);
  /** Does what find_duplicate does for many sends, with few queries. It may reorder the list. */
  int (*find_duplicates)(msg_session *, msg_put **items, size_t n, msg_err *);
  /** Reads what is durably recorded about the batches of a list of receipts. `out` has one element
   *  for each receipt. If a batch is delivered, its relay may not have decided about the sets in
   *  asked->awaited yet, so this does that too, and may clear the list. */
  int (*receipt)(msg_session *, const msg_receipt *asked, msg_receipt_state *out, msg_err *);
};

#endif
