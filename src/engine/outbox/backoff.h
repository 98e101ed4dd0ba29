/* backoff.h - how the relay and the dispatch writer repeat or refuse a failed batch. */
#ifndef MSG_ENGINE_OUTBOX_BACKOFF_H
#define MSG_ENGINE_OUTBOX_BACKOFF_H

#include "store/store.h"

typedef struct msg_backoff {
  int64_t failures;            /* This counts the failed attempts since the last success. */
  msg_err error;               /* This is the last of them; its rc is MSG_OK if there is none. */
  int64_t pause_ms, due_ms;    /* The next attempt waits for the monotonic time `due_ms`. */
  int rejections;              /* This counts how often in a row the store rejected one batch. */
  _Atomic int64_t progress_ms; /* The store reports the progress of a first attempt here. */
  /* Only the delivering thread uses the remaining fields. */
  struct {
    size_t parts;           /* The last delivery that timed out had this many parts. */
    int64_t took_ms, at_ms; /* It took so long, and ended at this monotonic time. */
    bool awaits_probe;      /* It is not known yet whether the cause was an outage. */
  } timeout;
  int64_t doublings;   /* Deliveries get a timeout that is doubled this often. */
  bool follows_outage; /* The store was down when the last probe began. */
  size_t max_parts;    /* Unless this is 0, a delivery takes no more parts. */
  size_t window_parts; /* This is a second such limit, which begins at 1 after an outage. */
} msg_backoff;

enum msg_verdict { MSG_VERDICT_REPEAT, MSG_VERDICT_SPLIT, MSG_VERDICT_REFUSE };

/* This says what a refusal does to the batch: it is lost, kept, or was set aside already. */
enum msg_refused { MSG_REFUSED_DROPPED, MSG_REFUSED_KEPT, MSG_REFUSED_BEFORE };

/** Decides what follows a failed write. A rejected batch is split while it is divisible. */
enum msg_verdict msg_backoff_judge(msg_backoff *retry, const msg_err *error, bool divisible,
                                   enum msg_refused fate);
/** Counts an attempt, whether it failed or not, and schedules the next one. */
void msg_backoff_note(msg_backoff *retry, const msg_err *outcome);
/** Opens a session for the probe after a failure. Its timeout grows with the failures. */
int msg_backoff_open_probe(msg_backoff *retry, msg_store *store, const msg_settings *settings,
                           msg_session **out, msg_err *err);
/** Opens a session for a delivery. Its timeout grows with the failures, unless those were an
 *  outage, and with the timeouts of the last minutes. */
int msg_backoff_open(const msg_backoff *retry, msg_store *store, const msg_settings *settings,
                     msg_session **out, msg_err *err);
/** Applies a unit of `parts` batches or messages, and learns from how long it took. After
 *  MSG_TOOBIG for a divisible unit, the next delivery is half as large. */
int msg_backoff_apply(msg_backoff *retry, msg_session *session, const msg_actor *actor,
                      msg_unit *unit, size_t parts, msg_err *err);
/** Notes the result of the probe after a failure. If the server answers although a delivery has
 *  timed out, the next deliveries are half as large and get twice as long. */
void msg_backoff_note_probe(msg_backoff *retry, int rc);
/** Returns `deadline_ms` for a thread that waits for the delivery, or a later time if the delivery
 *  has made progress within `timeout_ms`. */
int64_t msg_backoff_wait_until_ms(const msg_backoff *retry, int64_t deadline_ms,
                                  int64_t timeout_ms);
/** Returns how many parts the next delivery may take, which can be SIZE_MAX. */
size_t msg_backoff_most_parts(const msg_backoff *retry);

#endif
