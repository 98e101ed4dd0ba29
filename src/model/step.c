#include "model/step.h"

#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "model/topic.h"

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

int msg_step_check_name(const char *kind, const char *name, int max_bytes, msg_err *err) {
  size_t length = strlen(name);
  if (length > 0 && length <= (size_t)max_bytes && msg_utf8_valid(name, length))
    return MSG_OK;
  return msg_err_set(err, MSG_INVALID,
                     "'%s' is not a valid name for a %s: give 1 to %d bytes of UTF-8",
                     msg_show(name).s, kind, max_bytes);
}

int msg_step_exists(void *unused, const msg_step *step, msg_err *err) {
  (void)unused;
  return msg_err_set(err, MSG_EXISTS,
                     "job '%s' already has the step '%s': roll back, and read its result from "
                     "msg_steps",
                     msg_oid_text(&step->id).s, msg_show(step->name).s);
}

int msg_step_refuse_removal(const msg_step *step, msg_err *err) {
  return msg_err_set(err, MSG_MISUSE,
                     "job '%s' is not a dead letter and may rely on its %s '%s', so nothing was "
                     "deleted: limit the DELETE to the ids of dead letters",
                     msg_oid_text(&step->id).s, step->is_signal ? "signal" : "step",
                     msg_show(step->name).s);
}
