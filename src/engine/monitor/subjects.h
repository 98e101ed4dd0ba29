/* subjects.h - the topics that a diagnosis examines, and how it reads the first jobs of all of them
 * with one query. Owner thread only. */
#ifndef MSG_ENGINE_MONITOR_SUBJECTS_H
#define MSG_ENGINE_MONITOR_SUBJECTS_H

#include "engine/monitor/evidence.h"

/* The failures of a topic are estimated from this many jobs or runs. */
enum { MSG_SUBJECT_ROWS_MAX = 200 };
/* A server ranks all jobs of the topics that share a query. For a topic with more jobs than this,
 * that takes longer than the round trips of its own query, which stops early. */
enum { MSG_SUBJECT_SHARED_MAX = 2000 };

typedef struct msg_reasons {
  int64_t failed, unknown_tasks;
  int64_t first_sent_ms; /* This is the earliest send among the unknown tasks. */
} msg_reasons;

typedef struct msg_subject {
  msg_evidence e;
  const struct survey *survey;
  msg_reasons delayed, ready; /* These count the first jobs in each of the two states. */
  msg_reasons hidden;         /* This counts the unknown tasks behind the first delayed jobs. */
  msg_message follower;       /* This is the oldest job that nothing but its group holds back. */
  int64_t counted;            /* The current question about a rate has counted so many jobs. */
  int wanted;                 /* The current listing gives the topic at most so many more rows. */
} msg_subject;

typedef struct msg_subjects {
  msg_subject *at;
  size_t n, cap;
} msg_subjects;

/* A question examines the first jobs of each topic that it concerns. */
typedef struct msg_question {
  msg_filter filter; /* It names no topic. Its limit applies only to a query for one topic. */
  bool of_group;     /* The group of each topic's follower replaces the terms of the filter. */
  int most;          /* It examines at most so many jobs of a topic. */
  /* Returns how many of the topic's jobs can match, or 0 to leave the topic out. */
  int64_t (*jobs)(const msg_subject *);
  /* Receives a borrowed job, and returns MSG_NOTFOUND if that job does not count. */
  int (*note)(msg_subject *, const msg_message *job);
} msg_question;

/** Sort the topics by name, which the next two functions need. */
void msg_subjects_sort(msg_subjects *all);
/** Return the topic of this name, or NULL. */
msg_subject *msg_subjects_find(const msg_subjects *all, const char *name);
/** Ask about all topics with one query, and with one more for each very large topic. */
int msg_subjects_ask(const msg_subjects *all, msg_session *session, const msg_question *q,
                     msg_err *err);

#endif
