#include "model/dependency.h"

#include "base/str.h"

enum msg_decision msg_dependency_decide(bool has_unfinished, bool has_dead, bool runs_on_failure) {
  if (has_dead && !runs_on_failure)
    return MSG_DECISION_FAIL;
  return has_unfinished ? MSG_DECISION_WAIT : MSG_DECISION_RELEASE;
}

char *msg_dependency_reason(const char *set, const msg_oid *member) {
  char hex[MSG_OID_HEX + 1];
  msg_str reason = MSG_STR_INIT;
  msg_oid_hex(member, hex);
  msg_str_appendf(&reason, "job %s of the set '%s' is dead", hex, set);
  return msg_str_take(&reason);
}
