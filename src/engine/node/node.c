#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "engine/node/node_int.h"
#include "store/closed_nodes.h"

static msg_node *nodes; /* guarded by the registry's lock */

static const char *const STAT_NAMES[MSG_STAT_COUNT] = {
    [MSG_STAT_SENT] = "sent",
    [MSG_STAT_DEDUPLICATED] = "deduplicated",
    [MSG_STAT_AWAITED] = "awaited",
    [MSG_STAT_CLAIMED] = "claimed",
    [MSG_STAT_ACKED] = "acked",
    [MSG_STAT_RELEASED] = "released",
    [MSG_STAT_EXTENDED] = "extended",
    [MSG_STAT_REJECTED] = "rejected",
    [MSG_STAT_LATE] = "late",
    [MSG_STAT_UNDONE] = "undone",
    [MSG_STAT_REQUESTS] = "requests",
    [MSG_STAT_ANSWERS] = "answers",
    [MSG_STAT_TIMEOUTS] = "timeouts",
    [MSG_STAT_REPLIES] = "replies",
    [MSG_STAT_STORE_CALLS] = "store_calls",
    [MSG_STAT_WAKES] = "wakes",
    [MSG_STAT_WRITES_ELIDED] = "writes_elided",
    [MSG_STAT_WRITES_FAILED] = "writes_failed",
    [MSG_STAT_POLICY_READS] = "policy_reads",
    [MSG_STAT_MATCH_LIMIT] = "match_limit_exceeded",
};

/* --- making and freeing -------------------------------------------------------------------- */

/* Containers can share host name, program and pid, so the last number begins with ten random
 * digits. The counter after them keeps the nodes of one process apart. */
static char *automatic_id(void) {
  static atomic_uint last;
  unsigned long long random;
  msg_str s = MSG_STR_INIT;
  msg_process_random(&random, sizeof random);
  msg_str_appendf(&s, "%s-%s-%d-%010llu%u", msg_process_host(), msg_process_program(),
                  msg_process_pid(), random % 10000000000ULL, atomic_fetch_add(&last, 1) + 1);
  return msg_str_take(&s);
}

/* Returns a policy with one reference, or NULL if memory is out. */
static msg_policy *new_policy(const msg_settings *settings) {
  msg_policy *p = msg_zalloc(sizeof *p);
  if (!p || msg_settings_copy(&p->settings, settings) != MSG_OK) {
    msg_free(p);
    return NULL;
  }
  p->refs = 1;
  return p;
}

static void free_policy(msg_policy *p) {
  if (p)
    msg_settings_clear(&p->settings);
  msg_free(p);
}

/* What is left when nobody uses it any more. Half-built ones too. */
static void free_node(msg_node *node) {
  for (size_t i = 0; i < node->listen_count; i++)
    msg_pattern_free(node->listens[i].pattern);
  for (size_t i = 0; i < node->vain_count; i++)
    msg_pattern_free(node->vain[i]);
  msg_pattern_free(node->empty_wait.pattern);
  if (node->cursor)
    msg_cursor_quit(node->cursor, node->changes);
  msg_matches_unref(node->matches.current);
  msg_recent_clear(&node->recent);
  msg_claims_clear(&node->claims);
  for (size_t i = 0; i < MSG_REACHED_MAX; i++)
    msg_free(node->audience.reached[i].name);
  for (size_t i = 0; i < MSG_MISSED_MAX; i++)
    msg_free(node->audience.missed[i].name);
  msg_policy_cache_release(node->policies);
  msg_free(node->estimates.at);
  msg_inbox_clear(&node->inbox);
  msg_free(node->listens);
  msg_free(node->reserved);
  free_policy(node->policy);
  msg_gate_free(node->changes);
  msg_cond_free(node->idle);
  msg_cond_free(node->looked_on);
  msg_mutex_free(node->mtx);
  msg_free(node->queue);
  msg_free(node->id);
  if (node->cursor)
    msg_registry_unref(node->store);
  msg_free(node);
}

static int build(msg_node *node, msg_store *store, const msg_settings *settings, msg_err *err) {
  node->store = store;
  node->process = msg_fork_generation();
  node->opened_at_ms = msg_clock_now_ms();
  node->refs = 1;
  node->automatic = settings->sender_id == NULL;
  node->id = node->automatic ? automatic_id() : msg_strdup(settings->sender_id);
  node->queue = msg_strdup(msg_settings_queue(settings));
  node->mtx = msg_mutex_new();
  node->idle = msg_cond_new();
  node->looked_on = msg_cond_new();
  node->changes = msg_gate_new();
  if (!node->id || !node->queue || !node->mtx || !node->idle || !node->looked_on || !node->changes)
    return msg_err_nomem(err);
  if (!(node->policy = new_policy(settings)))
    return msg_err_nomem(err);
  if ((node->policies = msg_registry_policies(store)))
    node->policies->refs++;
  else if (!(node->policies = msg_policy_cache_new()))
    return msg_err_nomem(err);
  node->cursor = msg_registry_cursor(store);
  if (!node->cursor)
    return msg_err_set(err, MSG_MISUSE, "open node '%s': its store is not registered",
                       msg_show(node->id).s);
  return msg_cursor_join(node->cursor, node->changes) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

/* --- opening and closing ------------------------------------------------------------------- */

/* An open node of this process, with one more reference. */
static msg_node *find_locked(const msg_store *store, const char *id, const char *queue,
                             int process) {
  for (msg_node *n = nodes; n; n = n->next) {
    if (n->process != process || n->store != store || atomic_load(&n->shut) ||
        strcmp(n->id, id) != 0 || strcmp(n->queue, queue) != 0)
      continue;
    n->refs++;
    return n;
  }
  return NULL;
}

/* Links it, unless another thread was faster with the same name: then that one is the result. */
static msg_node *link_node(msg_node *node) {
  msg_global_lock();
  msg_node *other = find_locked(node->store, node->id, node->queue, node->process);
  if (!other) {
    node->next = nodes;
    nodes = node;
  }
  msg_global_unlock();
  return other ? other : node;
}

int msg_node_open(msg_store *store, const msg_settings *settings, msg_node **out, msg_err *err) {
  const char *queue = msg_settings_queue(settings);
  int rc = msg_queue_check(queue, err);
  if (rc == MSG_OK && settings->sender_id)
    rc = msg_node_name_check(settings->sender_id, err);
  if (rc == MSG_OK)
    rc = msg_settings_check(settings, err);
  if (rc != MSG_OK)
    return rc;
  int process = msg_fork_generation();
  msg_global_lock();
  msg_node *node =
      settings->sender_id ? find_locked(store, settings->sender_id, queue, process) : NULL;
  msg_global_unlock();
  if (node) {
    *out = node;
    return MSG_OK;
  }
  node = msg_zalloc(sizeof *node);
  if (!node)
    return msg_err_nomem(err);
  rc = build(node, store, settings, err);
  if (rc == MSG_OK)
    *out = link_node(node);
  if (rc != MSG_OK || *out != node)
    free_node(node);
  return rc;
}

void msg_nodes_each(const msg_store *store, void (*fn)(msg_node *node, void *arg), void *arg) {
  int process = msg_fork_generation();
  msg_global_lock();
  for (msg_node *n = nodes; n; n = n->next)
    if (n->process == process && n->store == store)
      fn(n, arg);
  msg_global_unlock();
}

/* True: it was the last reference, and nobody finds the node any more. */
static bool drop_reference(msg_node *node) {
  msg_global_lock();
  bool last = --node->refs == 0;
  if (last) {
    msg_node **link = &nodes;
    while (*link != node)
      link = &(*link)->next;
    *link = node->next;
  }
  msg_global_unlock();
  return last;
}

void msg_node_close(msg_node *node) {
  if (!node || msg_node_check(node, NULL) != MSG_OK || !drop_reference(node))
    return;
  msg_node_shut(node);
  msg_mutex_lock(node->mtx);
  while (node->calls > 0)
    msg_cond_wait_until(node->idle, node->mtx, MSG_NEVER);
  int attached = node->attached;
  msg_mutex_unlock(node->mtx);
  if (node->automatic && node->may_be_listed)
    msg_closed_nodes_add(node->id);
  msg_cursor_detach(node->cursor, attached);
  free_node(node);
}

void msg_node_shut(msg_node *node) {
  if (msg_node_check(node, NULL) != MSG_OK)
    return;
  atomic_store(&node->shut, true);
  msg_gate_move(node->changes);
}

bool msg_node_is_shut(const msg_node *node) {
  return atomic_load(&node->shut);
}

void msg_node_inherit(msg_node *node) {
  int process = msg_fork_generation();
  msg_global_lock();
  msg_registry_inherit_locked(node->store, node->process, process);
  node->process = process;
  msg_global_unlock();
}

void msg_node_attach(msg_node *node) {
  if (msg_node_check(node, NULL) != MSG_OK)
    return;
  msg_mutex_lock(node->mtx);
  node->attached++;
  msg_mutex_unlock(node->mtx);
  msg_cursor_attach(node->cursor, 1);
}

void msg_node_detach(msg_node *node) {
  if (msg_node_check(node, NULL) != MSG_OK)
    return;
  msg_mutex_lock(node->mtx);
  int n = node->attached > 0 ? 1 : 0;
  node->attached -= n;
  msg_mutex_unlock(node->mtx);
  msg_cursor_detach(node->cursor, n);
}

/* --- calls --------------------------------------------------------------------------------- */

int msg_node_check(const msg_node *node, msg_err *err) {
  if (node->process == msg_fork_generation())
    return MSG_OK;
  return msg_err_set(err, MSG_FORKED,
                     "node '%s' was opened before this process was forked: open the connection and "
                     "the node again in this process",
                     msg_show(node->id).s);
}

static void drop_policy_locked(msg_policy *p) {
  if (--p->refs == 0)
    free_policy(p);
}

static void take_policy_locked(msg_use *u) {
  u->policy = u->node->policy;
  u->policy->refs++;
  u->actor.settings = &u->policy->settings;
}

int msg_use_begin(msg_use *u, msg_node *node, msg_err *err) {
  int rc = msg_node_check(node, err);
  if (rc != MSG_OK)
    return rc;
  if (atomic_load(&node->shut))
    return msg_err_set(err, MSG_MISUSE, "node '%s' is closed: open it again with msg_open",
                       msg_show(node->id).s);
  u->node = node;
  u->actor.node = node->id;
  u->actor.process = msg_process_self();
  u->actor.policies = NULL;
  msg_mutex_lock(node->mtx);
  node->calls++;
  take_policy_locked(u);
  msg_mutex_unlock(node->mtx);
  return MSG_OK;
}

void msg_use_refresh(msg_use *u) {
  msg_mutex_lock(u->node->mtx);
  if (u->policy != u->node->policy) {
    drop_policy_locked(u->policy);
    take_policy_locked(u);
  }
  msg_mutex_unlock(u->node->mtx);
}

void msg_use_end(msg_use *u) {
  msg_node *node = u->node;
  msg_mutex_lock(node->mtx);
  drop_policy_locked(u->policy);
  if (--node->calls == 0)
    msg_cond_broadcast(node->idle);
  msg_mutex_unlock(node->mtx);
}

/* --- names, settings ----------------------------------------------------------------------- */

bool msg_node_is_last(const msg_node *node) {
  msg_global_lock();
  bool last = node->refs == 1;
  msg_global_unlock();
  return last;
}

const char *msg_node_id(const msg_node *node) {
  return node->id;
}

bool msg_node_automatic(const msg_node *node) {
  return node->automatic;
}

msg_store *msg_node_store(const msg_node *node) {
  return node->store;
}

int msg_node_settings(msg_node *node, msg_settings *out, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  if (msg_settings_copy(out, &u.policy->settings) != MSG_OK)
    rc = msg_err_nomem(err);
  msg_use_end(&u);
  return rc;
}

int msg_node_open_session(msg_node *node, int64_t busy_timeout_ms, msg_session **out,
                          msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  msg_settings settings = u.policy->settings;
  if (busy_timeout_ms >= 0)
    settings.busy_timeout_ms = busy_timeout_ms;
  rc = node->store->ops->session_open(node->store, NULL, node->queue, &settings, out, err);
  msg_use_end(&u);
  return rc;
}

static int configure_locked(msg_node *node, const char *name, const msg_value *v, msg_err *err) {
  msg_policy *changed = new_policy(&node->policy->settings);
  if (!changed)
    return msg_err_nomem(err);
  int rc = msg_settings_set(&changed->settings, name, v, false, true, err);
  if (rc != MSG_OK || (rc = msg_settings_check(&changed->settings, err)) != MSG_OK) {
    free_policy(changed);
    return rc;
  }
  drop_policy_locked(node->policy);
  node->policy = changed;
  return MSG_OK;
}

int msg_node_configure(msg_node *node, const char *name, const msg_value *v, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  msg_mutex_lock(node->mtx);
  rc = configure_locked(node, name, v, err);
  msg_mutex_unlock(node->mtx);
  msg_use_end(&u);
  if (rc == MSG_OK)
    msg_gate_move(node->changes);
  return rc;
}

/* --- counters ------------------------------------------------------------------------------ */

const char *msg_stat_name(enum msg_stat s) {
  return (unsigned)s < MSG_STAT_COUNT ? STAT_NAMES[s] : "unknown";
}

int64_t msg_node_stat(msg_node *node, enum msg_stat s) {
  return (unsigned)s < MSG_STAT_COUNT ? atomic_load(&node->stats[s]) : 0;
}

void msg_node_count(msg_node *node, enum msg_stat s, int64_t n) {
  atomic_fetch_add_explicit(&node->stats[s], n, memory_order_relaxed);
}
