#include "engine/node/claim_size.h"

enum {
  GROWTH = 4,
  BUDGET_MIN_US = 4000, /* Such a transaction fits between the workers' pauses. */
  BUDGET_MAX_US = 400000,
  BYTES_MAX = 1 << 20,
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
  if (h->job_bytes > 0)
    size = smaller(size, BYTES_MAX / h->job_bytes);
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

void msg_claim_note_jobs(msg_claim_history *h, size_t slots, const msg_message *jobs, size_t n,
                         int64_t now_us) {
  if (n == 0) {
    h->idle_since_us = h->idle_since_us ? h->idle_since_us : now_us;
    if (h->backlog <= slots || now_us - h->idle_since_us > IDLE_BUDGETS * msg_claim_budget_us(h))
      h->backlog = 0;
    return;
  }
  size_t bytes = 0;
  bool is_isolated = false;
  for (size_t i = 0; i < n; i++) {
    bytes += msg_message_bytes(&jobs[i]);
    is_isolated |= jobs[i].settles_alone;
  }
  if (is_isolated) /* If more such jobs follow, a large claim has to give most of them back. */
    h->backlog /= 2;
  else
    h->backlog = n > slots || (n == slots && !h->idle_since_us) ? n : 0;
  h->job_bytes = bytes / n;
  h->idle_since_us = 0;
}
