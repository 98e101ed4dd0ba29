/* scan.h - the queries of one browse. The server narrows and sorts, and each returned message
 * is checked against the filter again.
 *
 * The server orders equal keys by _id, which consists of seconds, process and counter. The seq
 * leaves out the process. Messages with equal keys and seconds are therefore a tie, which the
 * caller must put in order. */
#ifndef MSG_MONGO_SCAN_H
#define MSG_MONGO_SCAN_H

#include "model/filter.h"
#include "store/mongo/catalog/place_merge.h"
#include "store/mongo/lifecycle/locks.h"

enum { MSG_MONGO_FIRST_BATCH = 101 };

typedef struct msg_mongo_scan {
  msg_mongo_session *s;
  msg_mongo_use u;
  int64_t now_ms;
  msg_mongo_places places;
  msg_mongo_locks locks; /* These are the locks of Java nodes. */
  msg_mongo_rows rows;
  bson_t *search;     /* Unless this is NULL, each query has this filter of search_query.h. */
  msg_oid last;       /* This is the id of the last document that was read. */
  int64_t read, most; /* The current query has read so many documents, and reads at most so many. */
} msg_mongo_scan;

/* A part of the documents, chosen so that an index finds it. */
typedef struct msg_mongo_part {
  bson_t *query; /* NULL selects every document. */
  bool may_wait; /* Some documents may have sq.deliver_at. */
} msg_mongo_part;

/** Borrows a client, and finds the collections and locks that matter to `f`. The caller ends the
 *  scan also after an error. */
int msg_mongo_scan_begin(msg_mongo_scan *scan, msg_mongo_session *s, const msg_filter *f,
                         msg_err *err);
/** Returns one part that has all messages of `f`. The caller destroys its query. */
int msg_mongo_scan_whole(msg_mongo_scan *scan, const msg_filter *f, msg_mongo_part *out,
                         msg_err *err);
/** Replaces the current query. `most` is INT64_MAX for no limit. The scan must have a place. */
int msg_mongo_scan_query(msg_mongo_scan *scan, const msg_filter *f, const msg_mongo_part *part,
                         int64_t most, msg_err *err);
/** Tells whether the server may prefer the index of the ids, for its order, to one that finds the
 *  part. It does so if the first MSG_MONGO_FIRST_BATCH matches are old, and then reads all other
 *  documents too. The caller should query only that many, and then call msg_mongo_scan_rest. */
bool msg_mongo_scan_may_read_all(const msg_mongo_scan *scan, const msg_filter *f,
                                 const msg_mongo_part *part);
/** Replaces the current query by one for the documents of the part that follow the last one. */
int msg_mongo_scan_rest(msg_mongo_scan *scan, const msg_filter *f, const msg_mongo_part *part,
                        msg_err *err);
/** Reads the next message that `f` admits. Errors: MSG_NOTFOUND after the last. */
int msg_mongo_scan_next(msg_mongo_scan *scan, const msg_filter *f, msg_message *out, msg_err *err);
/** This may be called twice, and on a zeroed scan. */
void msg_mongo_scan_end(msg_mongo_scan *scan);

bool msg_mongo_scan_ties(const msg_filter *f, const msg_message *a, const msg_message *b);

/** Reads the first f->limit messages in such an order into an empty list (scan_first.c). */
int msg_mongo_scan_first(msg_mongo_scan *scan, const msg_filter *f, msg_list *out, msg_err *err);

#endif
