/* claim_hold.c - claims of one process do not race: what one is at, the others leave alone. */
#include "store/mongo/consumer/claiming.h"

size_t msg_mongo_claiming_ask(msg_mongo_claiming *c, size_t count) {
  size_t n = 0;
  msg_mutex_lock(c->s->store->mtx);
  for (size_t i = 0; i < c->spot_count; i++)
    n += c->spots[i].s.place->claiming.n;
  msg_mutex_unlock(c->s->store->mtx);
  return count + n;
}

void msg_mongo_claiming_hold(msg_mongo_claiming *c, size_t count) {
  size_t n = 0;
  msg_claim_batch *request = c->claim->batch, batch = request ? *request : (msg_claim_batch){};
  msg_mutex_lock(c->s->store->mtx);
  for (size_t i = 0; i < c->picked_count && n < count; i++) {
    const msg_mongo_candidate *x = &c->picked[i];
    msg_mongo_ids *held = &c->spots[x->spot].s.place->claiming;
    if (!msg_mongo_ids_insert(held, &x->id))
      continue;
    if (request && !msg_claim_batch_add(&batch, x->sharing, x->bytes)) {
      msg_mongo_ids_remove(held, &x->id);
      break;
    }
    c->picked[n++] = *x;
  }
  msg_mutex_unlock(c->s->store->mtx);
  if (request)
    request->is_cut = msg_claim_batch_is_full(&batch);
  c->picked_count = n;
}

void msg_mongo_claiming_let_go(msg_mongo_claiming *c) {
  if (c->picked_count == 0)
    return;
  msg_mutex_lock(c->s->store->mtx);
  for (size_t i = 0; i < c->picked_count; i++)
    msg_mongo_ids_remove(&c->spots[c->picked[i].spot].s.place->claiming, &c->picked[i].id);
  msg_mutex_unlock(c->s->store->mtx);
  c->picked_count = 0;
}
