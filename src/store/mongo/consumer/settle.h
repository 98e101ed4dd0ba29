/* settle.h - a batch of claims to settle, taken apart: shared by settle and apply. */
#ifndef MSG_MONGO_SETTLE_H
#define MSG_MONGO_SETTLE_H

#include "store/mongo/format/change.h"
#include "store/mongo/lifecycle/ending.h"

/* Items that one update settles: same token, or none. */
typedef struct msg_mongo_part {
  const char *token; /* borrowed; NULL: the owner's name */
  size_t first, n;   /* into ids */
} msg_mongo_part;

typedef struct msg_mongo_parts {
  msg_settle_item **items; /* by token and id */
  msg_oid *ids;            /* the same order */
  size_t item_count;
  msg_mongo_part *at;
  size_t n;
} msg_mongo_parts;

/** Sort the items; none is done yet. Errors: MSG_NOMEM. */
int msg_mongo_parts_of(msg_settle_item *items, size_t n, msg_mongo_parts *out, msg_err *err);
void msg_mongo_parts_clear(msg_mongo_parts *p);
/** Match the jobs of one part while their claim holds, unless they have a batch lease (lease.h). */
void msg_mongo_append_theirs(bson_t *filter, const msg_mongo_parts *p, const msg_mongo_part *part,
                             const char *node, enum msg_settle_verb verb);
/** Describe one part's settlement. The caller adds `what`, the filter, the change and its mark. */
msg_mongo_ending msg_mongo_ending_of(const msg_mongo_parts *p, const msg_mongo_part *part,
                                     const msg_settle *how);
/** What happens to them. */
bson_t *msg_mongo_change_of(const msg_settle *how, const char *mark, const char *node,
                            int64_t max_attempts);

#endif
