/* contract_steps.c - the contract of store/steps.h, and of a claim's progress. */
#include <stdio.h>
#include <string.h>

#include "contract/contract.h"

enum { HOUR_MS = 3600000, TEXT_MAX = 256 };

static void put_step(contract *k, const msg_oid *id, int64_t sent_ms, const char *name,
                     const char *result) {
  msg_step step = {*id,
                   sent_ms,
                   name,
                   .token = "aaaaaaaaaaaaaaaaaaaaaaaa",
                   .recorded_ms = 7,
                   .result = msg_value_text(result)};
  const msg_actor actor = contract_actor(k, "w");
  if (k->s->ops->steps.put)
    OK(k->s->ops->steps.put(k->s, &step, &k->err));
  else
    OK(k->s->ops->transaction.apply(k->s, &actor, &(msg_unit){.steps = &step, .step_count = 1},
                                    &k->err));
}

static int append_step(void *text, const msg_step *step, msg_err *err) {
  size_t n = strlen(text);
  (void)err;
  assert_string_equal(step->token, "aaaaaaaaaaaaaaaaaaaaaaaa");
  assert_int_equal(step->recorded_ms, 7);
  (void)snprintf((char *)text + n, TEXT_MAX - n, "%d/%s=%s ", (int)step->sent_ms, step->name,
                 step->result.p ? step->result.p : "");
  return MSG_OK;
}

/* The text lasts until the next call. */
static const char *listed(contract *k, msg_step_filter filter) {
  static char text[TEXT_MAX];
  text[0] = '\0';
  OK(k->s->ops->steps.list(k->s, &filter, append_step, text, &k->err));
  return text;
}

static void steps_are_listed_by_job_and_name(void **state) {
  contract *k = *state;
  assert_string_equal(listed(k, (msg_step_filter){0}), "");
  const msg_oid first = PUT(.topic = "t", .exclusive = true);
  const msg_oid second = PUT(.topic = "t", .exclusive = true);
  put_step(k, &first, 1, "a", "w");
  put_step(k, &first, 1, "b/c", "x");
  put_step(k, &first, 2, "a", "y");
  put_step(k, &second, 1, "a", "z");
  assert_string_equal(listed(k, (msg_step_filter){0}), "1/a=w 1/b/c=x 2/a=y 1/a=z ");
  assert_string_equal(listed(k, (msg_step_filter){.id = &first}), "1/a=w 1/b/c=x 2/a=y ");
  assert_string_equal(listed(k, (msg_step_filter){&first, "a", 2, .omits_results = false}),
                      "2/a=y ");
  assert_string_equal(listed(k, (msg_step_filter){&first, "a", 2, .omits_results = true}), "2/a= ");
  assert_string_equal(listed(k, (msg_step_filter){&first, "b", 1, .omits_results = false}), "");
  assert_int_equal(
      k->s->ops->steps.list(k->s, &(msg_step_filter){0}, msg_step_exists, NULL, &k->err),
      MSG_EXISTS);
}

static void assert_progress(contract *k, const msg_oid *id, const char *expected) {
  msg_message job;
  OK(k->s->ops->get(k->s, id, &job, &k->err));
  assert_string_equal(job.progress ? job.progress : "none", expected);
  msg_message_clear(&job);
}

static bool report(contract *k, const msg_message *claim, const char *progress) {
  const msg_actor actor = contract_actor(k, "w");
  const msg_settle how = {.verb = MSG_SETTLE_EXTEND, .lease_ms = HOUR_MS, .progress = progress};
  msg_settle_item item = {.id = claim->id, .token = claim->token};
  OK(k->s->ops->settle(k->s, &actor, &how, &item, 1, &k->err));
  return item.done;
}

static void progress_belongs_to_one_claim(void **state) {
  contract *k = *state;
  msg_list claims = MSG_LIST_INIT;
  const msg_oid id = PUT(.topic = "t", .exclusive = true);
  contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  assert_progress(k, &id, "none");
  assert_true(report(k, claims.at, "1") && report(k, claims.at, "\"$x\""));
  assert_true(report(k, claims.at, NULL));
  assert_progress(k, &id, "\"$x\"");
  assert_true(contract_settle(k, "w", MSG_SETTLE_RELEASE, &id, claims.at->token, 0));
  assert_progress(k, &id, "none");
  contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  assert_false(report(k, claims.at, "2"));
  assert_progress(k, &id, "none");
  msg_list_clear(&claims);
}

static void put_signal(contract *k, const msg_message *job, const char *name, const char *value) {
  msg_signal signal = {
      {job->id, job->timestamp_ms, name, true, .result = msg_value_text(value)}, job, 0};
  const msg_actor actor = contract_actor(k, "w");
  if (k->s->ops->steps.signal)
    OK(k->s->ops->steps.signal(k->s, &signal.step, &k->err));
  else
    OK(k->s->ops->transaction.apply(k->s, &actor,
                                    &(msg_unit){.signals = &signal, .signal_count = 1}, &k->err));
}

static void wait_for(contract *k, const msg_message *claim, const char *signal) {
  const msg_actor actor = contract_actor(k, "w");
  const msg_settle how = {MSG_SETTLE_RELEASE, HOUR_MS, .refund = true, .signal = signal};
  msg_settle_item item = {.id = claim->id, .token = claim->token};
  OK(k->s->ops->settle(k->s, &actor, &how, &item, 1, &k->err));
  assert_true(item.done);
}

static void assert_wait(contract *k, const msg_oid *id, enum msg_state state, const char *signal) {
  msg_message job;
  OK(k->s->ops->get(k->s, id, &job, &k->err));
  assert_int_equal(job.state, state);
  assert_string_equal(job.signal ? job.signal : "none", signal);
  msg_message_clear(&job);
}

static int append_signal(void *text, const msg_step *signal, msg_err *err) {
  size_t n = strlen(text);
  (void)err;
  (void)snprintf((char *)text + n, TEXT_MAX - n, "%s=%s ", signal->name, signal->result.p);
  return MSG_OK;
}

static void a_signal_ends_the_wait_for_it_in_either_order(void **state) {
  contract *k = *state;
  if (!msg_store_has(k->s->store, MSG_CAP_WHOLE))
    skip();
  msg_list claims = MSG_LIST_INIT;
  char text[TEXT_MAX] = "";
  const msg_oid id = PUT(.topic = "t", .exclusive = true);
  contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  wait_for(k, claims.at, "b");
  put_signal(k, claims.at, "a", "first");
  put_signal(k, claims.at, "a", "second");
  assert_wait(k, &id, MSG_STATE_DELAYED, "b");
  put_signal(k, claims.at, "b", "x");
  assert_wait(k, &id, MSG_STATE_READY, "none");
  contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  wait_for(k, &claims.at[1], "a");
  assert_wait(k, &id, MSG_STATE_READY, "none");

  const msg_step_filter signals = {.id = &id, .signals = true};
  OK(k->s->ops->steps.list(k->s, &signals, append_signal, text, &k->err));
  assert_string_equal(text, "a=first b=x ");
  assert_string_equal(listed(k, (msg_step_filter){0}), "");
  msg_list_clear(&claims);
}

static void the_signal_of_a_dropped_send_goes_to_the_job_with_its_key(void **state) {
  contract *k = *state;
  if (k->s->ops->steps.signal || !msg_store_has(k->s->store, MSG_CAP_WHOLE))
    skip(); /* A local send returns the id of the earlier job at once. */
  const contract_spec spec = {.topic = "t", .exclusive = true, .key = "k"};
  const msg_oid id = contract_put(k, k->s, &spec);
  const msg_actor actor = contract_actor(k, "w");
  char text[TEXT_MAX] = "";
  msg_message dropped;
  contract_message(&spec, &dropped);
  msg_put put = {.message = &dropped, .key_until_ms = dropped.timestamp_ms + HOUR_MS};
  msg_signal signal = {{dropped.id, 0, "a", true, .result = msg_value_text("x")}, &dropped, 0};
  msg_unit unit = {.puts = &put, .put_count = 1, .signals = &signal, .signal_count = 1};
  OK(k->s->ops->transaction.apply(k->s, &actor, &unit, &k->err));
  assert_true(put.existed);
  const msg_step_filter signals = {.id = &id, .signals = true};
  OK(k->s->ops->steps.list(k->s, &signals, append_signal, text, &k->err));
  assert_string_equal(text, "a=x ");
  msg_message_clear(&dropped);
}

static void a_signal_without_its_send_goes_only_to_a_job_from_before_its_commit(void **state) {
  contract *k = *state;
  if (k->s->ops->steps.signal || !msg_store_has(k->s->store, MSG_CAP_WHOLE))
    skip(); /* The local store has no outbox. */
  contract_spec spec = {.topic = "t", .exclusive = true, .key = "k", .to = "a"};
  const msg_oid id = contract_put(k, k->s, &spec);
  const msg_actor actor = contract_actor(k, "w");
  const msg_value x = msg_value_text("x");
  char text[TEXT_MAX] = "";
  msg_message job;
  spec.to = "b";
  contract_message(&spec, &job);
  msg_signal sent[] = {{{job.id, 0, "unknown", true, .result = x}, &job, 0},
                       {{job.id, 0, "early", true, .result = x}, &job, job.timestamp_ms - HOUR_MS},
                       {{job.id, 0, "late", true, .result = x}, &job, job.timestamp_ms + HOUR_MS}};
  msg_unit unit = {.signals = sent, .signal_count = 3};
  OK(k->s->ops->transaction.apply(k->s, &actor, &unit, &k->err));
  const msg_step_filter signals = {.id = &id, .signals = true};
  OK(k->s->ops->steps.list(k->s, &signals, append_signal, text, &k->err));
  assert_string_equal(text, "late=x ");
  msg_message_clear(&job);
}

static void only_dead_letters_lose_steps_and_signals(void **state) {
  contract *k = *state;
  contract_needs(k, MSG_CAP_WHOLE);
  msg_list claims = MSG_LIST_INIT;
  const msg_actor actor = contract_actor(k, "w");
  char text[TEXT_MAX] = "";
  PUT(.topic = "t", .exclusive = true);
  PUT(.topic = "u", .exclusive = true);
  contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  contract_claim(k, k->s, "w", "u", 1, HOUR_MS, &claims);
  const msg_oid id = claims.at[0].id, running = claims.at[1].id;
  const int64_t sent_ms = claims.at[0].timestamp_ms;
  put_step(k, &id, sent_ms, "b", "step");
  put_signal(k, claims.at, "a", "wrong");
  put_signal(k, claims.at, "b", "right");
  assert_true(contract_settle(k, "w", MSG_SETTLE_REJECT, &id, claims.at->token, 0));

  const msg_step steps[] = {{id, sent_ms, "a", .is_signal = true},
                            {id, sent_ms, .name = "b"},
                            {id, sent_ms, .name = "missing"},
                            {running, claims.at[1].timestamp_ms, .name = "b"},
                            {id, sent_ms + 1, .name = "b"}};
  assert_int_equal(k->s->ops->steps.remove(k->s, steps, 4, &k->err), MSG_MISUSE);
  assert_int_equal(k->s->ops->steps.remove(k->s, &steps[4], 1, &k->err), MSG_MISUSE);
  assert_non_null(strstr(listed(k, (msg_step_filter){.id = &id}), "/b=step"));
  OK(k->s->ops->steps.remove(k->s, steps, 3, &k->err));
  assert_string_equal(listed(k, (msg_step_filter){.id = &id}), "");
  const msg_step_filter signals = {.id = &id, .signals = true};
  OK(k->s->ops->steps.list(k->s, &signals, append_signal, text, &k->err));
  assert_string_equal(text, "b=right ");

  int64_t count = 0;
  msg_pattern *topic = contract_pattern("t");
  OK(k->s->ops->admin.redrive(k->s, &actor, topic, &count, &k->err));
  msg_pattern_free(topic);
  assert_int_equal(k->s->ops->steps.remove(k->s, steps, 1, &k->err), MSG_MISUSE);
  contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  wait_for(k, &claims.at[2], "a");
  assert_wait(k, &id, MSG_STATE_DELAYED, "a");
  put_signal(k, &claims.at[2], "a", "corrected");
  contract_claim(k, k->s, "w", "t", 1, HOUR_MS, &claims);
  wait_for(k, &claims.at[3], "b");
  assert_wait(k, &id, MSG_STATE_READY, "none");
  msg_list_clear(&claims);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(only_dead_letters_lose_steps_and_signals),
    cmocka_unit_test(steps_are_listed_by_job_and_name),
    cmocka_unit_test(progress_belongs_to_one_claim),
    cmocka_unit_test(a_signal_ends_the_wait_for_it_in_either_order),
    cmocka_unit_test(the_signal_of_a_dropped_send_goes_to_the_job_with_its_key),
    cmocka_unit_test(a_signal_without_its_send_goes_only_to_a_job_from_before_its_commit),
};
const contract_group contract_steps = {"steps", tests, sizeof tests / sizeof *tests};
