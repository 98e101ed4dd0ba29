/* check_layout.c - msg_check_layout, by which the packages pass on the warning about layouts. */
#include "engine/outbox/channel.h"
#include "ext/connection/state.h"
#include "ext/functions/functions.h"
#include "ext/host/values.h"

void msg_known_layout_warning(const msg_opened *o, char out[MSG_WARNING_MAX]) {
  out[0] = '\0';
  if (msg_store_has(o->session->store, MSG_CAP_SERVER))
    o->session->ops->membership.layout_warning(o->session, false, out, MSG_WARNING_MAX, NULL);
}

/* A participant learns of other layouts with its heartbeats, and an offline writer must not wait
 * for the server. Only the other nodes ask. */
int msg_run_check_layout(msg_invocation *in, msg_err *err) {
  char warning[MSG_WARNING_MAX];
  msg_opened *o;
  msg_call call;
  int rc = msg_connection_find_node(in->c, NULL, &o, err);
  if (rc != MSG_OK || !o->channel)
    return rc;
  if (!o->read_only && (o->announced || o->channel->settings.offline))
    msg_known_layout_warning(o, warning);
  else if ((rc = msg_connection_call(in->c, o, MSG_CALL_READ, &call, err)) == MSG_OK)
    rc = call.session->ops->membership.layout_warning(call.session, true, warning, sizeof warning,
                                                      err);
  if (rc == MSG_OK && warning[0])
    msg_result_text(in->ctx, warning);
  return rc;
}
