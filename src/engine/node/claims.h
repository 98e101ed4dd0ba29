/* claims.h - the tokens of the claims that a named node made in this process.
 *
 * Several processes may share a sender id, so the name alone cannot tell a worker's expired claim
 * from another process's newer one. A settle without a token therefore uses the token remembered
 * here. Settled claims are kept for a while too: their transaction may roll back, or the caller may
 * settle twice. The node's mutex guards the table. Private to engine/. */
#ifndef MSG_ENGINE_CLAIMS_H
#define MSG_ENGINE_CLAIMS_H

#include "model/message.h"

/* The table keeps at least this many of the latest unsettled and settled claims. */
#define MSG_CLAIMS_UNSETTLED 100000
#define MSG_CLAIMS_SETTLED   1024

typedef struct msg_own_claim {
  msg_oid id;
  char token[MSG_OID_HEX + 1]; /* of the latest claim */
  bool repeated;               /* the node claimed this message more than once */
  uint64_t settled_at;         /* msg_claims.settles when it was settled; 0 while it is not */
} msg_own_claim;

/* A zeroed table is empty. */
typedef struct msg_claims {
  msg_own_claim *at; /* oldest first */
  size_t n, cap;
  uint32_t *slots; /* hash index by id, of 2 * cap slots: a position in `at` plus 1, or 0 */
  uint64_t settles;
} msg_claims;

/** Remember the claim of `m`. Without memory the message stays unknown. */
void msg_claims_add(msg_claims *claims, const msg_message *m);
/** The claim of a message, valid until the next msg_claims_add, or NULL if it is unknown. */
msg_own_claim *msg_claims_find(const msg_claims *claims, const msg_oid *id);
/** Note that a claim was settled, so that it can be forgotten soon. */
void msg_claims_settled(msg_claims *claims, const msg_oid *id);
void msg_claims_clear(msg_claims *claims);

#endif
