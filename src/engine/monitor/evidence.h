/* evidence.h - finds the topics that have a backlog, and reads the facts that can explain it.
 *
 * A topic has a backlog once a job has waited ten seconds, while at least half of its work is
 * failed jobs that wait for a retry, while a job is postponed because its task is unknown, or while
 * a stale claim holds a job. */
#ifndef MSG_ENGINE_MONITOR_EVIDENCE_H
#define MSG_ENGINE_MONITOR_EVIDENCE_H

#include "base/str.h"
#include "store/policy_set.h"
#include "store/store.h"

/* This is what is known of the owner of a stale claim. A later value is the more certain fault. */
enum msg_stale_owner { MSG_OWNER_ALIVE = 1, MSG_OWNER_UNLISTED, MSG_OWNER_DEAD };

typedef struct msg_evidence {
  msg_count count; /* Its `ready` leaves out the broadcasts. */
  int64_t oldest_age_ms;
  const msg_policies *policies;
  msg_topic_policy policy; /* It is merged from `policies`. */
  bool lacks_records;      /* The policies, and what the workers serve, could not be read. */

  bool ready_overdue; /* A ready job has waited too long. */
  bool group_overdue; /* Only a job that is blocked by its group has. */
  msg_message first;  /* This job leads that group. Its id is zero if it was not found. */
  int64_t failed;     /* At least this many jobs have failed and wait for a retry. */
  bool mostly_failed;
  bool expires_unrun; /* An overdue job has waited for four fifths of its lifetime. */
  struct {
    int64_t jobs;          /* At least this many are postponed by workers that lack their task. */
    int64_t oldest_age_ms; /* The first of these was sent so long ago. */
    bool dominate;         /* They are the only backlog, or the larger part of it. */
  } unknown_tasks;
  struct {
    int64_t jobs;        /* At least this many overdue jobs have no recipient that is alive. */
    msg_shown recipient; /* This field and the next describe the oldest of them. */
    int64_t oldest_age_ms;
    bool has_others;        /* These jobs have more than one recipient among them. */
    bool has_other_backlog; /* Another ready job is overdue too. */
  } absent;
  /* These fields describe the oldest job of the most certain stale claims (see stale_owner). */
  struct {
    int64_t jobs; /* This one counts the stale claims of all owners. */
    msg_oid id;
    const char *owner;
    enum msg_stale_owner state;
    int64_t age_ms, left_ms;
  } stale;

  /* Java nodes count nothing and leave no runs, so these rates come from the jobs' documents. */
  struct {
    bool takes_part; /* The other fields are set only if this is true. */
    bool is_working; /* A Java node that is not known to be gone works on the topic. */
    double sent_per_s, ended_per_s; /* The second rate is a lower bound. */
  } java;
  struct {
    int64_t all, done, dead, lost, span_ms;
  } runs; /* These count the attempts that have ended in the last minute. */
  struct {
    int64_t sent, acked, dead, span_ms;
  } samples; /* These count the events of the recent samples. Without any, span_ms is 0. */

  int64_t claims;
  int64_t claims_of_dead_nodes; /* These include old claims of nodes that are no longer listed. */
  bool served;                  /* A live worker has asked for the topic's jobs. */
  bool has_idle_worker;         /* Such a worker holds no claim. */
  const char *busy_with; /* This is the first topic of which such workers hold a claim, or NULL. */
  bool busy_with_more;
  bool has_silent_worker; /* A live node holds claims, but does not say what it serves. */
} msg_evidence;

/* Receives borrowed evidence. A non-zero return stops the listing. */
typedef int (*msg_evidence_fn)(void *arg, const msg_evidence *evidence);

/** List the topics that have a backlog, or only `topic` unless that is NULL. This writes nothing.
 *  Policies, samples and runs that are forbidden or damaged are left out of the evidence. */
int msg_evidence_list(msg_session *session, const char *topic, msg_evidence_fn fn, void *arg,
                      msg_err *err);

#endif
