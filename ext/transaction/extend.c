#include "ext/transaction/extend.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "ext/connection/state.h"
#include "ext/transaction/nodes.h"
#include "store/session.h"

/* A lease as it was before the call. */
struct lease {
  msg_oid id; /* first, so that leases compare as ids */
  char token[MSG_OID_HEX + 1];
  bool extended;
  int64_t until_ms;
};

struct leases {
  size_t n;
  struct lease at[];
};

static int by_id(const void *a, const void *b) {
  return msg_oid_cmp(a, b);
}

/* Reads the current leases of the items into `out`, which has room for n, in the order of ids. */
static int read_leases(msg_session *s, const msg_settle_item *items, size_t n, struct leases *out,
                       msg_err *err) {
  msg_filter filter;
  msg_find *find = NULL;
  msg_message m;
  int rc = MSG_OK;
  msg_filter_init(&filter);
  filter.states = 1U << MSG_STATE_CLAIMED;
  filter.bare = true;
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = msg_filter_add_id(&filter, &items[i].id);
  if (rc == MSG_OK)
    rc = s->ops->admin.find(s, &filter, &find, err);
  else
    msg_err_nomem(err);
  msg_filter_clear(&filter);
  if (rc != MSG_OK)
    return rc;
  while (out->n < n && (rc = find->ops->find_next(find, &m, err)) == MSG_OK) {
    struct lease *lease = &out->at[out->n++];
    *lease = (struct lease){.id = m.id, .until_ms = m.until_ms};
    memcpy(lease->token, m.token, sizeof lease->token);
    msg_message_clear(&m);
  }
  find->ops->find_close(find);
  qsort(out->at, out->n, sizeof *out->at, by_id);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

/* Makes one store call for each run of leases with the same end. After a failure the remaining
 * leases stay extended, which at worst delays a redelivery. */
static void restore_leases(const msg_batch *batch) {
  const struct leases *leases = batch->data;
  msg_opened *o = batch->opened;
  msg_settings settings;
  msg_actor actor;
  if (!o || !leases || leases->n == 0 || msg_opened_actor(o, &settings, &actor, NULL) != MSG_OK)
    return;
  msg_settle_item *items = msg_alloc(leases->n * sizeof *items);
  int rc = items ? MSG_OK : MSG_NOMEM;
  for (size_t i = 0; rc == MSG_OK && i < leases->n;) {
    msg_settle how = {.verb = MSG_SETTLE_EXTEND, .until_ms = leases->at[i].until_ms};
    int64_t left_ms = how.until_ms - msg_clock_now_ms();
    size_t n = 0;
    how.lease_ms = left_ms > 0 ? left_ms : 1;
    for (; i < leases->n && leases->at[i].until_ms == how.until_ms; i++)
      if (leases->at[i].extended)
        items[n++] = (msg_settle_item){.id = leases->at[i].id, .token = leases->at[i].token};
    if (n > 0) {
      msg_node_count(o->node, MSG_STAT_STORE_CALLS, 1);
      rc = o->session->ops->settle(o->session, &actor, &how, items, n, NULL);
    }
  }
  msg_free(items);
  msg_settings_clear(&settings);
}

int msg_extend_in_transaction(msg_connection *c, msg_opened *o, msg_call *call,
                              const msg_settle *how, msg_settle_item *items, size_t n,
                              msg_err *err) {
  size_t position = c->outbox.n;
  int rc = msg_outbox_enter(c, o, restore_leases, NULL, 0, err);
  if (rc != MSG_OK)
    return rc;
  if (c->outbox.n == position) /* The host's authorizer ignored the marker. */
    return msg_node_settle(o->node, call, how, items, n, err);
  struct leases *leases = msg_zalloc(sizeof *leases + n * sizeof *leases->at);
  if (!leases)
    return msg_err_nomem(err);
  c->outbox.at[position].data = leases;
  msg_node_count(o->node, MSG_STAT_STORE_CALLS, 1);
  rc = read_leases(call->session, items, n, leases, err);
  if (rc == MSG_OK)
    rc = msg_node_settle(o->node, call, how, items, n, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    struct lease *lease = bsearch(&items[i].id, leases->at, leases->n, sizeof *lease, by_id);
    if (lease && items[i].done)
      lease->extended = true;
  }
  return rc;
}
