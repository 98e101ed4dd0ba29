#include "engine/node/claims.h"

#include <string.h>

#include "base/mem.h"

#define CAPACITY_MIN 16

/* The slot that holds `id`, or the empty one where it belongs. */
static uint32_t *find_slot(const msg_claims *claims, const msg_oid *id) {
  size_t mask = 2 * claims->cap - 1;
  size_t i = (size_t)msg_oid_hash(id) & mask;
  while (claims->slots[i] && msg_oid_cmp(&claims->at[claims->slots[i] - 1].id, id) != 0)
    i = (i + 1) & mask;
  return &claims->slots[i];
}

msg_own_claim *msg_claims_find(const msg_claims *claims, const msg_oid *id) {
  uint32_t slot = claims->n ? *find_slot(claims, id) : 0;
  return slot ? &claims->at[slot - 1] : NULL;
}

static void append(msg_claims *claims, const msg_own_claim *claim) {
  *find_slot(claims, &claim->id) = (uint32_t)claims->n + 1;
  claims->at[claims->n++] = *claim;
}

static bool settled_recently(const msg_claims *claims, const msg_own_claim *claim) {
  return claim->settled_at && claims->settles - claim->settled_at < MSG_CLAIMS_SETTLED;
}

/* Rebuilds the table, at most half full, without the claims that are past the limits. */
static bool make_room(msg_claims *claims) {
  size_t unsettled = 0;
  size_t settled = 0;
  for (size_t i = 0; i < claims->n; i++) {
    unsettled += claims->at[i].settled_at == 0;
    settled += settled_recently(claims, &claims->at[i]);
  }
  size_t excess = unsettled > MSG_CLAIMS_UNSETTLED ? unsettled - MSG_CLAIMS_UNSETTLED : 0;
  msg_claims next = {.cap = CAPACITY_MIN, .settles = claims->settles};
  while (next.cap < 2 * (unsettled - excess + settled))
    next.cap *= 2;
  next.at = msg_alloc(next.cap * sizeof *next.at);
  next.slots = msg_zalloc(2 * next.cap * sizeof *next.slots);
  if (!next.at || !next.slots) {
    msg_claims_clear(&next);
    return false;
  }
  for (size_t i = 0; i < claims->n; i++) {
    const msg_own_claim *claim = &claims->at[i];
    if (!claim->settled_at && excess > 0)
      excess--;
    else if (!claim->settled_at || settled_recently(claims, claim))
      append(&next, claim);
  }
  msg_claims_clear(claims);
  *claims = next;
  return true;
}

void msg_claims_add(msg_claims *claims, const msg_message *m) {
  uint32_t slot = claims->n ? *find_slot(claims, &m->id) : 0;
  msg_own_claim claim = {.id = m->id, .repeated = slot != 0};
  memcpy(claim.token, m->token, sizeof claim.token);
  if (claim.repeated)
    claims->at[slot - 1] = claim;
  else if (claims->n < claims->cap || make_room(claims))
    append(claims, &claim);
}

void msg_claims_settled(msg_claims *claims, const msg_oid *id) {
  msg_own_claim *claim = msg_claims_find(claims, id);
  if (claim)
    claim->settled_at = ++claims->settles;
}

void msg_claims_clear(msg_claims *claims) {
  msg_free(claims->at);
  msg_free(claims->slots);
  *claims = (msg_claims){0};
}
