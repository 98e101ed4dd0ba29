#include "store/mongo/client/events.h"

#include "base/mem.h"

/* The limits bound the memory while nothing can be published. */
enum { IDS_MAX = 1000000, DOCUMENTS_MAX = 100000 };

msg_mongo_event_log *msg_mongo_event_log_new(void) {
  msg_mongo_event_log *log = msg_zalloc(sizeof *log);
  if (log && (log->publishing = msg_mutex_new()))
    return log;
  msg_free(log);
  return NULL;
}

void msg_mongo_event_log_free(msg_mongo_event_log *log) {
  if (!log)
    return;
  msg_mongo_events_clear(&log->noted);
  msg_mongo_events_clear(&log->taken);
  msg_mutex_free(log->publishing);
  msg_free(log);
}

bool msg_mongo_events_empty(const msg_mongo_events *events) {
  size_t n = events->tally.n + events->expired.n;
  for (int i = 0; i < MSG_MONGO_OUTCOMES; i++)
    n += events->settled[i].n;
  return n == 0;
}

void msg_mongo_events_clear(msg_mongo_events *events) {
  msg_tally_clear(&events->tally);
  for (int i = 0; i < MSG_MONGO_OUTCOMES; i++)
    msg_mongo_ids_clear(&events->settled[i]);
  msg_mongo_documents_clear(&events->expired);
}

void msg_mongo_documents_add(msg_mongo_documents *list, const bson_t *doc) {
  if (list->n < DOCUMENTS_MAX &&
      msg_grow(&list->at, &list->cap, list->n + 1, sizeof(bson_t *)) == MSG_OK)
    list->at[list->n++] = bson_copy(doc);
}

void msg_mongo_documents_clear(msg_mongo_documents *list) {
  for (size_t i = 0; i < list->n; i++)
    bson_destroy(list->at[i]);
  msg_free(list->at);
  *list = (msg_mongo_documents){0};
}

int msg_mongo_counters_add(msg_session *base, const msg_tally *t, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  (void)err;
  msg_mutex_lock(s->store->mtx);
  msg_tally_merge(&s->queue->events->noted.tally, t);
  msg_mutex_unlock(s->store->mtx);
  return MSG_OK;
}

void msg_mongo_note_sent(msg_mongo_session *s, const msg_put *items, size_t n) {
  msg_mutex_lock(s->store->mtx);
  for (size_t i = 0; i < n; i++)
    if (!items[i].existed)
      msg_tally_add(&s->queue->events->noted.tally, items[i].message->topic, MSG_FIGURE_SENT, 1);
  msg_mutex_unlock(s->store->mtx);
}

void msg_mongo_note_waits(msg_mongo_session *s, const msg_list *claimed, size_t from) {
  msg_mutex_lock(s->store->mtx);
  msg_tally_add_waits(&s->queue->events->noted.tally, claimed, from);
  msg_mutex_unlock(s->store->mtx);
}

static void note_items(msg_mongo_session *s, enum msg_settle_verb verb,
                       const msg_settle_item *items, size_t n, bool all_done) {
  msg_mongo_ids *ids = s->queue->events->noted.settled;
  switch (verb) {
  case MSG_SETTLE_ACK: ids += MSG_MONGO_ACKED; break;
  case MSG_SETTLE_REJECT: ids += MSG_MONGO_REJECTED; break;
  case MSG_SETTLE_RELEASE: ids += MSG_MONGO_RETURNED; break;
  default: return;
  }
  msg_mutex_lock(s->store->mtx);
  for (size_t i = 0; i < n && ids->n < IDS_MAX; i++)
    if (all_done || items[i].done)
      (void)msg_mongo_ids_add(ids, &items[i].id);
  msg_mutex_unlock(s->store->mtx);
}

void msg_mongo_note_settled(msg_mongo_session *s, enum msg_settle_verb verb,
                            const msg_settle_item *items, size_t n) {
  note_items(s, verb, items, n, false);
}

void msg_mongo_note_applied(msg_mongo_session *s, const msg_unit *unit) {
  msg_mongo_note_sent(s, unit->puts, unit->put_count);
  for (size_t i = 0; i < unit->settle_count; i++)
    note_items(s, unit->settles[i].how.verb, unit->settles[i].items, unit->settles[i].n, true);
}

void msg_mongo_note_returned(msg_mongo_session *s, const msg_mongo_ids *ids) {
  msg_mongo_ids *returned = &s->queue->events->noted.settled[MSG_MONGO_RETURNED];
  msg_mutex_lock(s->store->mtx);
  for (size_t i = 0; i < ids->n && returned->n < IDS_MAX; i++)
    (void)msg_mongo_ids_add(returned, &ids->at[i]);
  msg_mutex_unlock(s->store->mtx);
}

void msg_mongo_note_expired(msg_mongo_session *s, const msg_mongo_documents *docs,
                            int64_t deleted) {
  msg_mutex_lock(s->store->mtx);
  for (size_t i = 0; i < docs->n && (int64_t)i < deleted; i++)
    msg_mongo_documents_add(&s->queue->events->noted.expired, docs->at[i]);
  msg_mutex_unlock(s->store->mtx);
}
