#include "engine/worker/serve.h"

#include "engine/node/node_int.h"

struct awaiting {
  msg_node *node;
  msg_call *call;
  msg_await_options options;
  const msg_claim_options *claim;
  const char *pattern;
  size_t count;
  msg_list found;
};

/* Returns MSG_EXISTS if it received something, which ends the claim's wait. */
static int await_once(void *arg, msg_err *err) {
  struct awaiting *a = arg;
  int rc = msg_node_await(a->node, a->call, a->pattern, 0, a->count, &a->options, &a->found, err);
  if (rc == MSG_OK)
    return MSG_EXISTS;
  return rc == MSG_TIMEOUT ? MSG_OK : rc;
}

static int on_no_job(void *arg, msg_err *err) {
  const struct awaiting *a = arg;
  int rc = await_once(arg, err);
  return rc == MSG_OK && a->claim->on_empty ? a->claim->on_empty(a->claim->on_empty_arg, err) : rc;
}

int msg_serve_receive(msg_node *node, msg_call *call, const char *pattern, size_t count,
                      size_t broadcasts, int64_t lease_ms, int64_t wait_ms,
                      const msg_claim_options *options, bool jobs_first, msg_list *out,
                      msg_err *err) {
  struct awaiting a = {
      .node = node, .call = call, .claim = options, .pattern = pattern, .count = broadcasts};
  a.options = (msg_await_options){.goes_on = wait_ms > 0, .skips_answers = true};
  msg_claim_options claim = *options;
  claim.on_empty = on_no_job;
  claim.on_empty_arg = &a;

  msg_use use;
  msg_look look; /* While it is open, the watch keeps filling the node's inbox. */
  int rc = msg_use_begin(&use, node, err);
  if (rc != MSG_OK)
    return rc;
  msg_look_begin(&look, &use, call);
  if (!jobs_first)
    rc = await_once(&a, err);
  if (rc == MSG_OK)
    rc = msg_node_claim(node, call, pattern, count, lease_ms, wait_ms, &claim, out, err);
  if (rc == MSG_TIMEOUT && a.options.goes_on) { /* The watch may be behind the store. */
    a.options.goes_on = false;
    rc = await_once(&a, err);
    rc = rc == MSG_OK ? MSG_TIMEOUT : rc;
  }
  msg_look_end(&look);
  msg_use_end(&use);
  if (rc != MSG_EXISTS) {
    msg_list_clear(&a.found);
    return rc;
  }
  msg_list_clear(out);
  *out = a.found;
  return MSG_OK;
}
