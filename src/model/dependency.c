#include "model/dependency.h"

#include <string.h>

#include "base/str.h"

enum msg_decision msg_dependency_decide(bool has_unfinished, bool has_dead, bool runs_on_failure) {
  if (has_dead && !runs_on_failure)
    return MSG_DECISION_FAIL;
  return has_unfinished ? MSG_DECISION_WAIT : MSG_DECISION_RELEASE;
}

char *msg_dependency_reason(const char *set, const msg_oid *member, bool is_removed) {
  msg_str reason = MSG_STR_INIT;
  msg_str_appendf(&reason, "job %s of the set '%s' %s", msg_oid_text(member).s, set,
                  is_removed ? "was cancelled" : "is dead");
  return msg_str_take(&reason);
}

int msg_dependency_refuse_lifetime(const char *set, msg_err *err) {
  return msg_err_set(err, MSG_INVALID,
                     "a job that is part_of '%s' cannot have a lifetime, because it would leave "
                     "the set unfinished: leave out ttl_ms, timing_out and delete_at",
                     msg_show(set).s);
}

int msg_dependency_check(const msg_message *m, bool has_on_failure, msg_err *err) {
  if (has_on_failure && !m->wait_for)
    return msg_err_set(err, MSG_INVALID,
                       "option 'on_failure' needs wait_for: name a set, or leave it out");
  if (msg_message_uses_sets(m) && !m->exclusive)
    return msg_err_set(err, MSG_INVALID,
                       "option '%s' needs one owner: add exclusive: true, or use msg_enqueue",
                       m->part_of ? "part_of" : "wait_for");
  if (!m->part_of)
    return MSG_OK;
  if (m->timing_out)
    return msg_dependency_refuse_lifetime(m->part_of, err);
  if (m->key)
    return msg_err_set(err, MSG_INVALID,
                       "a job that is part_of '%s' cannot have a key, because a duplicate would "
                       "not join the set: leave out key",
                       msg_show(m->part_of).s);
  if (m->wait_for && strcmp(m->wait_for, m->part_of) == 0)
    return msg_err_set(err, MSG_INVALID,
                       "a job that is part_of '%s' cannot wait for its own set: give wait_for "
                       "another name",
                       msg_show(m->part_of).s);
  return MSG_OK;
}
