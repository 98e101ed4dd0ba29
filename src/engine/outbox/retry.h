/* retry.h - how the relay and the dispatch writer repeat or refuse a failed batch. */
#ifndef MSG_ENGINE_OUTBOX_RETRY_H
#define MSG_ENGINE_OUTBOX_RETRY_H

#include "store/store.h"

typedef struct msg_retry {
  int64_t failures;         /* This counts the failed attempts since the last success. */
  msg_err error;            /* This is the last of them; its rc is MSG_OK if there is none. */
  int64_t pause_ms, due_ms; /* The next attempt waits for the monotonic time `due_ms`. */
  int rejections;           /* This counts how often in a row the store rejected one batch. */
} msg_retry;

enum msg_verdict { MSG_VERDICT_REPEAT, MSG_VERDICT_SPLIT, MSG_VERDICT_REFUSE };

/* This says what a refusal does to the batch: it is lost, kept, or was set aside already. */
enum msg_refused { MSG_REFUSED_DROPPED, MSG_REFUSED_KEPT, MSG_REFUSED_BEFORE };

/** Decides what follows a failed write. A rejected batch is split while it is divisible. */
enum msg_verdict msg_retry_judge(msg_retry *retry, const msg_err *error, bool divisible,
                                 enum msg_refused fate);
/** Counts an attempt, whether it failed or not, and schedules the next one. */
void msg_retry_note(msg_retry *retry, const msg_err *outcome);
/** Opens a session whose write timeout grows with the number of failures. */
int msg_retry_open(msg_store *store, const msg_settings *settings, int64_t failures,
                   msg_session **out, msg_err *err);

#endif
