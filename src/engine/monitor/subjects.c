#include "engine/monitor/subjects.h"

#include <stdlib.h>
#include <string.h>

#include "base/sort.h"
#include "base/texts.h"

static int compare_name(const void *name, const void *t) {
  return strcmp(name, ((const msg_subject *)t)->e.count.name);
}

static int compare_topics(const void *a, const void *b) {
  return compare_name(((const msg_subject *)a)->e.count.name, b);
}

void msg_subjects_sort(msg_subjects *all) {
  msg_sort(all->at, all->n, sizeof *all->at, compare_topics);
}

msg_subject *msg_subjects_find(const msg_subjects *all, const char *name) {
  return name && all->n > 0 ? bsearch(name, all->at, all->n, sizeof *all->at, compare_name) : NULL;
}

/* A batch holds the topics that share one query. */
typedef struct batch {
  const msg_subjects *all;
  const msg_question *q;
  msg_texts names;
  msg_term groups;
  size_t finished; /* So many of the topics want no more jobs. */
} batch;

static int join_batch(batch *b, msg_subject *t) {
  t->wanted = b->q->most;
  if (b->q->of_group && msg_term_add(&b->groups, msg_value_text(t->follower.group)) != MSG_OK)
    return MSG_NOMEM;
  return msg_texts_add(&b->names, t->e.count.name);
}

static int pass_job(void *arg, const msg_message *job) {
  batch *b = arg;
  msg_subject *t = msg_subjects_find(b->all, job->topic);
  if (!t || t->wanted == 0 || (b->q->of_group && strcmp(job->group, t->follower.group) != 0))
    return MSG_OK;
  int rc = b->q->note(t, job);
  if (rc != MSG_OK)
    return rc == MSG_NOTFOUND ? MSG_OK : rc;
  b->finished += --t->wanted == 0;
  return b->finished < b->names.n ? MSG_OK : MSG_NOTFOUND;
}

static int read_batch(batch *b, msg_session *session, msg_err *err) {
  msg_filter filter = b->q->filter;
  filter.topics = b->names.at;
  filter.topic_count = b->names.n;
  if (b->q->of_group) {
    msg_term_sort(&b->groups);
    filter.terms = &b->groups;
    filter.term_count = 1;
  }
  if (b->names.n > 1) {
    filter.limit = -1;
    /* A topic's first jobs can be in the group that was named for another topic. */
    filter.topic_limit = b->q->of_group || b->q->most > MSG_SUBJECT_ROWS_MAX
                             ? MSG_SUBJECT_SHARED_MAX
                             : MSG_SUBJECT_ROWS_MAX;
  }
  return msg_each_job(session, &filter, pass_job, b, err);
}

/* Asks with one query about those of the topics that have at most `jobs_max` jobs. */
static int ask_together(const msg_subjects *some, msg_session *session, const msg_question *q,
                        int64_t jobs_max, msg_err *err) {
  batch b = {some, q, .groups = {.field = MSG_FIELD_GROUP, .op = MSG_TERM_IN}};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < some->n; i++) {
    int64_t jobs = q->jobs(&some->at[i]);
    if (jobs > 0 && jobs <= jobs_max)
      rc = join_batch(&b, &some->at[i]);
  }
  if (rc == MSG_OK && b.names.n > 0)
    rc = read_batch(&b, session, err);
  msg_texts_clear(&b.names);
  msg_term_clear(&b.groups);
  return rc;
}

/* The local store ignores topic_limit, so only topics that are read whole share its query. */
int msg_subjects_ask(const msg_subjects *all, msg_session *session, const msg_question *q,
                     msg_err *err) {
  int64_t shared_max =
      msg_session_is_local(session) ? MSG_SUBJECT_ROWS_MAX : MSG_SUBJECT_SHARED_MAX;
  int rc = ask_together(all, session, q, shared_max, err);
  for (size_t i = 0; rc == MSG_OK && i < all->n; i++)
    if (q->jobs(&all->at[i]) > shared_max)
      rc = ask_together(&(msg_subjects){&all->at[i], 1, 1}, session, q, INT64_MAX, err);
  return rc;
}
