/* traffic_table.h - the messages that a traffic watch remembers, by id and by age. */
#ifndef MSG_ENGINE_TRAFFIC_TABLE_H
#define MSG_ENGINE_TRAFFIC_TABLE_H

#include "store/feed.h"

enum { MSG_TRAFFIC_JOBS_MAX = 10000, MSG_TRAFFIC_BUCKETS = 1 << 14 };

/* Any other message than a job is WAITING while it is delayed, and then DONE. */
typedef struct msg_traffic_entry {
  msg_feed_job job;
  char *topic, *owner; /* The entry owns these. */
  int64_t sent_ms, expires_ms;
  int64_t changed_ms; /* The job became due or had its last row then. This is 0 if unknown. */
  bool is_job, deletes_when_done;
  bool is_locked; /* The claim is a Java node's lock. */
  bool is_marked; /* That node has marked the job. */
  struct msg_traffic_entry *next_in_bucket, *older, *newer;
} msg_traffic_entry;

/* Each list keeps its newest MSG_TRAFFIC_JOBS_MAX entries. The finished ones serve to recognize a
 * copy of a message, a repeated report and a revival. A zeroed table is empty. */
typedef struct msg_traffic_table {
  struct msg_traffic_list {
    msg_traffic_entry *oldest, *newest;
    size_t n;
  } unfinished, finished;
  size_t forgotten; /* This counts the unfinished entries that have made room for others. */
  msg_traffic_entry *buckets[MSG_TRAFFIC_BUCKETS];
} msg_traffic_table;

msg_traffic_entry *msg_traffic_find(const msg_traffic_table *t, const msg_oid *id);
/** Adds an entry for an id that has none. Returns NULL when memory is out. */
msg_traffic_entry *msg_traffic_add(msg_traffic_table *t, const msg_feed_job *job);
/** Changes the state, and makes the entry the newest of its list. */
void msg_traffic_set_state(msg_traffic_table *t, msg_traffic_entry *e, enum msg_feed_kind state);
void msg_traffic_remove(msg_traffic_table *t, msg_traffic_entry *e);
void msg_traffic_clear(msg_traffic_table *t);

static inline bool msg_traffic_is_finished(const msg_traffic_entry *e) {
  return e->job.state == MSG_FEED_DONE || e->job.state == MSG_FEED_DEAD;
}

#endif
