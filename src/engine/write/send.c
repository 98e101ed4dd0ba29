#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "engine/outbox/duplicates.h"
#include "engine/write/keep.h"
#include "engine/write/route.h"
#include "model/extra.h"
#include "model/options.h"
#include "model/subscription.h"

/* Morphium's answer factory: an answer is a little more urgent than its request. */
#define ANSWER_PRIORITY_STEP 10
/* An answer to a request without a lifetime waits seven days to be collected. */
#define ANSWER_TTL_MS INT64_C(604800000)

/* --- filling ------------------------------------------------------------------------------- */

static int check(const msg_message *m, const msg_options *o, msg_err *err) {
  int rc = msg_topic_check(m->topic, err);
  for (size_t i = 0; rc == MSG_OK && i < m->recipient_count; i++)
    rc = msg_node_name_check(m->recipients[i], err);
  if (rc == MSG_OK && m->key)
    rc = msg_key_check("key", m->key, err);
  if (rc == MSG_OK && m->group)
    rc = msg_key_check("group", m->group, err);
  if (rc != MSG_OK)
    return rc;
  if ((m->replaces || m->keeps) && !m->key)
    return msg_err_set(
        err, MSG_INVALID,
        "on_duplicate is '%s', but the message on topic '%s' has no key: give it one",
        m->keeps ? "keep" : "replace", msg_show(m->topic).s);
  if (m->keeps && (!m->exclusive || m->copied))
    return msg_err_set(err, MSG_INVALID,
                       "on_duplicate is 'keep', but the message on topic '%s' is not a new job: "
                       "use msg_enqueue or msg_jobs, and leave out the columns of a copy",
                       msg_show(m->topic).s);
  if (m->group && !m->exclusive && !msg_message_is_event(m))
    return msg_err_set(err, MSG_INVALID,
                       "group '%s' on topic '%s': a group orders jobs, and a direct message, an "
                       "answer, a copy or a message on an internal topic makes none: use "
                       "msg_enqueue, or leave group out",
                       msg_show(m->group).s, msg_show(m->topic).s);
  if (o && o->has_ttl && m->ttl_ms <= 0)
    return msg_err_set(err, MSG_INVALID,
                       "ttl_ms of a message on topic '%s' is %lld: give 1 or more",
                       msg_show(m->topic).s, (long long)m->ttl_ms);
  return MSG_OK;
}

static void fill_times(msg_message *m, const msg_options *o, int64_t now_ms) {
  if (!m->copied)
    m->timestamp_ms = now_ms;
  m->delay_ms = o && o->has_delay ? o->delay_ms : 0;
  if (o && o->has_delay)
    m->deliver_at_ms = msg_clock_add(m->timestamp_ms, o->delay_ms);
  else if (!o || !o->has_deliver_at)
    m->deliver_at_ms = m->timestamp_ms;
}

/* A broadcast dies, an exclusive message waits until it is done, unless told otherwise. Life begins
 * at delivery. */
static void fill_life(msg_message *m, const msg_options *o, int64_t default_ttl_ms) {
  bool given = o && o->has_ttl;
  if (!given)
    m->timing_out = o && o->has_timing_out ? m->timing_out : !m->exclusive;
  else
    m->timing_out = true;
  if (!m->timing_out)
    m->ttl_ms = 0;
  else if (!given)
    m->ttl_ms = default_ttl_ms;
  int64_t birth_ms = m->deliver_at_ms > m->timestamp_ms ? m->deliver_at_ms : m->timestamp_ms;
  bool mortal = m->timing_out && m->state != MSG_STATE_DEAD; /* a dead letter lives on */
  m->delete_at_ms = mortal ? msg_clock_add(birth_ms, m->ttl_ms) : MSG_NEVER;
}

/* What no sender sets: the store's part. */
static void reset_store_fields(msg_message *m) {
  m->seq = 0;
  if (!m->copied) {
    m->state = MSG_STATE_READY;
    m->attempts = 0;
  }
  m->token[0] = '\0';
  m->since_ms = m->until_ms = 0;
}

/* A copy keeps its sender. */
static int fill_sender(msg_use *u, msg_message *m, msg_err *err) {
  if (m->copied && m->sender)
    return MSG_OK;
  if (m->lent) {
    m->sender = u->node->id;
    m->sender_host = (char *)(uintptr_t)msg_process_host();
    return MSG_OK;
  }
  msg_free(m->sender);
  msg_free(m->sender_host);
  m->sender = msg_strdup(u->node->id);
  m->sender_host = msg_strdup(msg_process_host());
  return m->sender && m->sender_host ? MSG_OK : msg_err_nomem(err);
}

static int fill(msg_use *u, msg_message *m, const msg_options *o, msg_err *err) {
  int rc = check(m, o, err);
  if (rc == MSG_OK && m->extra && !msg_store_has(u->node->store, MSG_CAP_SERVER))
    rc = msg_extra_check_local(m->extra, err);
  if (rc != MSG_OK)
    return rc;
  rc = fill_sender(u, m, err);
  if (rc != MSG_OK)
    return rc;
  int64_t now_ms = msg_clock_now_ms();
  m->id_given = !msg_oid_is_zero(&m->id);
  if (!m->id_given)
    m->id = msg_oid_at(now_ms);
  fill_times(m, o, now_ms);
  fill_life(m, o, u->policy->settings.default_ttl_ms);
  reset_store_fields(m);
  return msg_dependency_check(m, o && o->has_on_failure, err);
}

int msg_node_fill(msg_node *node, msg_message *m, const msg_options *options, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = fill(&u, m, options, err);
  msg_use_end(&u);
  return rc;
}

/* --- putting ------------------------------------------------------------------------------- */

/* A claim is another node's only while its lease holds. A late worker may still settle its job. */
static int forget_own_claim(msg_use *u, msg_session *session, msg_put *put, msg_err *err) {
  msg_message job;
  int rc = MSG_STORE(u, session, get, &put->id, &job, err);
  put->existed = rc == MSG_OK && job.state == MSG_STATE_CLAIMED && job.owner &&
                 strcmp(job.owner, u->node->id) != 0;
  if (rc == MSG_OK)
    msg_message_clear(&job);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

static int find_duplicate(msg_use *u, const msg_call *call, msg_put *put, msg_err *err) {
  if (!put->message->key || put->message->replaces)
    return MSG_OK;
  int rc = msg_route_unshare(u, call, &(msg_unit){.puts = put, .put_count = 1}, err);
  if (rc == MSG_OK)
    rc = call->channel ? msg_channel_find_duplicate(call->channel, call, put, err)
                       : MSG_STORE(u, call->session, find_duplicate, put, err);
  return rc == MSG_OK && put->existed && put->claimed ? forget_own_claim(u, call->session, put, err)
                                                      : rc;
}

static int send_one(msg_use *u, const msg_call *call, msg_session *session, const msg_message *m,
                    msg_oid *id, msg_err *err) {
  int rc = msg_store_has(session->store, MSG_CAP_SERVER)
               ? call->session->ops->validate(call->session, m, err)
               : MSG_OK;
  if (rc == MSG_OK && (rc = msg_audience_check(u, call, session, m, err)) == MSG_UNAVAILABLE &&
      call->buffered)
    rc = MSG_OK;
  if (rc != MSG_OK)
    return rc;
  msg_put put = {.message = m, .id = m->id};
  if (m->key)
    put.key_until_ms = msg_clock_add(m->timestamp_ms, u->policy->settings.key_window_ms);
  /* A server sees a buffered send only after the caller has got its id. */
  if (id && call->buffered && m->key && !m->copied) {
    /* The send can commit in an outage, so it does not depend on the answer. */
    if ((rc = find_duplicate(u, call, &put, err)) == MSG_UNAVAILABLE)
      put.existed = put.knows_key = false;
    else if (rc != MSG_OK)
      return rc;
    put.reports_drop = !put.existed && m->exclusive && !m->replaces;
    put.id = put.existed ? put.id : m->id;
  }
  rc = msg_route_write(u, call, session, &(msg_unit){.puts = &put, .put_count = 1}, err);
  if (rc != MSG_OK || (rc = msg_keep_remember(u, call, &put, err)) != MSG_OK)
    return rc;
  msg_node_count(u->node, put.existed ? MSG_STAT_DEDUPLICATED : MSG_STAT_SENT, 1);
  if (id)
    *id = put.id;
  return MSG_OK;
}

int msg_send_one(msg_use *u, const msg_call *call, msg_session *session, const msg_message *m,
                 msg_oid *id, msg_err *err) {
  session->is_optional = call->is_server_optional;
  const int rc = send_one(u, call, session, m, id, err);
  session->is_optional = false;
  return rc;
}

int msg_node_send_one(msg_node *node, msg_call *call, msg_message *m, const msg_options *options,
                      msg_oid *id, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = fill(&u, m, options, err);
  if (rc == MSG_OK)
    rc = msg_send_one(&u, call, call->session, m, id, err);
  msg_use_end(&u);
  return rc;
}

int msg_node_send(msg_node *node, msg_call *call, const msg_message *m, msg_oid *id, msg_err *err) {
  msg_use u;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_send_one(&u, call, call->session, m, id, err);
  msg_use_end(&u);
  return rc;
}

int msg_node_find_duplicate(msg_node *node, msg_call *call, const msg_message *m, msg_oid *id,
                            msg_err *err) {
  msg_use u;
  msg_put put = {.message = m};
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  put.key_until_ms = msg_clock_add(m->timestamp_ms, u.policy->settings.key_window_ms);
  call->session->is_optional = call->is_server_optional;
  rc = find_duplicate(&u, call, &put, err);
  call->session->is_optional = false;
  *id = put.existed ? put.id : (msg_oid){0};
  msg_use_end(&u);
  return rc;
}

/* --- answering ----------------------------------------------------------------------------- */

/* What is asked: from memory if this node was handed it lately, else from the store. */
static int find_request(msg_use *u, msg_call *call, const msg_oid *id, msg_message *out,
                        msg_err *err) {
  msg_node *node = u->node;
  msg_mutex_lock(node->mtx);
  int rc = msg_recent_get(&node->recent, id, out);
  msg_mutex_unlock(node->mtx);
  if (rc == MSG_NOMEM)
    return msg_err_nomem(err);
  if (rc == MSG_OK)
    return MSG_OK;
  /* A read inside BEGIN would fix a snapshot, from which the answer could not wait for the lock. */
  msg_session *session = call->session;
  rc = msg_session_lock(session, err);
  return rc == MSG_OK ? MSG_STORE(u, session, get, id, out, err) : rc;
}

/* Morphium's answer factory, with what the options say on top. o->m becomes the answer, which
 * borrows all its texts, and the flags of `o` are changed to what then counts as given. */
static void build_answer(msg_message *request, const msg_value *value, msg_options *o) {
  msg_message *a = &o->m;
  a->lent = true;
  a->topic = request->topic;
  a->msg = a->msg ? a->msg : request->msg;
  a->value = *value;
  a->recipients = &request->sender;
  a->recipient_count = 1;
  a->in_answer_to = msg_oid_is_zero(&request->origin) ? request->id : request->origin;
  a->exclusive = false;
  if (!o->has_priority)
    a->priority = request->priority < INT32_MIN + ANSWER_PRIORITY_STEP
                      ? INT32_MIN
                      : request->priority - ANSWER_PRIORITY_STEP;
  if (!a->delete_after_processing) {
    /* A collected answer must not take up room for the whole of ANSWER_TTL_MS. */
    a->delete_after_processing =
        request->delete_after_processing || (!request->timing_out && !o->has_delete_after);
    a->delete_after_processing_ms = request->delete_after_processing_ms;
  }
  if (!o->has_ttl && !o->has_timing_out) {
    a->timing_out = o->has_timing_out = true;
    a->ttl_ms = request->timing_out ? request->ttl_ms : ANSWER_TTL_MS;
    o->has_ttl = a->ttl_ms > 0;
  }
}

int msg_send_answer(msg_use *u, const msg_call *call, msg_message *request, const msg_value *value,
                    const msg_options *options, msg_oid *id, msg_err *err) {
  msg_options answer = options ? *options : (msg_options){.m = MSG_MESSAGE_INIT};
  build_answer(request, value, &answer);
  int rc = fill(u, &answer.m, &answer, err);
  if (rc != MSG_OK || (rc = msg_send_one(u, call, call->session, &answer.m, id, err)) != MSG_OK)
    return rc;
  msg_node_count(u->node, MSG_STAT_REPLIES, 1);
  return MSG_OK;
}

int msg_node_reply(msg_node *node, msg_call *call, const msg_oid *id, const msg_value *value,
                   const msg_options *options, msg_oid *out, msg_err *err) {
  msg_use u;
  msg_message request;
  int rc = msg_use_begin(&u, node, err);
  if (rc != MSG_OK)
    return rc;
  rc = find_request(&u, call, id, &request, err);
  if (rc == MSG_OK) {
    rc = msg_send_answer(&u, call, &request, value, options, out, err);
    msg_message_clear(&request);
  }
  msg_use_end(&u);
  return rc;
}
