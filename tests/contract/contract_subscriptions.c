/* contract_subscriptions.c - the jobs that `put` and `copy_events` make for subscriptions. */
#include <string.h>

#include "contract/contract.h"
#include "model/subscription.h"

enum { HOUR_MS = 3600000 };

static void subscribe(contract *k, msg_session *s, const char *name, const char *pattern,
                      int64_t ttl_ms) {
  const msg_subscription row = {.ttl_ms = ttl_ms, .since_ms = s->ops->records.now_ms(s)};
  char *record = msg_subscription_record(name, pattern), *body = msg_subscription_encode(&row);
  msg_named_record stored = {MSG_SUBSCRIPTION_KIND, record, body, MSG_RECORD_ABSENT};
  OK(s->ops->records.put(s, &stored, &k->err));
  msg_records_generation++;
  msg_free(record);
  msg_free(body);
}

static void subscribe_two(contract *k) {
  contract_needs(k, MSG_CAP_WHOLE);
  subscribe(k, k->s, "billing", "order.*", MSG_NEVER);
  subscribe(k, k->s, "billing", "*.placed", MSG_NEVER);
  subscribe(k, k->s, "shipping", "order.placed", MSG_NEVER);
}

static void assert_jobs(contract *k, const char *billing, const char *shipping) {
  assert_string_equal(contract_claimed(k, "w", "billing", 99), billing);
  assert_string_equal(contract_claimed(k, "w", "shipping", 99), shipping);
}

/* Puts both messages in one batch, and clears them. */
static int put_both(contract *k, msg_message m[2]) {
  const msg_actor actor = contract_actor(k, "sender");
  msg_put items[] = {{.message = &m[0]}, {.message = &m[1]}};
  int rc = k->s->ops->put(k->s, &actor, items, 2, &k->err);
  msg_message_clear(&m[0]);
  msg_message_clear(&m[1]);
  return rc;
}

static void each_name_gets_one_job_for_a_matching_event(void **state) {
  contract *k = *state;
  subscribe_two(k);
  subscribe(k, contract_session(k, "other"), "shipping", "*", MSG_NEVER);
  contract_listen(k, "listener", "order.placed", false);
  msg_message m[2];
  contract_message(&(contract_spec){.topic = "order.placed", .text = "a", .priority = 1}, &m[0]);
  contract_message(&(contract_spec){.topic = "order.paid", .text = "b", .priority = 2}, &m[1]);
  OK(put_both(k, m));
  PUT(.topic = "user.added", .text = "c");
  assert_jobs(k, "a b", "a");
  assert_string_equal(contract_await(k, "listener", NULL, 9), "a");
}

static void a_job_names_its_event_and_outlasts_it(void **state) {
  contract *k = *state;
  subscribe_two(k);
  char hex[MSG_OID_HEX + 1];
  const msg_oid event = PUT(.topic = "order.paid", .text = "a", .priority = 7, .ttl_ms = 60000);
  msg_oid_hex(&event, hex);
  contract_pass(k, HOUR_MS);
  msg_list jobs = MSG_LIST_INIT;
  contract_claim(k, k->s, "w", "billing", 9, HOUR_MS, &jobs);
  assert_string_equal(contract_texts(&jobs), "a");
  assert_memory_not_equal(&jobs.at->id, &event, sizeof event);
  assert_memory_equal(jobs.at->key, hex, MSG_OID_HEX);
  assert_string_equal(msg_job_event_topic(jobs.at), "order.paid");
  assert_string_equal(jobs.at->sender, "sender");
  assert_int_equal(jobs.at->priority, 7);
  msg_list_clear(&jobs);
}

static void only_a_broadcast_that_is_added_makes_jobs(void **state) {
  contract *k = *state;
  subscribe_two(k);
  const msg_oid first = PUT(.topic = "order.placed", .text = "first", .key = "k");
  PUT(.topic = "order.placed", .text = "duplicate", .key = "k");
  PUT(.topic = "order.placed", .text = "job", .exclusive = true);
  PUT(.topic = "order.placed", .text = "direct", .to = "someone");
  PUT(.topic = "order.placed", .text = "answer", .answers = &first);
  msg_message m[2];
  contract_message(&(contract_spec){.topic = "order.placed", .text = "undone"}, &m[0]);
  contract_message(&(contract_spec){.topic = "order.placed", .text = "taken", .id = first}, &m[1]);
  assert_int_equal(put_both(k, m), MSG_EXISTS);
  for (size_t i = 0; i < 2; i++) {
    contract_message(&(contract_spec){.topic = "order.placed", .text = "moved"}, &m[i]);
    m[i].copied = true;
  }
  OK(put_both(k, m));
  int64_t due_ms = 0;
  if (msg_store_has(k->store, MSG_CAP_SERVER))
    OK(k->s->ops->copy_events(k->s, &due_ms, &k->err));
  assert_jobs(k, "first", "first");
}

/* Claims the one job that the subscription has ready, which must have this text, and settles it. */
static void handle(contract *k, const char *name, const char *text, enum msg_settle_verb verb,
                   int64_t delay_ms) {
  msg_list jobs = MSG_LIST_INIT;
  contract_claim(k, k->s, "w", name, 9, HOUR_MS, &jobs);
  assert_string_equal(contract_texts(&jobs), text);
  assert_string_equal(jobs.at->group, "7");
  assert_true(contract_settle(k, "w", verb, &jobs.at->id, jobs.at->token, delay_ms));
  msg_list_clear(&jobs);
}

static void each_subscription_gets_a_group_in_order(void **state) {
  contract *k = *state;
  subscribe_two(k);
  msg_message m[2];
  contract_message(&(contract_spec){.topic = "order.placed", .text = "a", .group = "7"}, &m[0]);
  contract_message(&(contract_spec){.topic = "order.paid", .text = "b", .group = "7"}, &m[1]);
  OK(put_both(k, m));
  PUT(.topic = "order.placed", .text = "c", .group = "7", .priority = 1);
  handle(k, "billing", "a", MSG_SETTLE_RELEASE, HOUR_MS);
  handle(k, "shipping", "a", MSG_SETTLE_ACK, 0);
  handle(k, "shipping", "c", MSG_SETTLE_ACK, 0);
  PUT(.topic = "order.paid", .text = "other", .group = "8");
  assert_jobs(k, "other", "");
}

static void a_retry_holds_the_group_and_a_dead_letter_does_not(void **state) {
  contract *k = *state;
  subscribe_two(k);
  PUT(.topic = "order.paid", .text = "a", .group = "7", .delay_ms = HOUR_MS);
  PUT(.topic = "order.paid", .text = "b", .group = "7");
  assert_jobs(k, "", "");
  contract_pass(k, 2 * (int64_t)HOUR_MS);
  handle(k, "billing", "a", MSG_SETTLE_RELEASE, HOUR_MS);
  assert_jobs(k, "", "");
  contract_pass(k, 2 * (int64_t)HOUR_MS);
  handle(k, "billing", "a", MSG_SETTLE_REJECT, 0);
  handle(k, "billing", "b", MSG_SETTLE_ACK, 0);
}

static void a_grouped_event_stores_no_group_and_is_never_copied(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  contract_listen(k, "listener", "order.paid", false);
  PUT(.topic = "order.paid", .text = "early", .group = "7", .priority = 1);
  subscribe_two(k);
  const msg_oid id = PUT(.topic = "order.paid", .text = "late", .group = "7");
  int64_t due_ms = 0;
  if (msg_store_has(k->store, MSG_CAP_SERVER))
    OK(k->s->ops->copy_events(k->s, &due_ms, &k->err));
  handle(k, "billing", "late", MSG_SETTLE_ACK, 0);
  assert_jobs(k, "", "");
  assert_string_equal(contract_await(k, "listener", NULL, 9), "early late");
  msg_message event;
  OK(k->s->ops->get(k->s, &id, &event, &k->err));
  assert_null(event.group);
  msg_message_clear(&event);
}

/* Only a server limits the size of a transaction. */
static void a_grouped_event_is_stored_with_its_jobs_or_refused(void **state) {
  enum { SIZE = 6 << 20 };
  contract *k = *state;
  subscribe_two(k);
  char *text = calloc(SIZE + 1, 1);
  assert_non_null(text);
  memset(text, 'x', SIZE);
  msg_message m[2];
  contract_message(&(contract_spec){.topic = "order.placed", .text = "a", .group = "7"}, &m[0]);
  contract_message(&(contract_spec){.topic = "order.placed", .text = text, .group = "7"}, &m[1]);
  free(text);
  const bool is_limited = msg_store_has(k->store, MSG_CAP_SERVER);
  assert_int_equal(put_both(k, m), is_limited ? MSG_TOOBIG : MSG_OK);
  assert_int_equal(contract_count(k), is_limited ? 0 : 6);
}

static void a_lifetime_counts_from_the_delivery_time(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  subscribe(k, k->s, "billing", "t", HOUR_MS);
  subscribe(k, k->s, "shipping", "t", 3 * (int64_t)HOUR_MS);
  PUT(.topic = "t", .text = "a", .delay_ms = 2 * (int64_t)HOUR_MS);
  assert_jobs(k, "", "");
  contract_pass(k, 4 * (int64_t)HOUR_MS);
  assert_jobs(k, "", "a");
}

static void events_without_jobs_are_copied_once(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_SERVER | MSG_CAP_WHOLE);
  int64_t due_ms = 0;
  PUT(.topic = "order.placed", .text = "a", .priority = 1);
  PUT(.topic = "order.paid", .text = "b", .priority = 2);
  OK(k->s->ops->copy_events(k->s, &due_ms, &k->err));
  assert_int_equal(due_ms, MSG_NEVER);
  subscribe_two(k);
  PUT(.topic = "order.placed", .text = "c", .priority = 3);
  for (int pass = 0; pass < 2; pass++) {
    msg_records_generation++; /* This makes the next pass due at once. */
    OK(k->s->ops->copy_events(k->s, &due_ms, &k->err));
    assert_int_not_equal(due_ms, MSG_NEVER);
  }
  assert_jobs(k, "a b c", "a c");
}

/* On MongoDB, the publisher then copies the event to each subscription separately. */
static void the_jobs_of_an_event_may_exceed_a_transaction(void **state) {
  enum { SIZE = 9 << 20 };
  contract *k = *state;
  subscribe_two(k);
  char *text = calloc(SIZE + 1, 1);
  assert_non_null(text);
  memset(text, 'x', SIZE);
  k->settings.write_timeout_ms = 60000;
  msg_session *patient = contract_session(k, "msg");
  contract_put(k, patient, &(contract_spec){.topic = "order.placed", .text = text});
  free(text);
  msg_list jobs = MSG_LIST_INIT;
  contract_claim(k, patient, "w", "billing", 9, HOUR_MS, &jobs);
  contract_claim(k, patient, "w", "shipping", 9, HOUR_MS, &jobs);
  assert_int_equal(jobs.n, 2);
  assert_string_not_equal(jobs.at[0].topic, jobs.at[1].topic);
  assert_int_equal(jobs.at[1].value.n, SIZE);
  msg_list_clear(&jobs);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(each_name_gets_one_job_for_a_matching_event),
    cmocka_unit_test(a_job_names_its_event_and_outlasts_it),
    cmocka_unit_test(only_a_broadcast_that_is_added_makes_jobs),
    cmocka_unit_test(each_subscription_gets_a_group_in_order),
    cmocka_unit_test(a_retry_holds_the_group_and_a_dead_letter_does_not),
    cmocka_unit_test(a_grouped_event_stores_no_group_and_is_never_copied),
    cmocka_unit_test(a_grouped_event_is_stored_with_its_jobs_or_refused),
    cmocka_unit_test(a_lifetime_counts_from_the_delivery_time),
    cmocka_unit_test(events_without_jobs_are_copied_once),
    cmocka_unit_test(the_jobs_of_an_event_may_exceed_a_transaction),
};
const contract_group contract_subscriptions = {"subscriptions", tests,
                                               sizeof tests / sizeof *tests};
