#include "store/admin.h"

#include "model/options.h"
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

int64_t msg_update_min_delete_at(const msg_update *u, const msg_message *m, int64_t now_ms) {
  const int64_t ttl_ms = u->has_ttl ? u->ttl_ms : m->ttl_ms;
  const int64_t due_ms = u->has_deliver_at ? u->deliver_at_ms
                         : u->makes_ready  ? 0
                                           : m->deliver_at_ms;
  /* Programs give a short ttl to let a message expire now, even a delayed one. */
  const bool is_lengthened = u->has_ttl && m->ttl_ms > 0 && ttl_ms >= m->ttl_ms;
  if (!u->keeps_alive || (!is_lengthened && due_ms <= m->deliver_at_ms) || ttl_ms <= 0 ||
      ttl_ms > MSG_DURATION_MAX_MS || due_ms > MSG_TIME_MAX_MS)
    return 0;
  const bool revives = u->makes_ready && m->state == MSG_STATE_DEAD;
  return revives || due_ms >= (u->has_ttl ? now_ms + ttl_ms : m->delete_at_ms) ? due_ms + ttl_ms
                                                                               : 0;
}
