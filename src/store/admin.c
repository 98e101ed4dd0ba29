#include "store/admin.h"

#include "model/options.h"
#include "store/session.h"

int msg_find_take_first(msg_find *find, msg_message *out, msg_err *err) {
  const int rc = find->ops->find_next(find, out, err);
  find->ops->find_close(find);
  return rc;
}

int msg_find_by_id(msg_session *s, msg_filter filter, const msg_oid *id, msg_message *out,
                   msg_err *err) {
  msg_find *find;
  filter.ids = (msg_oid[]){*id};
  filter.id_count = 1;
  const int rc = s->ops->admin.find(s, &filter, &find, err);
  return rc == MSG_OK ? msg_find_take_first(find, out, err) : rc;
}

int msg_each_job(msg_session *session, const msg_filter *filter,
                 int (*fn)(void *arg, const msg_message *job), void *arg, msg_err *err) {
  msg_find *find;
  msg_message job;
  int rc = session->ops->admin.find(session, filter, &find, err);
  if (rc != MSG_OK)
    return rc;
  while (rc == MSG_OK && (rc = find->ops->find_next(find, &job, err)) == MSG_OK) {
    rc = fn(arg, &job);
    msg_message_clear(&job);
  }
  find->ops->find_close(find);
  return rc == MSG_NOTFOUND ? MSG_OK : rc;
}

int64_t msg_update_min_delete_at(const msg_update *u, const msg_message *m, int64_t now_ms) {
  const int64_t ttl_ms = u->has_ttl ? u->ttl_ms : m->ttl_ms;
  const int64_t due_ms = u->has_deliver_at ? u->deliver_at_ms
                         : u->makes_ready  ? 0
                                           : m->deliver_at_ms;
  if (!u->keeps_alive || ttl_ms <= 0 || ttl_ms > MSG_DURATION_MAX_MS || due_ms > MSG_TIME_MAX_MS)
    return 0;
  /* A wait for a signal may have no end, and its job becomes a dead letter when it expires. */
  if (u->has_ttl && !m->signal)
    return due_ms > now_ms ? due_ms + ttl_ms : 0;
  const int64_t delete_at_ms = u->has_ttl ? now_ms + ttl_ms : m->delete_at_ms;
  return due_ms > m->deliver_at_ms && due_ms >= delete_at_ms ? due_ms + ttl_ms : 0;
}

msg_message msg_update_result(const msg_update *u, const msg_message *m, int64_t now_ms) {
  msg_message r = *m;
  if (u->content_fields & MSG_FIELD_BIT(TOPIC))
    r.topic = u->content->topic;
  if (u->content_fields & MSG_FIELD_BIT(VALUE))
    r.value = u->content->value;
  if (u->content_fields & MSG_FIELD_BIT(MAP))
    r.map = u->content->map;
  if (u->has_priority)
    r.priority = u->priority;
  const bool revives = u->makes_ready && m->state == MSG_STATE_DEAD;
  if (revives) {
    r.state = m->wait_for ? MSG_STATE_BLOCKED : MSG_STATE_READY;
    r.attempts = 0;
    r.reason = NULL;
    r.sender_deletes = false;
  }
  const bool is_free = r.state == MSG_STATE_READY || r.state == MSG_STATE_DELAYED;
  if (u->has_deliver_at || (u->makes_ready && is_free && m->deliver_at_ms > now_ms)) {
    r.deliver_at_ms = u->has_deliver_at ? u->deliver_at_ms : now_ms;
    r.delay_ms = 0;
  }
  if (is_free)
    r.state = r.deliver_at_ms > now_ms ? MSG_STATE_DELAYED : MSG_STATE_READY;
  if (u->has_ttl) {
    r.ttl_ms = u->ttl_ms;
    r.timing_out = u->ttl_ms > 0;
  }
  if (u->has_ttl || revives) {
    const int64_t from_ms = revives && r.deliver_at_ms > now_ms ? r.deliver_at_ms : now_ms;
    const bool expires = r.timing_out && r.ttl_ms > 0 && r.state != MSG_STATE_DEAD;
    r.delete_at_given = false;
    r.delete_at_ms = expires ? msg_clock_add(from_ms, r.ttl_ms) : MSG_NEVER;
  }
  const int64_t min_delete_at_ms = msg_update_min_delete_at(u, m, now_ms);
  if (r.delete_at_ms < min_delete_at_ms)
    r.delete_at_ms = min_delete_at_ms;
  return r;
}

bool msg_expect_is_met(msg_expect expect, const msg_message *m, enum msg_state state) {
  msg_oid token;
  return msg_expect_admits(expect, state) && (m->exclusive || !expect.is_job) &&
         (expect.sent_ms == 0 || expect.sent_ms == m->timestamp_ms) &&
         msg_content_matches(m, expect.content) &&
         (msg_oid_is_zero(&expect.token) ||
          (msg_oid_parse(m->token, &token) && msg_oid_cmp(&token, &expect.token) == 0));
}
