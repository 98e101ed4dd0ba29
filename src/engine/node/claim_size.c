#include "engine/node/claim_size.h"

enum {
  GROWTH = 4,
  BUDGET_MIN_US = 4000, /* Such a transaction fits between the workers' pauses. */
  BUDGET_MAX_US = 400000,
  WAIT_MS = 100,
  IDLE_BUDGETS = 5, /* Callers that have got their answers are back within this many budgets. */
};

static size_t smaller(size_t a, size_t b) {
  return a < b ? a : b;
}

int64_t msg_claim_budget_us(const msg_claim_history *h) {
  if (h->holds_lock || h->claim_us < BUDGET_MIN_US)
    return BUDGET_MIN_US;
  return h->claim_us < BUDGET_MAX_US ? h->claim_us : BUDGET_MAX_US;
}

int64_t msg_claim_wait_ms(const msg_claim_history *h) {
  return WAIT_MS + 2 * (msg_claim_budget_us(h) - BUDGET_MIN_US) / 1000;
}

size_t msg_claim_size(const msg_claim_history *h, size_t slots, size_t most) {
  size_t size = h->job_us > 0 ? (size_t)(msg_claim_budget_us(h) / h->job_us) : 0;
  size = smaller(size, GROWTH * h->backlog);
  return smaller(size > slots ? size : slots, most);
}

/* This rises at once and falls slowly, so that a mix of quick and slow jobs counts as slow. */
void msg_claim_note_job_time(msg_claim_history *h, int64_t job_us) {
  const int64_t faded_us = h->job_us * 3 / 4;
  h->job_us = job_us > faded_us ? job_us : faded_us;
  h->job_us = h->job_us > 0 ? h->job_us : 1;
}

/* This estimate rises slowly, because a single claim may have met an election. */
void msg_claim_note_claim_time(msg_claim_history *h, int64_t claim_us) {
  h->claim_us = h->claim_us > 0 && claim_us > 2 * h->claim_us ? 2 * h->claim_us : claim_us;
}

/* This halves the next claim, so that handlers which always cause it end up with small claims. */
void msg_claim_note_withdrawal(msg_claim_history *h) {
  h->backlog /= (size_t)2 * GROWTH;
}

void msg_claim_note_jobs(msg_claim_history *h, size_t slots, size_t n, bool is_cut,
                         int64_t now_us) {
  if (n == 0) {
    h->idle_since_us = h->idle_since_us ? h->idle_since_us : now_us;
    if (h->backlog <= slots || now_us - h->idle_since_us > IDLE_BUDGETS * msg_claim_budget_us(h))
      h->backlog = 0;
    return;
  }
  const size_t found = n > slots || (n == slots && !h->idle_since_us && !is_cut) ? n : 0;
  /* A cut is not the backlog's end. But if cuts go on, the store reads candidates in vain. */
  const size_t kept = is_cut ? h->backlog * 3 / 4 : 0;
  h->backlog = found > kept ? found : kept;
  h->idle_since_us = 0;
}
