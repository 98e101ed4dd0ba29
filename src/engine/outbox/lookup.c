#include "engine/outbox/lookup.h"

#include <stdlib.h>

#include "base/sort.h"

int msg_lookup_messages(msg_session *session, const msg_settle_item *items, size_t n,
                        unsigned states, bool locks, msg_list *out, msg_err *err) {
  msg_filter filter;
  msg_find *find = NULL;
  msg_filter_init(&filter);
  filter.states = states;
  filter.bare = true;
  filter.ignores_locks = !locks;
  filter.unused = MSG_FIELDS_PAYLOAD;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_filter_add_id(&filter, &items[i].id);
  rc = rc == MSG_OK ? session->ops->admin.find(session, &filter, &find, err) : msg_err_nomem(err);
  msg_filter_clear(&filter);
  if (!find)
    return rc;
  msg_message m;
  while (rc == MSG_OK && (rc = find->ops->find_next(find, &m, err)) == MSG_OK) {
    bool wanted = (states & 1U << m.state) != 0;
    msg_message *slot = wanted ? msg_list_add(out) : NULL;
    if (slot) {
      *slot = m;
      continue;
    }
    rc = wanted ? msg_err_nomem(err) : MSG_OK;
    msg_message_clear(&m);
  }
  find->ops->find_close(find);
  msg_sort(out->at, out->n, sizeof *out->at, msg_oid_order);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

const msg_message *msg_lookup_find(const msg_list *sorted, const msg_oid *id) {
  return sorted->n ? bsearch(id, sorted->at, sorted->n, sizeof *sorted->at, msg_oid_order) : NULL;
}
