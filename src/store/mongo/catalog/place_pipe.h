/* place_pipe.h - aggregations over the places of a queue, as one. Private to store/mongo. */
#ifndef MSG_MONGO_PLACE_PIPE_H
#define MSG_MONGO_PLACE_PIPE_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"

/* The members up to `project` apply at each place, in this order. All documents are borrowed, and
 * only `places` and `match` are required. If there are several places, or the only one is a lane,
 * each row then gets two fields: "sq_at" is its place's index, and "sq_lane" is true for a lane. */
typedef struct msg_mongo_pipe {
  const msg_mongo_places *places; /* This list is not empty. */
  bool locks;                     /* The pipeline reads the locks instead of the messages. */
  const bson_t *match;
  const bson_t *each; /* A $limit among these stages only saves work, and may be left out. */
  bool joins_lock;    /* Each row gets the array "sq_lock", which has its lock if there is one. */
  bool one;           /* Each place gives at most one row. */
  const bson_t *project; /* This projection lists the fields to keep. */
  const bson_t *stages;  /* These stages run on the rows of all places. */
} msg_mongo_pipe;

/** Returns the whole pipeline, which must run on the collection of the first place. */
bson_t *msg_mongo_pipe_build(const msg_mongo_pipe *p);
/** Runs it by msg_mongo_each, but outside any transaction, which could not have a $unionWith. */
int msg_mongo_pipe_each(const msg_mongo_pipe *p, msg_mongo_use *u, const char *what,
                        msg_mongo_row_fn row, void *arg, msg_err *err);
/** The place that a row is from. */
msg_mongo_place *msg_mongo_pipe_place(const msg_mongo_places *places, const bson_t *doc);

#endif
