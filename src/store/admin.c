#include "store/admin.h"

#include "store/session.h"

int msg_find_by_id(msg_session *s, msg_filter filter, const msg_oid *id, msg_message *out,
                   msg_err *err) {
  msg_oid wanted = *id;
  msg_find *find;
  filter.ids = &wanted;
  filter.id_count = 1;
  int rc = s->ops->admin.find(s, &filter, &find, err);
  if (rc != MSG_OK)
    return rc;
  rc = find->ops->find_next(find, out, err);
  find->ops->find_close(find);
  return rc;
}
