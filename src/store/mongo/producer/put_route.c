#include "store/mongo/producer/put_route.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/lease_migration.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/producer/validate.h"

bool msg_mongo_is_later(const msg_mongo_session *s, const msg_message *m, int64_t now_ms) {
  return m->wait_for || (m->deliver_at_ms > m->timestamp_ms &&
                         m->deliver_at_ms + msg_mongo_clock_offset_ms(s->store) > now_ms);
}

static msg_mongo_route *route_to(msg_mongo_routes *r, msg_mongo_place *p) {
  for (size_t i = r->n; i-- > 0;) /* mostly the last one */
    if (r->at[i].place == p)
      return &r->at[i];
  if (msg_grow(&r->at, &r->cap, r->n + 1, sizeof *r->at) != MSG_OK)
    return NULL;
  r->at[r->n] = (msg_mongo_route){.place = p};
  return &r->at[r->n++];
}

static int add(msg_mongo_routes *r, msg_mongo_place *p, msg_put *item, msg_err *err) {
  msg_mongo_route *to = route_to(r, p);
  if (!to || msg_grow(&to->items, &to->cap, to->n + 1, sizeof *to->items) != MSG_OK)
    return msg_err_nomem(err);
  to->items[to->n++] = item;
  return MSG_OK;
}

static int route_item(const msg_mongo_session *s, msg_put *item, msg_mongo_routes *r,
                      msg_err *err) {
  const msg_message *m = item->message;
  msg_mongo_places to = {0};
  /* A Java node would run a dead letter that is inserted into its lane. An event has the state
   * DEAD only in memory, to pass it on to its jobs (unflagged.c), so it keeps its collection. */
  const bool is_dead_letter = m->exclusive && m->state == MSG_STATE_DEAD;
  const bool is_hidden = is_dead_letter || msg_mongo_is_later(s, m, r->now_ms);
  int rc = msg_mongo_places_put(s, m, is_hidden, &to, err);
  /* Without a transaction, the first send may have reached only some of several lanes. */
  bool stored = item->repeated && (s->store->replicated || to.n == 1);
  for (size_t k = 0; rc == MSG_OK && !stored && k < to.n; k++)
    rc = add(r, to.at[k], item, err);
  msg_mongo_places_clear(&to);
  return rc;
}

int msg_mongo_routes_of(const msg_mongo_session *s, msg_put *items, size_t n, msg_mongo_routes *out,
                        msg_err *err) {
  int rc = MSG_OK;
  *out = (msg_mongo_routes){.now_ms = msg_mongo_now_ms(s->store)};
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    rc = route_item(s, &items[i], out, err);
  if (rc != MSG_OK)
    msg_mongo_routes_clear(out);
  return rc;
}

int msg_mongo_routes_add_jobs(const msg_mongo_session *s, msg_fanout *jobs, msg_mongo_routes *r,
                              msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < jobs->n; i++)
    rc = route_item(s, &jobs->jobs[i].put, r, err);
  return rc;
}

void msg_mongo_routes_clear(msg_mongo_routes *r) {
  for (size_t i = 0; i < r->n; i++)
    msg_free(r->at[i].items);
  msg_free(r->at);
  *r = (msg_mongo_routes){0};
}

/* Those of one topic follow each other, mostly. */
static int admit(const msg_mongo_session *at, msg_mongo_use *u, const msg_mongo_route *r,
                 msg_err *err) {
  int rc = MSG_OK;
  const char *last = "";
  for (size_t i = 0; rc == MSG_OK && i < r->n; i++) {
    const char *topic = r->items[i]->message->topic;
    if (strcmp(topic, last) != 0)
      rc = msg_mongo_place_admit(at, u, topic, err);
    last = topic;
  }
  return rc;
}

static bool has_groups(const msg_mongo_route *r) {
  for (size_t i = 0; i < r->n; i++)
    if (r->items[i]->message->group && r->items[i]->message->exclusive)
      return true;
  return false;
}

int msg_mongo_routes_ready(const msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_routes *r,
                           msg_err *err) {
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < r->n; i++) {
    msg_mongo_session at = msg_mongo_session_at(s, r->at[i].place);
    bool grouped = has_groups(&r->at[i]);
    if (grouped)
      msg_mongo_need_groups(&at);
    for (size_t k = 0; k < r->at[i].n; k++)
      if (r->at[i].items[k]->message->replaces || r->at[i].items[k]->message->keeps)
        msg_mongo_need_keys(&at);
    for (size_t k = 0; rc == MSG_OK && k < r->at[i].n; k++) {
      const msg_message *m = r->at[i].items[k]->message;
      u->upload_bytes += msg_message_bytes(m);
      rc = msg_mongo_check_transactions(s->store, m, err);
      if (rc == MSG_OK && msg_message_uses_sets(m))
        msg_mongo_need_sets(&at);
      if (rc == MSG_OK && m->keeps) /* A finished job must not suppress the send. */
        rc = msg_mongo_migrate_leases(s, u, err);
    }
    if (rc == MSG_OK)
      rc = msg_mongo_indexes(&at, u, err);
    if (rc == MSG_OK && grouped)
      rc = msg_mongo_check_groups(&at, err);
    if (rc == MSG_OK)
      rc = admit(&at, u, &r->at[i], err);
  }
  return rc;
}
