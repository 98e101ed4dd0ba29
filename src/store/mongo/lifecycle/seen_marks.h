/* seen_marks.h - what this process handed out and the server does not know yet. A message is in
 * here for its node from the moment one of its threads takes it until a majority has the mark,
 * which the store's marker thread writes after the hand-out. If the process dies before, the
 * message is handed out once more. Inside a transaction of the host, the hand-out counts only from
 * the commit on (engine/receive/seen.h). */
#ifndef MSG_MONGO_SEEN_MARKS_H
#define MSG_MONGO_SEEN_MARKS_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/format/query.h"

/* A node at a place; one with nothing goes. */
typedef struct msg_mongo_seer {
  struct msg_mongo_seer *next;
  char *node;
  struct msg_mongo_mark {
    msg_oid id; /* first: msg_oid_place */
    enum msg_mongo_mark_state {
      MSG_MONGO_TAKEN,  /* by a thread, which looks at it */
      MSG_MONGO_HELD,   /* until the host's transaction ends */
      MSG_MONGO_HANDED, /* out: for the marker */
      MSG_MONGO_WRITING /* by the marker */
    } state;
    bool deletes;      /* the message goes after processing */
    msg_oid hold;      /* This is set in the state MSG_MONGO_HELD. */
    uint64_t number;   /* of the hand-out, in the store */
    int64_t handed_ms; /* monotonic */
  } * at;              /* by their ids */
  size_t n, cap;
} msg_mongo_seer;

/** Take those that no other thread of the node has: mine[i]. Errors: MSG_NOMEM none was taken. */
int msg_mongo_marks_take(msg_mongo_session *s, const char *node, const msg_list *list, bool *mine,
                         msg_err *err);
/** Of those that were taken these are won, whose marks are to be written; the others are free
 *  again. */
void msg_mongo_marks_hand_out(msg_mongo_session *s, const char *node, const msg_list *list,
                              const bool *mine, const bool *won);
/** This is the store's end_hold. */
void msg_mongo_marks_end_hold(msg_store *store, const msg_oid *hold, bool committed);
/** Copies the sorted ids of a node's marks into empty lists: the held ones into *held, and the
 *  others into *out, which may be the same list. A message that a later query finds has its mark
 *  already, or is one of these. Errors: MSG_NOMEM. */
int msg_mongo_marks_copy(msg_mongo_session *s, const char *node, msg_mongo_ids *out,
                         msg_mongo_ids *held, msg_err *err);

/* Who has seen what. */
typedef struct msg_mongo_seen_by {
  msg_texts nodes;
  msg_mongo_ids ids;
  bool deletes;
} msg_mongo_seen_by;

typedef struct msg_mongo_seen_list {
  msg_mongo_place *place; /* NULL: empty */
  msg_mongo_seen_by *at;
  size_t n, cap;
} msg_mongo_seen_list;

/** Returns the marks of the next collection that has some to write, at most `max` of a node. Nodes
 *  that have seen the same share an entry. *full says that there are more. A pass over the
 *  collections ends when receipts.next_place becomes NULL. The caller holds the store's mtx. */
void msg_mongo_marks_gather_locked(msg_mongo_store *store, size_t max, msg_mongo_seen_list *out,
                                   bool *full);
/** They are written; or not, and wait again. Holds: the store's mtx. */
void msg_mongo_marks_written_locked(const msg_mongo_seen_list *l, bool written);
void msg_mongo_seen_list_clear(msg_mongo_seen_list *l);
void msg_mongo_seers_free(msg_mongo_place *p);

/* ---- seen_marker.c ---- */

/** The msg_mongo_task that writes one batch of receipts. */
bool msg_mongo_marks_try_locked(msg_mongo_store *store, int64_t *next_ms);

/** Wait until what was handed out is marked in this queue, at most for write_timeout_ms: for verbs
 *  that show who has seen what. */
void msg_mongo_seen_flush(msg_mongo_session *s);
/** The same wait with a timeout of the caller's choice. */
void msg_mongo_seen_flush_within(msg_mongo_session *s, int64_t timeout_ms);

#endif
