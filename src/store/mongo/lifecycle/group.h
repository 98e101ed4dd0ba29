/* group.h - FIFO groups: of each the oldest message is the head, which alone may be claimed. */
#ifndef MSG_MONGO_GROUP_H
#define MSG_MONGO_GROUP_H

#include "store/mongo/catalog/group_presence.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/work.h"
#include "store/mongo/format/query.h"

typedef struct msg_mongo_groups {
  struct msg_mongo_group {
    char *topic, *group;
    bool head;             /* it has one, as far as was looked */
    int64_t not_before_ms; /* The least sq.sent that puts a new message at its end. */
  } * at;                  /* sorted by topic, then group */
  size_t n, cap;
} msg_mongo_groups;

/** Add one, if it is not there. Returns its place until the next is added; NULL: no memory. */
struct msg_mongo_group *msg_mongo_groups_add(msg_mongo_groups *g, const char *topic,
                                             const char *group);
void msg_mongo_groups_clear(msg_mongo_groups *g);
/** This msg_mongo_row_fn adds the group of a document, if it has one, to a msg_mongo_groups. */
int msg_mongo_groups_add_of(void *groups, const bson_t *doc, msg_err *err);
/** Add the groups of the messages that match. */
int msg_mongo_groups_find(msg_mongo_session *s, msg_mongo_use *u, const bson_t *filter,
                          msg_mongo_groups *g, msg_err *err);

/** Set `head` of the groups (at least one) in which a new message must begin as a follower: those
 *  that have a head, or followers of which one is to be it; maybe others too. Promote them
 *  after the insert. */
int msg_mongo_groups_occupied(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                              msg_err *err);
/** Set `not_before_ms` of the groups (at least one) to `from_ms` or later. This reads outside of
 *  any transaction, whose snapshot could lack what was committed through another mongos. */
int msg_mongo_groups_find_ends(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                               int64_t from_ms, msg_err *err);
/** Make the oldest waiting message of each group its head where it has none; sets `head` of the
 *  others. One call if all have a head, else two and one for each 100 without. */
int msg_mongo_groups_promote(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                             msg_err *err);
/** The groups of these messages, then as above. One call when none has a group. */
int msg_mongo_groups_after(msg_mongo_session *s, msg_mongo_use *u, const msg_oid *ids, size_t n,
                           msg_err *err);
/** Older messages came back to these groups: they go before a head that nobody holds. */
int msg_mongo_groups_reorder(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_groups *g,
                             msg_err *err);
/** Heads that Java nodes have processed let their groups go on. *moved: how many. */
int msg_mongo_groups_pass(msg_mongo_session *s, msg_mongo_use *u, int *moved, msg_err *err);
/** Groups that lost their head without anybody's doing: found and given one. */
int msg_mongo_groups_repair(msg_mongo_session *s, msg_mongo_use *u, msg_err *err);
/** Takes the result of a step that the repair repeats. If the server has refused it, this keeps the
 *  reason for the doctor and returns MSG_OK, so that it fails no claim. */
int msg_mongo_groups_drop_refusal(msg_mongo_session *s, const msg_mongo_use *u, int rc,
                                  const msg_err *err);

#endif
