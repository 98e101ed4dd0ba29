/* answer_batch.h - stores the answers to requests that were waiting together in one write.
 *
 * A responder still receives and handles one request at a time, so a batch holds only finished
 * answers. A thread writes the batch after 20 ms at the latest, so that a slow handler cannot delay
 * the answers before its own. The functions belong to the responder's thread. */
#ifndef MSG_ENGINE_WRITE_ANSWER_BATCH_H
#define MSG_ENGINE_WRITE_ANSWER_BATCH_H

#include "engine/node/node.h"

typedef struct msg_answer_batch msg_answer_batch;

/** Begin a batch, which is open only if the store has pushed more messages for the node. After a
 *  failure this returns NULL, and the caller stores its answer as usual. A flush uses
 *  `session`, which must outlive the batch. */
msg_answer_batch *msg_answer_batch_begin(msg_node *node, msg_session *session);
/** Tell whether the batch still waits for more answers. */
bool msg_answer_batch_is_open(msg_answer_batch *batch);
/** Copy the answer into the batch. A closed batch takes it too, so that it outlasts an outage until
 *  the flush. If this returns false, the caller has to store it. */
bool msg_answer_batch_add(msg_answer_batch *batch, const msg_message *answer);
/** Close the batch, and wait until it is stored. An answer that the store refuses is reported to
 *  `warn`, and adds one to *refused. Errors: MSG_UNAVAILABLE; a later call then stores the rest. */
int msg_answer_batch_flush(msg_answer_batch *batch, void (*warn)(const char *text),
                           int64_t *refused, msg_err *err);
/** Free the batch after a flush, and return the number of answers that were not stored. */
size_t msg_answer_batch_free(msg_answer_batch *batch);

#endif
