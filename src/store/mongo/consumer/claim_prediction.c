/* claim_prediction.c - saves the query for candidates when single claims work through a backlog.
 *
 * Each such claim notes the job behind its own. Once that has been right a few times in a row, the
 * next claim marks the noted job at once. The command that reads it back also finds the first ready
 * job. If that one should have been delivered earlier, the claim withdraws its mark and starts with
 * a query. Otherwise that job is the next prediction.
 *
 * A sorted findAndModify would save the same round trip. However, competing processes would all
 * write the same job, a claim whose reply is lost would not know which job to release, and only one
 * collection could be searched. */
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/read.h"
#include "store/mongo/consumer/claiming.h"
#include "store/mongo/format/query.h"
#include "store/mongo/membership/watch_interest.h"

/* A wrong prediction costs up to three round trips, and a right one saves one. */
#define HITS_TO_TRUST 3

/* Exchanges the prediction with the one that the process keeps for the claim's pattern. */
static void exchange(const msg_mongo_session *s, const msg_claim *claim, msg_mongo_prediction *p) {
  const msg_mongo_prediction given = *p;
  msg_mutex_lock(s->store->tend->mtx);
  struct msg_mongo_claimed *claimed =
      msg_mongo_claimed_locked(s->store->tend, s->queue, msg_pattern_text(claim->pattern));
  *p = claimed ? claimed->prediction : (msg_mongo_prediction){0};
  if (claimed)
    claimed->prediction = given;
  msg_mutex_unlock(s->store->tend->mtx);
}

/* PoppyDB and a sharded cluster do not read the locks and the jobs with one command. */
void msg_mongo_prediction_take(const msg_mongo_session *s, msg_mongo_claiming *c) {
  const msg_claim *q = c->claim;
  exchange(s, q, &c->prediction);
  c->predicts = q->count == 1 && !q->offered_count && !q->selector.test && !q->max_priority &&
                !msg_mongo_claim_may_be_cut(q) && !s->store->poppydb && !s->store->sharded;
  c->trusts_prediction = c->predicts && c->prediction.hits >= HITS_TO_TRUST;
}

void msg_mongo_prediction_keep(const msg_mongo_session *s, msg_mongo_claiming *c) {
  if (c->next.place)
    exchange(s, c->claim, &c->next);
}

/* A withdrawn mark must leave no trace, which is simplest for a new job without a group. */
static void predict(msg_mongo_claiming *c, const msg_mongo_candidate *job, msg_mongo_session *at,
                    bool was_right) {
  if (job->is_new && !msg_mongo_meets_locks(at))
    c->next = (msg_mongo_prediction){
        at->place, job->id, was_right ? BSON_MIN(c->prediction.hits + 1, HITS_TO_TRUST) : 0};
}

bool msg_mongo_prediction_fits(const msg_mongo_claiming *c) {
  for (size_t i = 0; i < c->spot_count; i++)
    if (c->spots[i].topics.n > MSG_MONGO_TOPICS_MAX)
      return false;
  return true;
}

void msg_mongo_predict_from_picked(msg_mongo_claiming *c) {
  const msg_mongo_candidate *first = c->picked;
  if (c->picked_count == 2 && first[0].spot == first[1].spot && msg_mongo_prediction_fits(c))
    predict(c, &first[1], &c->spots[first->spot].s,
            msg_oid_cmp(&first->id, &c->prediction.id) == 0);
}

/* --- the check after the mark ---------------------------------------------------------------- */

/* The claim's own spot is the first source, because only that one gets the command's hint. The
 * others cannot be searched in order without it, so any ready job there counts as earlier. */
static msg_mongo_source ready_job_at(const void *arg, size_t i) {
  const msg_mongo_claiming *c = arg;
  size_t own = 0;
  while (&c->spots[own].s != c->s)
    own++;
  msg_mongo_claim_spot *spot = &c->spots[(own + i) % c->spot_count];
  msg_mongo_claiming there = *c;
  there.s = &spot->s;
  msg_auto_bson *ready = bson_new();
  msg_mongo_append_ready(ready, &there, spot->topics.at, spot->topics.n);
  bson_t *stages = MSG_BSON([
    {"$match": Doc(ready)},
    If(i == 0) {"$sort": {"priority": 1, "timestamp": 1, "_id": 1}},
    {"$limit": 1},
    If(i == 0) {"$project": {"priority": 1, "timestamp": 1, "sq.attempts": 1, "sq.group": 1}},
    If(i == 0) {"$replaceWith": {"first": "$$ROOT"}},
    If(i > 0) {"$replaceWith": {"elsewhere": true}}]);
  return (msg_mongo_source){spot->s.names.messages, stages};
}

bson_t *msg_mongo_prediction_stages(const msg_mongo_claiming *c) {
  return msg_mongo_unite(ready_job_at, c, 0, c->spot_count).stages;
}

void msg_mongo_prediction_note_row(msg_mongo_claiming *c, const bson_t *row) {
  bson_iter_t it;
  bson_t doc;
  if (!bson_iter_init_find(&it, row, "first") || !BSON_ITER_HOLDS_DOCUMENT(&it)) {
    c->is_ready_elsewhere = true;
    return;
  }
  const bson_value_t *v = bson_iter_value(&it);
  if (bson_init_static(&doc, v->value.v_doc.data, v->value.v_doc.data_len))
    c->first_ready = msg_mongo_candidate_of(&doc);
}

bool msg_mongo_prediction_confirm(msg_mongo_claiming *c, const bson_t *marked) {
  const msg_mongo_candidate job = msg_mongo_candidate_of(marked), *other = &c->first_ready;
  if (c->is_ready_elsewhere ||
      (!msg_oid_is_zero(&other->id) && msg_mongo_candidate_cmp(other, &job) < 0))
    return false;
  predict(c, other, c->s, true);
  return true;
}
