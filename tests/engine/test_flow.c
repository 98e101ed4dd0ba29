/* test_flow.c - the waits of flow control, with threads that share a node and its policies. */
#include "base/mem.h"
#include "engine/node/policies.h"
#include "support/cmocka_compat.h"
#include "support/rig.h"
#include "support/timing.h"

static void set_policy(peer *p, const char *body) {
  msg_named_record record = {MSG_POLICY_KIND, "t", body, MSG_RECORD_ANY};
  assert_int_equal(p->session->ops->records.put(p->session, &record, NULL), MSG_OK);
  msg_records_generation++;
}

static void ack_first(peer *p, msg_list *jobs) {
  msg_settle_item item = {.id = jobs->at[0].id, .token = jobs->at[0].token};
  assert_int_equal(
      msg_node_settle(p->node, &p->call, &(msg_settle){.verb = MSG_SETTLE_ACK}, &item, 1, NULL),
      MSG_OK);
  assert_true(item.done);
  msg_list_clear(jobs);
}

typedef struct sender {
  peer *p;
  int rc;
} sender;

static void send_job(void *arg) {
  sender *s = arg;
  msg_message m = MSG_MESSAGE_INIT;
  msg_oid id;
  m.topic = msg_strdup("t");
  m.exclusive = true;
  s->rc = msg_node_send_one(s->p->node, &s->p->call, &m, NULL, &id, NULL);
  msg_message_clear(&m);
}

static void a_waiting_send_ends(void **state) {
  enum { ACK, NEW_POLICY, INTERRUPT, CLOSE };
  static const int expected[] = {MSG_OK, MSG_OK, MSG_INTERRUPTED, MSG_SHUTDOWN};
  for (int event = ACK; event <= CLOSE; event++) {
    rig r;
    peer a, b;
    msg_list jobs = MSG_LIST_INIT;
    msg_thread *thread = NULL;
    sender s = {.p = &b};
    rig_open_pair(&r, RIG_KIND(state), &a, "node", &b, "node");
    set_policy(&a, "high_water=1 on_full=1 wait_ms=60000");
    peer_enqueue(&a, "t", "first");
    assert_int_equal(peer_claim(&a, "t", 0, 1, &jobs), MSG_OK);
    int64_t calls = msg_node_stat(b.node, MSG_STAT_STORE_CALLS);
    assert_int_equal(msg_thread_start(&thread, "sender", send_job, &s, NULL), MSG_OK);
    assert_eventually(msg_node_stat(b.node, MSG_STAT_STORE_CALLS) > calls + 3);
    if (event == ACK)
      ack_first(&a, &jobs);
    else if (event == NEW_POLICY)
      set_policy(&a, "high_water=2");
    else if (event == INTERRUPT)
      b.interrupt = true;
    else
      msg_node_shut(b.node);
    msg_thread_join(thread);
    assert_int_equal(s.rc, expected[event]);
    msg_list_clear(&jobs);
    rig_close(&r);
  }
}

static void an_ack_wakes_a_throttled_claim(void **state) {
  rig r;
  peer a, b;
  msg_list jobs = MSG_LIST_INIT;
  rig_open_pair(&r, RIG_KIND(state), &a, "node", &b, "node");
  set_policy(&a, "max_claimed=1 rate_per_s=1000");
  peer_enqueue(&a, "t", "first");
  peer_enqueue(&a, "t", "second");
  assert_int_equal(peer_claim(&a, "t", 0, 2, &jobs), MSG_OK);
  assert_int_equal(jobs.n, 1);
  rig_wait w = {.p = &b, .topic = "/t/", .timeout_ms = 20000, .claims = true};
  rig_wait_begin(&w);
  ack_first(&a, &jobs);
  rig_wait_expect(&w, "second");
  rig_close(&r);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      RIG_TEST(a_waiting_send_ends, file),
      RIG_TEST(an_ack_wakes_a_throttled_claim, file),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
