/* batches.h - chooses the batches that the relay delivers next. */
#ifndef MSG_ENGINE_OUTBOX_BATCHES_H
#define MSG_ENGINE_OUTBOX_BATCHES_H

#include "engine/outbox/holds.h"
#include "engine/outbox/relay.h"

/* One transaction delivers the batches of at most this many writers. */
enum { MSG_BATCH_WRITERS = 32 };

/* Consecutive batches, which go to the store in one transaction. */
typedef struct msg_batches {
  msg_outbox_row first; /* its body is not valid */
  msg_receipt
      receipts[MSG_BATCH_WRITERS]; /* They form a list, in the order of their first batches. */
  msg_receipt_state outcomes[MSG_BATCH_WRITERS];
  size_t writers, batches;
  uint64_t last_serial;
  msg_record *records;
  size_t n, cap;
  msg_holds holds;
  msg_texts awaited;
  msg_err error; /* why the batches could not be decoded or applied */
} msg_batches;

/** Decodes the batches from `entry` on into a zeroed *d. The caller holds the backlog's mutex. */
void msg_batches_gather_locked(const msg_relay *r, const msg_entry *entry, msg_batches *d);

#endif
