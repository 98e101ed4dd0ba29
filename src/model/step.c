#include "model/step.h"

#include "base/mem.h"
#include "base/str.h"

int msg_step_copy(msg_step *out, const msg_step *step, msg_err *err) {
  *out = *step;
  out->name = msg_strdup(step->name);
  if (msg_value_copy(&out->result, &step->result) == MSG_OK && out->name)
    return MSG_OK;
  msg_step_clear(out);
  return msg_err_nomem(err);
}

void msg_step_clear(msg_step *step) {
  msg_free((char *)step->name);
  msg_value_clear(&step->result);
  *step = (msg_step){0};
}

int msg_step_exists(void *unused, const msg_step *step, msg_err *err) {
  char id[MSG_OID_HEX + 1];
  (void)unused;
  msg_oid_hex(&step->id, id);
  return msg_err_set(err, MSG_EXISTS,
                     "job '%s' already has the step '%s': roll back, and read its result from "
                     "msg_steps",
                     id, msg_show(step->name).s);
}
