/* done_twice.h - finds and reports the jobs that two workers have done.
 *
 * An acknowledgement from the outbox may arrive after another claim has finished its job. The job's
 * document shows that until it is swept, and its `done` run afterwards. Without history, a swept
 * job cannot be told from a cancelled one, and is not reported.
 *
 * Each finding is a document in <messages>_keys, so that msg_doctor need not search the history:
 *
 *   {_id: "twice:<job id>", topic, node, other_node, until} */
#ifndef MSG_MONGO_LIFECYCLE_DONE_TWICE_H
#define MSG_MONGO_LIFECYCLE_DONE_TWICE_H

#include "store/admin.h"
#include "store/mongo/catalog/settle_split.h"

/** Stores a finding and a `done` run for each acknowledgement whose job is done under another
 *  token. Call this in the unit's work after its settlements, if one has found no job to end. */
int msg_mongo_done_twice_record(msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                                const msg_mongo_split *split, msg_err *err);
/** Gives msg_doctor a row for each of the ten findings with the newest ids. */
int msg_mongo_done_twice_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                  void *arg, msg_err *err);

#endif
