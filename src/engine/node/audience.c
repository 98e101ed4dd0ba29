#include "engine/node/audience.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "engine/node/node_int.h"
#include "store/subscriptions.h"

#define PAUSE_MS 25 /* between two looks for answers */

/* One topic or recipient of a message that is about to be put. */
struct checking {
  msg_use *u;
  const msg_call *call;
  msg_session *session;
  const msg_message *m;
  const char *name;
  bool topic, reached;
};

/* --- what is remembered -------------------------------------------------------------------- */

static msg_whom *find_locked(msg_whom *list, size_t n, const char *name, bool topic) {
  for (size_t i = 0; i < n; i++)
    if (list[i].name && list[i].topic == topic && strcmp(list[i].name, name) == 0)
      return &list[i];
  return NULL;
}

/* False: it is there already, or memory is out. */
static bool note_locked(msg_whom *list, size_t n, size_t *next, const struct checking *c,
                        int64_t until_ms) {
  msg_whom *known = find_locked(list, n, c->name, c->topic);
  if (known) {
    known->until_ms = until_ms;
    return false;
  }
  char *name = msg_strdup(c->name);
  if (!name)
    return false;
  msg_whom *slot = &list[(*next)++ % n];
  msg_free(slot->name);
  *slot = (msg_whom){name, c->topic, until_ms};
  return true;
}

/* A store that has to ask others is not asked again for a while. */
static bool is_granted(const struct checking *c) {
  msg_node *node = c->u->node;
  if (!msg_store_has(c->session->store, MSG_CAP_ASK_LISTENERS))
    return false;
  msg_mutex_lock(node->mtx);
  const msg_whom *known = find_locked(node->audience.reached, MSG_REACHED_MAX, c->name, c->topic);
  bool granted = known && msg_clock_mono_ms() < known->until_ms;
  msg_mutex_unlock(node->mtx);
  return granted;
}

static void note_reached(const struct checking *c) {
  msg_node *node = c->u->node;
  msg_audience *a = &node->audience;
  int64_t for_ms = 1000 * c->u->policy->settings.registry_update_interval_s;
  msg_mutex_lock(node->mtx);
  msg_whom *missed = find_locked(a->missed, MSG_MISSED_MAX, c->name, c->topic);
  if (missed) {
    msg_free(missed->name);
    missed->name = NULL;
  }
  if (msg_store_has(c->session->store, MSG_CAP_ASK_LISTENERS))
    note_locked(a->reached, MSG_REACHED_MAX, &a->reached_next, c, msg_clock_mono_ms() + for_ms);
  msg_mutex_unlock(node->mtx);
}

bool msg_node_missed(msg_node *node, size_t i, char *name, size_t size, bool *topic) {
  bool found = false;
  msg_mutex_lock(node->mtx);
  for (size_t k = 0; k < MSG_MISSED_MAX && !found; k++) {
    const msg_whom *w = &node->audience.missed[k];
    if (!w->name || i-- > 0)
      continue;
    snprintf(name, size, "%s", w->name);
    *topic = w->topic;
    found = true;
  }
  msg_mutex_unlock(node->mtx);
  return found;
}

/* --- what the store knows ------------------------------------------------------------------ */

/* Nobody is handed his own broadcasts. A code that is not MSG_OK ends the listing. */
static int note_listener(void *arg, const msg_listener *row) {
  struct checking *c = arg;
  c->reached = row->alive && strcmp(row->node, c->u->node->id) != 0 &&
               msg_pattern_match_text(row->pattern, c->name);
  return c->reached ? MSG_EXISTS : MSG_OK;
}

static int note_participant(void *arg, const msg_participant *row) {
  struct checking *c = arg;
  bool listed = strcmp(row->node, c->name) == 0;
  c->reached = listed && row->alive;
  return listed ? MSG_EXISTS : MSG_OK;
}

/* Returns the pid in a name that automatic_id in node.c has made, or else 0. */
static int pid_in(const char *name) {
  char pid[10], random[11];
  for (const char *at = strchr(name, '-'); at; at = strchr(at + 1, '-')) {
    int end = 0;
    if (sscanf(at, "-%9[0-9]-%10[0-9]%*[0-9]%n", pid, random, &end) == 2 && end > 0 && !at[end])
      return (int)strtol(pid, NULL, 10);
  }
  return 0;
}

static void note_open_node(msg_node *node, void *arg) {
  struct checking *c = arg;
  c->reached = c->reached || (strcmp(node->id, c->name) == 0 && !atomic_load(&node->shut));
}

/* A local node with an automatic name is no participant after its first send. It counts as alive
 * unless it is known to have ended, which cannot be known of another container's node. */
static void look_for_unannounced(struct checking *c) {
  const char *host = msg_process_host();
  size_t n = strlen(host);
  int pid = pid_in(c->name);
  if (pid == 0)
    return;
  if (strncmp(c->name, host, n) != 0 || c->name[n] != '-')
    c->reached = true;
  else if (pid == msg_process_pid())
    msg_nodes_each(c->session->store, note_open_node, c);
  else
    c->reached = msg_process_exists(pid);
}

static int look(struct checking *c, msg_err *err) {
  int rc = c->topic
               ? MSG_STORE(c->u, c->session, membership.listeners, note_listener, c, err)
               : MSG_STORE(c->u, c->session, membership.presence_list, note_participant, c, err);
  if (rc == MSG_OK && !c->topic && msg_session_is_local(c->session))
    look_for_unannounced(c);
  return rc == MSG_EXISTS ? MSG_OK : rc;
}

static int look_for_subscription(struct checking *c, msg_err *err) {
  msg_subscriptions *set = NULL;
  int rc = msg_subscriptions_load(c->session, NULL, &set, err);
  c->reached = msg_subscriptions_match(set, NULL, c->name);
  msg_subscriptions_release(set);
  return rc;
}

/* --- asking -------------------------------------------------------------------------------- */

static int64_t patience_ms(const msg_settings *s) {
  int64_t ms = 1000 * s->registry_update_interval_s;
  return ms < s->write_timeout_ms ? ms : s->write_timeout_ms;
}

static int pause(const struct checking *c, msg_err *err) {
  msg_clock_sleep_ms(PAUSE_MS);
  if (atomic_load(&c->u->node->shut))
    return msg_err_set(err, MSG_SHUTDOWN, "send on '%s': node closed: open it again with msg_open",
                       msg_show(c->m->topic).s);
  if (msg_call_interrupted(c->call))
    return msg_err_set(err, MSG_INTERRUPTED, "send on '%s': interrupted before anything was sent",
                       msg_show(c->m->topic).s);
  return MSG_OK;
}

/* Until it is reached, all have answered, or patience is over. */
static int ask(struct checking *c, msg_err *err) {
  msg_oid id = msg_oid_new();
  size_t silent = 0;
  int64_t end_ms = msg_clock_mono_ms() + patience_ms(&c->u->policy->settings);
  int rc =
      MSG_STORE(c->u, c->session, membership.ask_listeners, &c->u->actor, &id, true, &silent, err);
  while (rc == MSG_OK && !c->reached && silent > 0 && msg_clock_mono_ms() < end_ms) {
    rc = pause(c, err);
    if (rc == MSG_OK)
      rc = MSG_STORE(c->u, c->session, membership.ask_listeners, &c->u->actor, &id, false, &silent,
                     err);
    if (rc == MSG_OK)
      rc = look(c, err);
  }
  return rc;
}

/* --- checking ------------------------------------------------------------------------------ */

static int refuse(const struct checking *c, msg_err *err) {
  if (c->topic)
    return msg_err_set(err, MSG_MISUSE,
                       "send on '%s': nobody alive listens to this topic: let a node listen first, "
                       "send what shall wait by msg_enqueue, or set registry_check_topics to "
                       "'warn'",
                       msg_show(c->name).s);
  return msg_err_set(err, MSG_MISUSE,
                     "send on '%s': recipient '%s' is not alive: see table msg_participants, start "
                     "it first, or set registry_check_recipients to 'warn'",
                     msg_show(c->m->topic).s, msg_show(c->name).s);
}

/* Each once, until it is reached. */
static void warn(const struct checking *c) {
  msg_node *node = c->u->node;
  char text[256];
  msg_mutex_lock(node->mtx);
  bool new = note_locked(node->audience.missed, MSG_MISSED_MAX, &node->audience.missed_next, c, 0);
  msg_mutex_unlock(node->mtx);
  if (!new || !c->call->warn)
    return;
  if (c->topic)
    snprintf(text, sizeof text, "node '%.80s' sent to topic '%.80s', to which nobody listens",
             msg_show(node->id).s, msg_show(c->name).s);
  else
    snprintf(text, sizeof text, "node '%.80s' sent to '%.80s', which is not alive",
             msg_show(node->id).s, msg_show(c->name).s);
  c->call->warn(text);
}

static int check(struct checking *c, const char *name, bool topic, const char *how, msg_err *err) {
  bool throws = strcmp(how, "throw") == 0;
  if (strcmp(how, "ignore") == 0)
    return MSG_OK;
  c->name = name;
  c->topic = topic;
  c->reached = false;
  if (is_granted(c))
    return MSG_OK;
  int rc = look(c, err);
  if (rc == MSG_OK && !c->reached && topic)
    rc = look_for_subscription(c, err);
  if (rc == MSG_OK && !c->reached && msg_store_has(c->session->store, MSG_CAP_ASK_LISTENERS))
    rc = ask(c, err);
  if (rc != MSG_OK)
    return rc;
  if (c->reached)
    note_reached(c);
  else if (throws)
    return refuse(c, err);
  else
    warn(c);
  return MSG_OK;
}

/* An offline send cannot ask the store. Within a transaction of the host's the write comes
 * first, so that what is read is not stale when it follows. */
int msg_audience_check(msg_use *u, const msg_call *call, msg_session *session, const msg_message *m,
                       msg_err *err) {
  const msg_settings *s = &u->policy->settings;
  struct checking c = {.u = u, .call = call, .session = session, .m = m};
  if (!s->registry_enabled || (s->offline && call->buffered))
    return MSG_OK;
  int rc = msg_session_lock(session, err);
  if (rc != MSG_OK || strcmp(m->topic, MSG_TOPIC_STATUS) == 0)
    return rc;
  if (msg_message_is_broadcast(m))
    rc = check(&c, m->topic, true, msg_settings_registry_check_topics(s), err);
  for (size_t i = 0; rc == MSG_OK && i < m->recipient_count; i++)
    if (strcmp(m->recipients[i], u->node->id) != 0)
      rc = check(&c, m->recipients[i], false, msg_settings_registry_check_recipients(s), err);
  return rc;
}
