#include "engine/coordination/unserved_task.h"

#include <string.h>

#include "engine/node/serving.h"

enum { READ_MAX = 100 }; /* A tick reads no more of a backlog than this many jobs. */

/* A task names its schedule after its topic. */
static bool is_declared_by_task(const char *name, const msg_message *job) {
  static const char PREFIX[] = "tasks.";
  return strncmp(name, PREFIX, strlen(PREFIX)) == 0 && strcmp(name, job->topic) == 0;
}

/* Returns MSG_NOTFOUND unless a ready job has the same arguments, and cannot expire. */
static int find_ready_twin(msg_session *session, const msg_message *job, msg_err *err) {
  msg_filter filter;
  msg_filter_init(&filter);
  filter.topics = (char *[]){job->topic};
  filter.topic_count = 1;
  filter.states = 1U << MSG_STATE_READY;
  filter.jobs = filter.bare = true;
  filter.topic_limit = READ_MAX;
  msg_find *find;
  int rc = session->ops->admin.find(session, &filter, &find, err);
  if (rc != MSG_OK)
    return rc;
  bool is_found = false;
  for (int i = 0; rc == MSG_OK && !is_found && i < READ_MAX; i++) {
    msg_message m = MSG_MESSAGE_INIT;
    rc = find->ops->find_next(find, &m, err);
    is_found = rc == MSG_OK && m.state == MSG_STATE_READY && m.delete_at_ms == MSG_NEVER &&
               msg_value_same(&m.value, &job->value);
    msg_message_clear(&m);
  }
  find->ops->find_close(find);
  return rc == MSG_OK && !is_found ? MSG_NOTFOUND : rc;
}

int msg_unserved_task_check(msg_session *session, const char *name, const msg_message *job,
                            bool *is_covered, msg_err *err) {
  bool has_worker = false;
  int64_t claimed = 0; /* A plain msg_claim does not record what it serves. */
  int rc = is_declared_by_task(name, job) ? find_ready_twin(session, job, err) : MSG_NOTFOUND;
  if (rc == MSG_OK)
    rc = msg_serving_has_worker(session, name, &has_worker, err);
  if (rc == MSG_OK && !has_worker)
    rc = session->ops->flow.claimed(session, &name, 1, &claimed, err);
  *is_covered = rc == MSG_OK && !has_worker && claimed == 0;
  return rc == MSG_NOTFOUND || rc == MSG_AUTH ? MSG_OK : rc;
}
