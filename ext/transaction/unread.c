#include "ext/transaction/unread.h"

#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/transaction/beside.h"
#include "ext/transaction/renewing.h"

/* A server has made the claim outside of the host's transaction, so it gets the release at once. */
static void release(msg_connection *c, msg_opened *o, msg_settle_item *items, size_t n) {
  const msg_settle how = {.verb = MSG_SETTLE_RELEASE, .refund = true};
  msg_call call = {.session = o->session, .interrupted = msg_nested_interrupted, .arg = c};
  msg_err ignored = MSG_ERR_INIT;
  c->changes++;
  if (o->schema && msg_connection_call(c, o, MSG_CALL_SETTLE, &call, &ignored) != MSG_OK)
    return;
  msg_beside_ignore_reads(o);
  msg_node_settle(o->node, &call, &how, items, n, &ignored);
}

void msg_unread_release(msg_connection *c, const msg_leased *leased) {
  const msg_list *jobs = leased->jobs;
  msg_opened *o = msg_connection_forked(c) ? NULL : c->nodes;
  while (o && o->serial != leased->node_serial)
    o = o->next;
  size_t unread = 0;
  for (size_t i = 0; i < jobs->n; i++)
    unread += !leased->is_read[i];
  if (!o || (unread == 0 && !o->renewal))
    return;
  /* An interrupt inside a write would roll the host's whole transaction back. */
  const bool is_interrupted = msg_nested_interrupted(c);
  for (size_t i = 0; o->renewal && i < jobs->n; i++) {
    const msg_claim_key key = msg_claim_key_of(&jobs->at[i].id, jobs->at[i].token);
    if (is_interrupted || !leased->is_read[i])
      msg_renewal_note(&key, 1, MSG_CLAIM_ENDED);
  }
  msg_settle_item *items =
      unread > 0 && !is_interrupted ? msg_zalloc(unread * sizeof *items) : NULL;
  if (!items)
    return;
  for (size_t i = 0, k = 0; i < jobs->n; i++)
    if (!leased->is_read[i])
      items[k++] = (msg_settle_item){.id = jobs->at[i].id, .token = jobs->at[i].token};
  msg_connection_unclaimed(c, o, items, unread);
  release(c, o, items, unread);
  msg_free(items);
}
