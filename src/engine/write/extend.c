#include "engine/write/extend.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "engine/outbox/writes.h"
#include "engine/write/route.h"

struct lease {
  msg_oid id; /* This comes first, so that leases compare as ids. */
  char token[MSG_OID_HEX + 1];
  bool extended;
  int64_t until_ms;
};

struct msg_leases {
  size_t n;
  struct lease at[]; /* They are sorted by id. */
};

static int read_leases(msg_channel *channel, const msg_settle_item *items, size_t n,
                       msg_leases **out, msg_err *err) {
  msg_list claims = MSG_LIST_INIT;
  msg_node_count(channel->node, MSG_STAT_STORE_CALLS, 1);
  int rc = msg_channel_read_claims(channel, items, n, &claims, err);
  msg_leases *leases = msg_zalloc(sizeof *leases + claims.n * sizeof *leases->at);
  for (size_t i = 0; leases && i < claims.n; i++) {
    struct lease *lease = &leases->at[leases->n++];
    *lease = (struct lease){.id = claims.at[i].id, .until_ms = claims.at[i].until_ms};
    memcpy(lease->token, claims.at[i].token, sizeof lease->token);
  }
  msg_list_clear(&claims);
  *out = leases;
  if (leases)
    return rc;
  msg_err_nomem(err);
  return MSG_NOMEM;
}

int msg_extend_undoably(msg_node *node, msg_call *call, const msg_settle *how,
                        msg_settle_item *items, size_t n, msg_leases **before, msg_err *err) {
  int rc = read_leases(call->channel, items, n, before, err);
  if (rc != MSG_OK || (rc = msg_node_settle(node, call, how, items, n, err)) != MSG_OK)
    return rc;
  msg_leases *leases = *before;
  for (size_t i = 0; i < n; i++) {
    struct lease *lease =
        bsearch(&items[i].id, leases->at, leases->n, sizeof *lease, msg_oid_order);
    if (lease && items[i].done)
      lease->extended = true;
  }
  return MSG_OK;
}

/* Each run of leases with the same end takes one store call. */
static int restore(msg_use *u, msg_session *session, const msg_leases *before,
                   msg_settle_item *items) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < before->n;) {
    struct msg_unit_settle run = {
        .how = {.verb = MSG_SETTLE_EXTEND, .until_ms = before->at[i].until_ms}, .items = items};
    int64_t left_ms = run.how.until_ms - msg_clock_now_ms();
    run.how.lease_ms = left_ms > 0 ? left_ms : 1;
    for (; i < before->n && before->at[i].until_ms == run.how.until_ms; i++)
      if (before->at[i].extended)
        items[run.n++] = (msg_settle_item){.id = before->at[i].id, .token = before->at[i].token};
    if (run.n > 0)
      rc = msg_route_store(u, session, &(msg_unit){.settles = &run, .settle_count = 1}, NULL);
  }
  return rc;
}

void msg_extend_undo(msg_node *node, msg_session *session, const msg_leases *before) {
  msg_use u;
  msg_settle_item *items = before->n > 0 ? msg_alloc(before->n * sizeof *items) : NULL;
  if (items && msg_use_begin(&u, node, NULL) == MSG_OK) {
    restore(&u, session, before, items);
    msg_use_end(&u);
  }
  msg_free(items);
}
