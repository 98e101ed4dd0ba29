#include "engine/monitor/traffic_table.h"

#include "base/mem.h"

static size_t bucket_of(const msg_oid *id) {
  return (size_t)(msg_oid_hash(id) % MSG_TRAFFIC_BUCKETS);
}

static struct msg_traffic_list *list_of(msg_traffic_table *t, const msg_traffic_entry *e) {
  return msg_traffic_is_finished(e) ? &t->finished : &t->unfinished;
}

static void leave_list(msg_traffic_table *t, msg_traffic_entry *e) {
  struct msg_traffic_list *list = list_of(t, e);
  *(e->older ? &e->older->newer : &list->oldest) = e->newer;
  *(e->newer ? &e->newer->older : &list->newest) = e->older;
  list->n--;
}

static void join_list(msg_traffic_table *t, msg_traffic_entry *e) {
  struct msg_traffic_list *list = list_of(t, e);
  if (list->n == MSG_TRAFFIC_JOBS_MAX) {
    t->forgotten += list == &t->unfinished;
    msg_traffic_remove(t, list->oldest);
  }
  e->older = list->newest;
  e->newer = NULL;
  *(e->older ? &e->older->newer : &list->oldest) = e;
  list->newest = e;
  list->n++;
}

msg_traffic_entry *msg_traffic_find(const msg_traffic_table *t, const msg_oid *id) {
  msg_traffic_entry *e = t->buckets[bucket_of(id)];
  while (e && msg_oid_cmp(&e->job.id, id) != 0)
    e = e->next_in_bucket;
  return e;
}

msg_traffic_entry *msg_traffic_add(msg_traffic_table *t, const msg_feed_job *job) {
  msg_traffic_entry *e = msg_alloc(sizeof *e), **bucket = &t->buckets[bucket_of(&job->id)];
  if (!e)
    return NULL;
  *e = (msg_traffic_entry){.job = *job, .next_in_bucket = *bucket};
  *bucket = e;
  join_list(t, e);
  return e;
}

void msg_traffic_set_state(msg_traffic_table *t, msg_traffic_entry *e, enum msg_feed_kind state) {
  leave_list(t, e);
  e->job.state = state;
  join_list(t, e);
}

void msg_traffic_remove(msg_traffic_table *t, msg_traffic_entry *e) {
  msg_traffic_entry **link = &t->buckets[bucket_of(&e->job.id)];
  while (*link != e)
    link = &(*link)->next_in_bucket;
  *link = e->next_in_bucket;
  leave_list(t, e);
  msg_free(e->topic);
  msg_free(e->owner);
  msg_free(e);
}

void msg_traffic_clear(msg_traffic_table *t) {
  while (t->unfinished.oldest)
    msg_traffic_remove(t, t->unfinished.oldest);
  while (t->finished.oldest)
    msg_traffic_remove(t, t->finished.oldest);
}
