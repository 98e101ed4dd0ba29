/* document.h - a message as Morphium's document and back. Pure: no I/O.
 *
 * Every document has Morphium's 21 fields with its types. What is ours is one sub-document, absent
 * from plain messages:
 *   sq.state     "delayed", "claimed", "blocked" (behind its group's head), "done", "dead"
 *   sq.token, owner, since, until   the claim; until is also the end of a delay
 *   sq.retry     the mark of the release or sweep that made it a dead letter, unlike a rejection
 *   sq.limit     the max_attempts under which the claim was made; version 0.1.0 wrote none
 *   sq.attempts, reason, key, group
 *   sq.head      true: the one of its group that may be claimed
 *   sq.yields    true: a head that older ones came back to; once free it is a follower
 *   sq.sent      when it was sent, where that is not `timestamp`; always in a group, where it
 *                is also later than that of every message that the group had at the time
 *   sq.clock     when it was sent by the sender's clock, if sq.sent had to be later than that
 *   sq.turn      orders the messages of a group that one process sent in one millisecond
 *   sq.part_of, wait_for, on_failure   the job's sets; on_failure is "run" or absent
 *   sq.deliver_at   the real `timestamp` of a job that waits for a set, or that died waiting
 *   sq.revived   when a job with wait_for was last redriven
 *   sq.to        recipients of a delayed broadcast or direct (null: everybody)
 *   sq.life      delete_at before a claim or a wait for a signal moved it, usually to the year 9999
 *   sq.ttl       the user's lifetime, if `ttl` had to be larger
 *   sq.own       true: we gave this job its lifetime, so no Java sender deletes it by id
 *   sq.moving    true: a dead letter without sq.own that must still move to its new id
 *   sq.origin    the id that it had before that move (lifecycle/dead_letters.h)
 *   sq.type      of a value that is no text: "integer", "real", "blob", "json", "bytes"
 *   sq.lease     true: left by version 0.1.0; only catalog/lease_migration.h reads it
 *   sq.mark      the call that changed it last
 *   sq.at        when it was done
 *   sq.progress, progress_token   the last progress as JSON text, and the claim that reported it
 *   sq.signals   the hashes of the names of the job's signals
 *   sq.removed_steps   counts the steps and signals that were deleted; nothing reads it
 *   sq.wait      {signal or sleep, until}: why it is snoozed, while `until` equals `timestamp`
 *   sq.fanout    of a broadcast: true once subscriptions have their jobs; false if it makes none
 *   sq.subscribers   the subscriptions that got their jobs one by one, before sq.fanout was set
 * `timestamp` is the time from which it may be delivered. A Java listener deletes a message once
 * `timestamp + ttl` has passed, so every write keeps that sum at or after the real expiry.
 *
 * What Java nodes must not see is pre-marked: processed_by holds one name that no node can have.
 * A delayed message that is not exclusive has such a recipient, too.
 *
 * A job that waits for a set is delayed until MSG_TIME_MAX_MS, which is also its `timestamp`. So
 * the claims, sweeps and group promotions leave it waiting without knowing of sets. */
#ifndef MSG_MONGO_DOCUMENT_H
#define MSG_MONGO_DOCUMENT_H

#include "model/message.h"
#include "store/mongo/format/driver.h"

#define MSG_MONGO_CLASS   "de.caluga.morphium.messaging.Msg"
#define MSG_MONGO_DELAYED "~delayed" /* Templates spell out these three names. */
#define MSG_MONGO_BLOCKED "~fifo"
#define MSG_MONGO_DEAD    "~dead"
/* Largest document: the server takes 16 MiB; marks and claims come on top. */
#define MSG_MONGO_DOCUMENT_MAX ((uint32_t)(16 * 1024 * 1024 - 64 * 1024))

/* Where a message stands when it is put. */
typedef struct msg_mongo_standing {
  bool head, blocked;  /* of a group; at most one */
  bool has_jobs;       /* The transaction also stores the jobs of this broadcast. */
  int64_t turn;        /* sq.turn; 0: none */
  int64_t sent_ms;     /* sq.sent, if that is later than the message's own time; otherwise 0 */
  int64_t now_ms;      /* later delivery: delayed */
  int64_t shift_ms;    /* server's clock minus the sender's: added to every time */
  const bson_t *types; /* Without `extra`, the map takes its types from this document, if any. */
} msg_mongo_standing;

/** Append the fields of m to doc. Errors: MSG_TOOBIG; MSG_INVALID map, additional or extra
 *  cannot be kept; MSG_NOMEM. */
int msg_mongo_document(const msg_message *m, const msg_mongo_standing *standing, bson_t *doc,
                       msg_err *err);

/** Read a document, whoever wrote it, into *out, which it initialises; state is as shown at
 *  `now_ms`. `bare`: processed_by stays NULL.
 *  Errors: MSG_NOMEM; MSG_CORRUPT no ObjectId as _id. */
int msg_mongo_message(const bson_t *doc, int64_t now_ms, bool bare, msg_message *out, msg_err *err);

/** Append a value as the field `key`. Errors: MSG_TOOBIG, MSG_NOMEM. */
int msg_mongo_append_value(bson_t *doc, const char *key, const msg_value *v, msg_err *err);
/** Return the type that must be stored beside that field, or NULL for plain text and NULL. */
const char *msg_mongo_value_type(const msg_value *v);
/** Read such a field into *v, which must be empty. Returns false when memory is out. */
bool msg_mongo_read_value(const bson_iter_t *it, const char *type, msg_value *v);

/* ---- small things for the other files ---- */

static inline void msg_mongo_oid_to(const msg_oid *id, bson_oid_t *out) {
  bson_oid_init_from_data(out, id->b);
}
static inline void msg_mongo_append_oid(bson_t *doc, const char *key, const msg_oid *id) {
  bson_oid_t oid;
  msg_mongo_oid_to(id, &oid);
  bson_append_oid(doc, key, -1, &oid);
}
/** The ObjectId of a field; false: absent or another type. */
bool msg_mongo_get_oid(const bson_t *doc, const char *key, msg_oid *out);
/** A number of any type, or a date, at a dotted path; dflt where there is none. */
int64_t msg_mongo_get_int(const bson_t *doc, const char *path, int64_t dflt);
/** Returns the size of a stored document. A projection of it has that size in "sq_bytes". */
static inline size_t msg_mongo_document_bytes(const bson_t *doc) {
  return (size_t)msg_mongo_get_int(doc, "sq_bytes", doc->len);
}
/** Text at a dotted path, borrowed; NULL where there is none. */
const char *msg_mongo_get_text(const bson_t *doc, const char *path);
/** Puts *items before the first item of the array at a dotted path; false where there is none. */
bool msg_mongo_get_array(const bson_t *doc, const char *path, bson_iter_t *items);

#endif
