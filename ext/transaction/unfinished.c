#include "ext/transaction/unfinished.h"

#include <string.h>

#include "base/mem.h"

/* The tokens that the items point to follow them in the same allocation. */
struct msg_unfinished {
  size_t n;
  bool requeue_last;
  msg_settle_item items[];
};

static int release(msg_opened *o, msg_session *session, struct msg_unfinished *claims) {
  msg_call call = {.session = session};
  msg_settle how = {.verb = MSG_SETTLE_RELEASE, .refund = true};
  msg_err err = MSG_ERR_INIT;
  size_t in_place = claims->n - claims->requeue_last;
  int rc = msg_node_settle(o->node, &call, &how, claims->items, in_place, &err);
  if (rc != MSG_OK || !claims->requeue_last)
    return rc;
  how.delay_ms = MSG_DELAY_REQUEUE;
  return msg_node_settle(o->node, &call, &how, claims->items + in_place, 1, &err);
}

int msg_unfinished_open_session(msg_opened *o, msg_session **out) {
  if (msg_opened_refusal(o))
    return MSG_UNSUPPORTED;
  /* A host that is not attached locks the file for itself, so waiting would be useless. */
  return msg_node_open_session(o->node, o->attached ? -1 : 0, out, NULL);
}

static int release_on_new_session(msg_opened *o, struct msg_unfinished *claims) {
  msg_session *session;
  int rc = msg_unfinished_open_session(o, &session);
  if (rc != MSG_OK)
    return rc;
  rc = release(o, session, claims);
  session->ops->session_close(session);
  return rc;
}

void msg_unfinished_give_back(msg_opened *o, const msg_message *jobs, size_t n, size_t suspect,
                              bool uses_host) {
  if (n == 0 || !jobs->token[0])
    return;
  struct msg_unfinished *claims =
      msg_alloc(sizeof *claims + n * (sizeof *claims->items + sizeof jobs->token));
  if (!claims)
    return;
  claims->n = n;
  claims->requeue_last = suspect < n;
  char *token = (char *)(claims->items + n);
  for (size_t i = 0; i < n; i++, token += sizeof jobs->token) {
    memcpy(token, jobs[i].token, sizeof jobs->token);
    size_t at = i == suspect ? n - 1 : i - (i > suspect);
    claims->items[at] = (msg_settle_item){.id = jobs[i].id, .token = token};
  }
  const bool is_released = (uses_host && release(o, o->session, claims) == MSG_OK) ||
                           release_on_new_session(o, claims) == MSG_OK;
  if (!is_released && o->schema && !o->unfinished)
    o->unfinished = claims;
  else
    msg_free(claims);
}

void msg_unfinished_resume(msg_connection *c, msg_opened *o) {
  struct msg_unfinished *claims = o->unfinished;
  if (!claims || !sqlite3_get_autocommit(msg_connection_db(c)))
    return;
  o->unfinished = NULL;
  release(o, o->session, claims);
  msg_free(claims);
}
