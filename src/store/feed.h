/* feed.h - a change feed reports what happens to the messages of a queue, and writes nothing.
 *
 * An adapter only reports what it finds, and may repeat itself. The engine remembers the jobs, and
 * derives the events of msg_watch from the differences (engine/monitor/traffic.h). */
#ifndef MSG_STORE_FEED_H
#define MSG_STORE_FEED_H

#include "base/err.h"
#include "store/types.h"

typedef struct msg_session msg_session;
typedef struct msg_feed msg_feed;

enum msg_feed_kind {
  MSG_FEED_WAITING, /* The job has no claim of ours, and is not dead. */
  MSG_FEED_CLAIMED, /* `actor` holds the claim that since_ms and attempts identify. */
  MSG_FEED_DONE,
  MSG_FEED_DEAD,
  MSG_FEED_STORED,   /* `message` has arrived at `place`. It may have been moved or copied there. */
  MSG_FEED_DELETED,  /* The message has left `place`. */
  MSG_FEED_TOPIC,    /* The job has this topic now. */
  MSG_FEED_LOCKED,   /* The Java node `actor` has locked the job. */
  MSG_FEED_UNLOCKED, /* That lock is gone. */
  MSG_FEED_MARKED,   /* The job's processed_by names `actor`. */
  MSG_FEED_UNMARKED, /* It names no node any more. */
  MSG_FEED_GAP,      /* `text` says what the feed has missed. */
  MSG_FEED_LOST      /* It says why the feed cannot go on. The engine then opens another. */
};

/* All pointers are borrowed, but the sink may take the contents of `message`. */
typedef struct msg_feed_change {
  enum msg_feed_kind kind;
  msg_oid id;
  int64_t at_ms;
  int64_t place; /* This is a local message's seq, or a hash of its collection. It is not 0. */
  msg_message *message;
  const char *topic; /* Unless this is NULL, the engine can begin to follow an unknown job. */
  const char *actor, *text;
  /* With STORED, these two precede every claim that is to be reported. With WAITING, `attempts` is
   * the job's count, if the adapter needs msg_feed_job.refunded. */
  int64_t since_ms;
  int32_t attempts;
} msg_feed_change;

/* What the engine remembers of a job. */
typedef struct msg_feed_job {
  msg_oid id;
  enum msg_feed_kind state; /* This is one of the first four kinds. */
  int64_t place;            /* On a server, this is 0 for a job that is older than the feed. */
  int64_t since_ms;         /* These two identify the latest claim, or precede the next one. */
  int32_t attempts;
  int32_t refunded; /* A snooze or a redrive has lowered the job's count by this much since then. */
} msg_feed_job;

typedef struct msg_feed_sink {
  void (*report)(struct msg_feed_sink *, const msg_feed_change *);
  /** Returns a copy of the remembered jobs that are not done, which the caller frees. It is NULL
   *  when memory is out. A store without a log compares these jobs with its rows. */
  msg_feed_job *(*list)(struct msg_feed_sink *, size_t *n);
  bool is_full;   /* The sink sets this to make the feed stop soon. */
  bool is_behind; /* The feed sets this if it may have more changes ready. */
} msg_feed_sink;

struct msg_feed_ops {
  /** Begins to follow the queue. The feed may leave out topics that the pattern does not match.
   *  Errors: MSG_UNSUPPORTED if the server has no change streams. */
  int (*open)(msg_session *, const msg_settings *, const msg_pattern *, msg_feed **out, msg_err *);
  /** Reports the next changes, for which it waits at most wait_ms without holding a lock. Any
   *  session on the feed's queue may call this. After an error, the next call continues. */
  int (*read)(msg_session *, msg_feed *, int64_t wait_ms, msg_feed_sink *, msg_err *);
};

/* The first member of an adapter's feed, which must be closed before its store. */
struct msg_feed {
  void (*close)(msg_feed *);
};

#endif
