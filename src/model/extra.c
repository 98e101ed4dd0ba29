#include "model/extra.h"

#include <string.h>

#include "base/str.h"
#include "model/json.h"

int msg_extra_check_local(const char *extra, msg_err *err) {
  const char *object = msg_json_parse(extra, strlen(extra));
  if (!object || *object != '{')
    return msg_err_set(err, MSG_INVALID, "extra is no JSON object: %s", msg_show(extra).s);
  const char *map = msg_json_member(object, "\"map_value\"");
  const char *additional = msg_json_member(object, "\"additional\"");
  for (msg_json_item item = {0}; msg_json_next(object, &item);)
    if (item.value != map && item.value != additional)
      return msg_err_set(err, MSG_INVALID,
                         "extra has the class or the fields of a Java subclass, which the local "
                         "store cannot keep: use MongoDB, or leave extra out: %s",
                         msg_show(extra).s);
  return MSG_OK;
}
