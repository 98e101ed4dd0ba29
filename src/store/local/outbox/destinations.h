/* destinations.h - the table msg_store_destination, which lists a file's queues on MongoDB.
 * These functions run on the connection that they are given, and return SQLite's result codes. */
#ifndef MSG_LOCAL_OUTBOX_DESTINATIONS_H
#define MSG_LOCAL_OUTBOX_DESTINATIONS_H

#include "base/texts.h"
#include "store/local/db/sqlite.h"
#include "store/outbox.h"

/** Compares the file's records with a node's address. Unless `aliases` is NULL, it receives the
 *  other destinations whose rows in the outbox belong to the node. */
int msg_local_destinations_read(sqlite3 *db, const char *schema, const msg_address *address,
                                msg_outbox_scope *scope, msg_texts *aliases);
/** Records the address, forgets old ones of its queue, and creates the table if it is missing. */
int msg_local_destinations_record(sqlite3 *db, const char *schema, const msg_address *address);
/** Tells whether the connection's authorizer lets it create the table. */
bool msg_local_destinations_allowed(sqlite3 *db, const char *schema);

/* This is what a file remembers. */
typedef struct msg_local_memory {
  bool is_remote;    /* Its queue is on a server. */
  char cluster[128]; /* These are the hosts and the database of the last record, or "". */
  char layout[16];   /* This is the layout of the queue in question, or "". */
  bool is_accepted;  /* The server at the same hosts has accepted a node with that layout. */
} msg_local_memory;
/** `name` is a destination with any layout, or NULL if the layout does not matter. */
int msg_local_destinations_recall(sqlite3 *db, const char *schema, const char *name,
                                  msg_local_memory *out);
/** Tells from the connection's cached schema whether the file has only ever had a local queue. */
bool msg_local_destinations_ruled_out(sqlite3 *db, const char *schema);

#endif
