/* test_answer_batch.c - the thread of a batch of answers, beside the responder that fills it. */
#include "engine/write/answer_batch.h"
#include "support/cmocka_compat.h"
#include "support/rig.h"

typedef struct scene {
  rig rig;
  peer caller, responder;
  msg_list received;
  msg_answer_batch *batch;
  int64_t refused;
} scene;

/* The responder has received one request, and another waits in its inbox. */
static int set_up(void **state) {
  static scene s;
  rig_open_pair(&s.rig, RIG_PUSH, &s.caller, "caller", &s.responder, "responder");
  assert_int_equal(peer_await(&s.responder, "ask", 0, 1, &s.received), MSG_TIMEOUT);
  peer_send(&s.caller, "ask", "first");
  peer_send(&s.caller, "ask", "second");
  s.responder.await.goes_on = true;
  assert_int_equal(peer_await(&s.responder, "ask", 0, 1, &s.received), MSG_OK);
  s.batch = msg_answer_batch_begin(s.responder.node, s.responder.session);
  assert_non_null(s.batch);
  *state = &s;
  return 0;
}

static int tear_down(void **state) {
  scene *s = *state;
  assert_int_equal(msg_answer_batch_free(s->batch), 0);
  assert_int_equal(s->refused, 0);
  msg_list_clear(&s->received);
  rig_close(&s->rig);
  return 0;
}

/* The answers are jobs here, so that one claim can count them. */
static void add(scene *s) {
  msg_message answer = s->received.at[0];
  answer.id = msg_oid_new();
  answer.exclusive = true;
  assert_true(msg_answer_batch_add(s->batch, &answer));
}

static int flush(scene *s) {
  msg_err err = MSG_ERR_INIT;
  return msg_answer_batch_flush(s->batch, NULL, &s->refused, &err);
}

static void assert_stored(scene *s, size_t count) {
  msg_list answers = MSG_LIST_INIT;
  assert_int_equal(peer_claim(&s->caller, "ask", 0, count + 1, &answers), MSG_OK);
  assert_int_equal(answers.n, count);
  msg_list_clear(&answers);
}

static void no_answer_is_lost_while_the_thread_closes_the_batch(void **state) {
  scene *s = *state;
  size_t count = 0;
  for (; msg_answer_batch_is_open(s->batch); count++) {
    add(s);
    rig_sleep(1);
  }
  add(s);
  assert_int_equal(flush(s), MSG_OK);
  assert_stored(s, count + 1);
}

static void a_flush_stores_what_an_outage_has_left(void **state) {
  scene *s = *state;
  fault_store_fail(s->rig.store, FAULT_PUT, MSG_UNAVAILABLE, 0, 100);
  for (int i = 0; i < 3; i++)
    add(s);
  assert_int_equal(flush(s), MSG_UNAVAILABLE);
  fault_store_fail(s->rig.store, FAULT_PUT, MSG_OK, 0, 0);
  assert_int_equal(flush(s), MSG_OK);
  assert_stored(s, 3);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
  const struct CMUnitTest tests[] = {
      TEST(no_answer_is_lost_while_the_thread_closes_the_batch),
      TEST(a_flush_stores_what_an_outage_has_left),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
