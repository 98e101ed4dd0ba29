/* test_offer.c - which pushed jobs a waiting claim checks, and when. */
#include "engine/node/offer.h"
#include "support/cmocka_compat.h"
#include "support/rig.h"

enum { TURN_MS = 15, NORMAL = 1000, URGENT = 1 };

typedef struct scene {
  rig rig;
  peer worker;
  msg_pattern *pattern;
  msg_bid bid;
  msg_oid ids[MSG_OFFERS_MAX];
  bool likely_free;
} scene;

static int set_up(void **state) {
  static scene s;
  rig_open(&s.rig, RIG_PUSH);
  peer_open(&s.rig, &s.worker, "worker");
  assert_int_equal(msg_pattern_new("t", &s.pattern, NULL), MSG_OK);
  msg_bid_open(&s.bid, s.worker.node, s.pattern, 1);
  *state = &s;
  return 0;
}

static int tear_down(void **state) {
  scene *s = *state;
  msg_bid_close(&s->bid, &(msg_list){0}, 0);
  msg_pattern_free(s->pattern);
  rig_close(&s->rig);
  return 0;
}

static void offer(scene *s, int64_t came_ms, int64_t rank, int priority) {
  msg_message job = MSG_MESSAGE_INIT, copy;
  job.id = msg_oid_new();
  job.topic = "t";
  job.priority = priority;
  assert_int_equal(msg_message_copy(&copy, &job), MSG_OK);
  msg_parcel *parcel = msg_parcel_new(&copy, 0);
  msg_offer(s->rig.store, (struct msg_offer){parcel, came_ms, .turn_ms = rank * TURN_MS}, true);
  msg_parcel_unref(parcel);
}

static size_t list(scene *s, int64_t now_ms) {
  const char *topics[MSG_OFFERS_MAX];
  return msg_bid_list(&s->bid, now_ms, s->ids, topics, &s->likely_free);
}

static void a_job_with_the_first_turn_needs_no_check(void **state) {
  scene *s = *state;
  offer(s, 1000, 0, NORMAL);
  assert_int_equal(list(s, 1000), 1);
  assert_true(s->likely_free);
}

static void one_check_covers_the_jobs_that_others_have_had_time_for(void **state) {
  scene *s = *state;
  offer(s, 1000, 10, NORMAL);
  offer(s, 1050, 20, NORMAL);
  offer(s, 1140, 20, NORMAL);
  assert_false(msg_bid_look(&s->bid));
  assert_int_equal(msg_bid_due(&s->bid), 1150);
  assert_int_equal(list(s, 1149), 0);
  assert_int_equal(list(s, 1150), 2);
  assert_false(s->likely_free);
  msg_bid_tried(&s->bid, 2, false);
  assert_int_equal(list(s, MSG_NEVER), 1);
}

static void a_due_job_does_not_overtake_an_earlier_or_more_urgent_one(void **state) {
  scene *s = *state;
  offer(s, 1000, 5, NORMAL);
  offer(s, 1000, 0, NORMAL);
  offer(s, 1000, 5, URGENT);
  offer(s, 1000, 5, NORMAL);
  assert_int_equal(list(s, 1000), 3);
  assert_false(s->likely_free);
}

static void turns_lengthen_while_others_take_the_jobs(void **state) {
  scene *s = *state;
  const int64_t turns[] = {1, 2, 3, 4, 4};
  for (size_t i = 0; i < sizeof turns / sizeof *turns; i++) {
    offer(s, 1000, 1, NORMAL);
    assert_int_equal(msg_bid_due(&s->bid), 1000 + turns[i] * TURN_MS);
    msg_bid_tried(&s->bid, 1, false);
  }
  offer(s, 1000, 100, NORMAL);
  assert_int_equal(msg_bid_due(&s->bid), 1000 + 100 * TURN_MS + 1000);
  msg_bid_tried(&s->bid, 1, true);
  assert_int_equal(msg_bid_due(&s->bid), 1000 + 100 * TURN_MS);
}

static void a_second_claim_gets_a_job_before_the_first_gets_two(void **state) {
  scene *s = *state;
  msg_bid second;
  msg_bid_open(&second, s->worker.node, s->pattern, 1);
  offer(s, 1000, 0, NORMAL);
  offer(s, 1000, 0, NORMAL);
  assert_int_equal(list(s, 1000), 1);
  msg_bid_close(&second, &(msg_list){0}, 0);
  assert_int_equal(list(s, 1000), 2);
  assert_false(s->likely_free);
}

static void too_many_offers_make_the_claim_query_the_store(void **state) {
  scene *s = *state;
  for (int i = 0; i < MSG_OFFERS_MAX; i++)
    offer(s, 1000, 1, NORMAL);
  assert_false(msg_bid_look(&s->bid));
  offer(s, 1000, 1, NORMAL);
  assert_true(msg_bid_look(&s->bid));
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
  const struct CMUnitTest tests[] = {
      TEST(a_job_with_the_first_turn_needs_no_check),
      TEST(one_check_covers_the_jobs_that_others_have_had_time_for),
      TEST(a_due_job_does_not_overtake_an_earlier_or_more_urgent_one),
      TEST(turns_lengthen_while_others_take_the_jobs),
      TEST(a_second_claim_gets_a_job_before_the_first_gets_two),
      TEST(too_many_offers_make_the_claim_query_the_store),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
