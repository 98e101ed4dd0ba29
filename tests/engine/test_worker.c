/* test_worker.c - the renewal thread, the responder's wait, and the bounds of the backoff. */
#include <string.h>

#include "engine/worker/renewal.h"
#include "engine/worker/serve.h"
#include "engine/write/retry.h"
#include "support/cmocka_compat.h"
#include "support/rig.h"
#include "support/timing.h"

static void leases_are_renewed_until_the_claims_end(void **state) {
  rig r;
  peer sender, worker;
  msg_list jobs = MSG_LIST_INIT;
  msg_renewal *renewals[2];
  enum msg_claim_state found;
  rig_open_pair(&r, RIG_KIND(state), &sender, "sender", &worker, "worker");
  for (int i = 0; i < 2; i++)
    assert_int_equal(msg_renewal_open(worker.node, true, (msg_host_guard){0}, &renewals[i], NULL),
                     MSG_OK);
  for (int round = 0; round < 4; round++) {
    int64_t before = msg_node_stat(worker.node, MSG_STAT_EXTENDED);
    peer_enqueue(&sender, "t", "job");
    assert_int_equal(peer_claim(&worker, "t", 0, 1, &jobs), MSG_OK);
    msg_claim_key key = {.id = jobs.at->id};
    memcpy(key.token, jobs.at->token, sizeof key.token);
    assert_int_equal(msg_renewal_add(renewals[round % 2], &key, 30, (msg_renewal_options){0}, NULL),
                     MSG_OK);
    assert_eventually(msg_node_stat(worker.node, MSG_STAT_EXTENDED) >= before + 3);
    assert_true(msg_renewal_state(&key, &found));
    assert_int_equal(found, MSG_CLAIM_HELD);
    msg_settle_item item = {.id = key.id, .token = key.token};
    msg_settle ack = {.verb = MSG_SETTLE_ACK};
    assert_int_equal(msg_node_settle(worker.node, &worker.call, &ack, &item, 1, NULL), MSG_OK);
    assert_true(item.done);
    msg_renewal_note(&key, 1, MSG_CLAIM_ENDED);
    assert_false(msg_renewal_state(&key, &found));
    msg_list_clear(&jobs);
    if (round == 1) { /* The thread goes on for the node's other handle. */
      msg_renewal_close(renewals[0]);
      assert_int_equal(msg_renewal_open(worker.node, true, (msg_host_guard){0}, &renewals[0], NULL),
                       MSG_OK);
    }
  }
  /* Only a round that was already running may still renew and check the last claim. */
  int64_t calls = msg_node_stat(worker.node, MSG_STAT_STORE_CALLS);
  rig_sleep(100);
  msg_renewal_close(renewals[0]);
  msg_renewal_close(renewals[1]);
  assert_in_range(msg_node_stat(worker.node, MSG_STAT_STORE_CALLS), calls, calls + 2);
  rig_close(&r);
}

static bool is_lost(const msg_claim_key *key) {
  enum msg_claim_state found;
  return msg_renewal_state(key, &found) && found == MSG_CLAIM_LOST;
}

/* The worker is late by a little more in each round, so that it meets the thread at every stage. */
static void a_finished_job_is_acknowledged_once_and_a_waiting_one_released(void **state) {
  enum { ROUNDS = 12, WAIT_MS = 4 };
  rig r;
  peer sender, worker;
  msg_renewal *renewal;
  rig_open_pair(&r, RIG_KIND(state), &sender, "sender", &worker, "worker");
  assert_int_equal(msg_renewal_open(worker.node, true, (msg_host_guard){0}, &renewal, NULL),
                   MSG_OK);
  peer_enqueue(&sender, "t", "job");
  for (int round = 0; round < ROUNDS; round++) {
    msg_list jobs = MSG_LIST_INIT;
    msg_claim_key keys[2];
    peer_enqueue(&sender, "t", "job");
    assert_int_equal(peer_claim(&worker, "t", 0, 2, &jobs), MSG_OK);
    assert_int_equal(jobs.n, 2);
    for (size_t i = 0; i < 2; i++) {
      const msg_renewal_options options = {.wait_ms = WAIT_MS,
                                           .start = i ? MSG_START_AHEAD : MSG_START_IN_SLOT};
      assert_int_equal(jobs.at[i].attempts, 1);
      keys[i] = msg_claim_key_of(&jobs.at[i].id, jobs.at[i].token);
      assert_int_equal(msg_renewal_add(renewal, &keys[i], 60000, options, NULL), MSG_OK);
    }
    const msg_value result = msg_value_text("result");
    assert_true(msg_renewal_set_timeout(&keys[0], 60000, 0));
    assert_true(msg_renewal_finish(&keys[0], &result));
    rig_sleep(round);
    if (round == ROUNDS - 1)
      assert_eventually(msg_node_stat(worker.node, MSG_STAT_ACKED) == ROUNDS);
    msg_settle_item item = {.id = keys[0].id, .token = keys[0].token};
    const msg_settle ack = {.verb = MSG_SETTLE_ACK};
    if (msg_renewal_take_over(worker.node, &item, 1) == 0)
      assert_int_equal(msg_node_settle(worker.node, &worker.call, &ack, &item, 1, NULL), MSG_OK);
    assert_true(item.done);
    assert_false(is_lost(&keys[0]));
    assert_eventually(msg_node_stat(worker.node, MSG_STAT_RELEASED) == round + 1);
    assert_true(is_lost(&keys[1]));
    assert_false(msg_renewal_set_timeout(&keys[1], 60000, 0));
    assert_int_equal(msg_node_stat(worker.node, MSG_STAT_ACKED), round + 1);
    assert_in_range(msg_renewal_job_us(renewal), 0, INT32_MAX);
    assert_int_equal(msg_renewal_job_us(renewal), -1);
    msg_renewal_note(keys, 2, MSG_CLAIM_ENDED);
    msg_list_clear(&jobs);
  }
  assert_int_equal(msg_node_stat(worker.node, MSG_STAT_LATE), 0);
  msg_renewal_close(renewal);
  rig_close(&r);
}

static void receive(void *arg) {
  rig_wait *w = arg;
  w->rc = msg_serve_receive(w->p->node, &w->p->call, "t", 1, 1, 0, MSG_DURATION_MAX_MS,
                            &(msg_claim_options){0}, true, &w->list, &w->err);
}

static void a_job_or_a_broadcast_wakes_a_responder(void **state) {
  rig r;
  peer sender, server;
  rig_open_pair(&r, RIG_KIND(state), &sender, "sender", &server, "server");
  for (int round = 0; round < 4; round++) {
    rig_wait w = {.p = &server};
    assert_int_equal(msg_thread_start(&w.thread, "server", receive, &w, NULL), MSG_OK);
    rig_until_waiters(&r, 1);
    (round % 2 ? peer_enqueue : peer_send)(&sender, "t", "question");
    rig_wait_expect(&w, "question");
  }
  rig_close(&r);
}

static void the_backoff_stays_within_its_bounds(void **state) {
  (void)state;
  msg_topic_policy policy = msg_topic_policy_none;
  assert_int_equal(msg_retry_delay(&policy, 1, 0), 1000);
  assert_int_equal(msg_retry_delay(&policy, 3, 2000), 2000);
  assert_int_equal(msg_retry_delay(&policy, 3, 2001), 4000);
  assert_int_equal(msg_retry_delay(&policy, INT32_MAX, 0), 3600000);
  policy.backoff_ms = MSG_DURATION_MAX_MS;
  assert_int_equal(msg_retry_delay(&policy, INT32_MAX, 0), MSG_DURATION_MAX_MS);
  policy.backoff_ms = 0;
  assert_int_equal(msg_retry_delay(&policy, INT32_MAX, UINT64_MAX), 0);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      RIG_TEST(leases_are_renewed_until_the_claims_end, file),
      RIG_TEST(a_finished_job_is_acknowledged_once_and_a_waiting_one_released, file),
      RIG_TEST(a_job_or_a_broadcast_wakes_a_responder, file),
      RIG_TEST(a_job_or_a_broadcast_wakes_a_responder, push),
      cmocka_unit_test(the_backoff_stays_within_its_bounds),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
