/* outbox_receipt.h - the record of which outbox batches have been delivered.
 *
 * Receipts live in the queue's collection of de-duplication keys, under string ids:
 *   {_id: "outbox:<writer>", batch, at}                 the writer's last batch that was handled
 *   {_id: "outbox:<writer>:<batch>", batch, at, error}  an earlier batch that was refused
 * They have no `until`, so they never expire: a file may be reopened or restored at any time. */
#ifndef MSG_MONGO_OUTBOX_RECEIPT_H
#define MSG_MONGO_OUTBOX_RECEIPT_H

#include "store/mongo/client/work.h"

/** Writes a list of receipts. Errors: MSG_LOCKED if a writer's first batch is covered already. */
int msg_mongo_outbox_receipt_write(msg_mongo_session *s, msg_mongo_use *u,
                                   const msg_receipt *receipt, msg_err *err);
/** Returns MSG_LOCKED if the receipt's first batch is covered already. `receipt` may be NULL. */
int msg_mongo_outbox_receipt_check(const msg_mongo_session *s, msg_mongo_use *u,
                                   const msg_receipt *receipt, msg_err *err);
/** The `receipt` operation of store/transaction.h. */
int msg_mongo_outbox_receipt_read(msg_session *base, const msg_receipt *asked,
                                  msg_receipt_state *out, msg_err *err);

#endif
