/* lease_migration.h - converts the batch leases that version 0.1.0 has left in a queue.
 *
 * That version acknowledged a large claim by setting `done` in one document of <messages>_leases:
 *
 *   {_id: the claim's token, in: the collection of the jobs, ids: the claim's candidates, done}
 *
 * The jobs that the claim got have its token and the flag sq.lease. They kept the state "claimed"
 * after such an acknowledgement. The flag means nothing without a lease's document. */
#ifndef MSG_MONGO_CATALOG_LEASE_MIGRATION_H
#define MSG_MONGO_CATALOG_LEASE_MIGRATION_H

#include "store/mongo/client/read.h"

/** Deletes the jobs that a batch lease has acknowledged, and turns the others into ordinary claims.
 *  Call this outside a transaction, before reading or changing a claim. It does nothing for a
 *  read-only session, or once the queue is known to have no leases. Any number of threads and
 *  processes may run it at once, and the next call repeats an interrupted one.
 *  Errors: MSG_AUTH if the user lacks the rights, unless no job has a batch lease. */
int msg_mongo_migrate_leases(const msg_mongo_session *s, msg_mongo_use *u, msg_err *err);

/** Runs a pipeline as msg_mongo_each does. The same command counts the leases in a row with the
 *  field `sq_leases`, and if there are none, msg_mongo_migrate_leases needs no command. */
int msg_mongo_each_with_lease_check(const msg_mongo_session *s, msg_mongo_use *u,
                                    const char *collection, const char *what,
                                    const bson_t *pipeline, msg_mongo_row_fn row, void *arg,
                                    msg_err *err);

#endif
