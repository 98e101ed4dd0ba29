#include "store/claim_batch.h"

#include "model/rpc.h"
#include "store/policy_set.h"

enum { BYTES_MAX = 1 << 20 };

typedef struct isolation {
  bool is_last_attempt, runs_alone, settles_alone;
} isolation;

/* One kill loses all the jobs of a worker, and is rarely their fault. So a job may share its second
 * attempt, provided that another crash would leave it two more. */
static isolation isolation_of(const msg_claim_batch *b, const msg_message *job) {
  const int64_t attempt = (int64_t)job->attempts + (job->token[0] == '\0');
  const int64_t limit = job->max_attempts
                            ? job->max_attempts
                            : msg_policies_max_attempts(b->policies, job->topic, b->max_attempts);
  const bool is_last = attempt >= limit;
  return (isolation){.is_last_attempt = is_last,
                     .runs_alone = job->was_lost && (attempt > 2 || limit - attempt < 2),
                     .settles_alone = job->was_lost || (is_last && !msg_rpc_is_call(job))};
}

enum msg_claim_sharing msg_claim_batch_sharing(const msg_claim_batch *b, const msg_message *job) {
  const isolation needs = isolation_of(b, job);
  if (job->was_lost && !needs.runs_alone)
    return MSG_SHARES_SLOTS;
  return needs.settles_alone ? MSG_SHARES_NOTHING : MSG_SHARES_FREELY;
}

static void lower_limit(msg_claim_batch *b, size_t limit) {
  b->limit = limit < b->limit ? limit : b->limit;
}

bool msg_claim_batch_add(msg_claim_batch *b, enum msg_claim_sharing sharing, size_t bytes) {
  if (sharing != MSG_SHARES_FREELY)
    lower_limit(b, sharing == MSG_SHARES_SLOTS ? b->slots : 1);
  if (msg_claim_batch_is_full(b))
    return false;
  b->n++;
  b->bytes += bytes;
  if (b->bytes >= BYTES_MAX)
    lower_limit(b, b->slots);
  return true;
}

bool msg_claim_batch_add_job(msg_claim_batch *b, const msg_message *job) {
  return msg_claim_batch_add(b, msg_claim_batch_sharing(b, job), msg_message_bytes(job));
}

void msg_claim_batch_mark(const msg_claim_batch *b, msg_message *job) {
  const isolation needs = isolation_of(b, job);
  job->is_last_attempt = needs.is_last_attempt;
  job->runs_alone = needs.runs_alone;
  job->settles_alone = needs.settles_alone;
}
