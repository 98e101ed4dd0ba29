/* contract_feed.c - the contract of store/feed.h, as the rows that a traffic watch makes of it. */
#include <string.h>

#include "contract/contract.h"
#include "engine/monitor/traffic.h"

enum { PATIENCE_MS = 60000, HOUR_MS = 3600000 };

static msg_traffic *start(contract *k, const char *pattern) {
  msg_traffic *t;
  OK(msg_traffic_new(pattern, &t, &k->err));
  const int rc = msg_traffic_read(t, k->s, &k->settings, 0, &k->err);
  if (rc == MSG_UNSUPPORTED) {
    msg_traffic_free(t);
    skip();
  }
  OK(rc);
  return t;
}

/* Returns the rows before a new marker message, as "event kind topic actor" with commas between. */
static const char *rows(contract *k, msg_traffic *t) {
  static char text[1024];
  const msg_oid marker = PUT(.topic = "t.marker");
  const int64_t deadline_ms = msg_clock_mono_ms() + PATIENCE_MS;
  text[0] = '\0';
  for (bool is_last = false; !is_last;) {
    assert_true(msg_clock_mono_ms() < deadline_ms);
    OK(msg_traffic_read(t, k->s, &k->settings, 1, &k->err));
    for (msg_traffic_row row; msg_traffic_take(t, &row); msg_message_clear(&row.message)) {
      const msg_message *m = &row.message;
      const size_t n = strlen(text);
      if (msg_oid_cmp(&m->id, &marker) == 0)
        is_last = true;
      else if (!row.kind)
        snprintf(text + n, sizeof text - n, "%s%s", n ? ", " : "", row.event);
      else
        snprintf(text + n, sizeof text - n, "%s%s %s %s %s", n ? ", " : "", row.event, row.kind,
                 m->topic, m->sender ? m->sender : "-");
    }
  }
  return text;
}

#define EXPECT(expected) assert_string_equal(rows(k, t), expected)

static void claim(contract *k, const char *node, const char *pattern, size_t n) {
  msg_list jobs = MSG_LIST_INIT;
  contract_claim(k, k->s, node, pattern, n, HOUR_MS, &jobs);
  assert_int_equal(jobs.n, n);
  msg_list_clear(&jobs);
}

static void each_message_is_sent_once(void **state) {
  contract *k = *state;
  PUT(.topic = "t.old");
  msg_traffic *t = start(k, "t.*");
  const msg_oid request = PUT(.topic = "t.news");
  PUT(.topic = "t.print", .to = "a", .to_also = "b");
  PUT(.topic = "other", .exclusive = true);
  contract_put(k, contract_session(k, "another"), &(contract_spec){.topic = "t.news"});
  PUT(.topic = "t.bill", .exclusive = true, .sender = "shop");
  PUT(.topic = "t.news", .to = "sender", .answers = &request);
  EXPECT("sent broadcast t.news sender, sent direct t.print sender, sent job t.bill shop, "
         "sent answer t.news sender");
  contract_listen(k, "a", "t.news", true);
  contract_await(k, "a", NULL, 10);
  EXPECT("");
  msg_traffic_free(t);
}

static void a_job_shows_its_claims_and_endings(void **state) {
  contract *k = *state;
  msg_traffic *t = start(k, "*");
  const msg_oid id = PUT(.topic = "t", .exclusive = true);
  EXPECT("sent job t sender");
  claim(k, "a", "t", 1);
  EXPECT("claimed job t a");
  assert_true(contract_settle(k, "a", MSG_SETTLE_EXTEND, &id, NULL, 2 * HOUR_MS));
  EXPECT("");
  assert_true(contract_settle(k, "a", MSG_SETTLE_RELEASE, &id, NULL, 0));
  claim(k, "b", "t", 1);
  EXPECT("released job t a, claimed job t b");
  assert_true(contract_settle(k, "b", MSG_SETTLE_REJECT, &id, NULL, 0));
  EXPECT("dead job t b");
  const msg_actor actor = contract_actor(k, "operator");
  msg_pattern *pattern = contract_pattern("t");
  OK(k->s->ops->admin.redrive(k->s, &actor, pattern, &(int64_t){0}, &k->err));
  msg_pattern_free(pattern);
  EXPECT("");
  claim(k, "a", "t", 1);
  EXPECT("claimed job t a");
  assert_true(contract_settle(k, "a", MSG_SETTLE_ACK, &id, NULL, 0));
  EXPECT(msg_session_is_local(k->s) ? "removed job t a" : "done job t a");
  msg_traffic_free(t);
}

static void existing_jobs_are_followed(void **state) {
  contract *k = *state;
  const msg_oid claimed = PUT(.topic = "t.a", .exclusive = true);
  const msg_oid ready = PUT(.topic = "t.b", .exclusive = true);
  claim(k, "a", "t.a", 1);
  msg_traffic *t = start(k, "t.*");
  EXPECT("");
  assert_true(contract_settle(k, "a", MSG_SETTLE_RELEASE, &claimed, NULL, HOUR_MS));
  EXPECT("released job t.a a");
  const msg_actor actor = contract_actor(k, "operator");
  OK(k->s->ops->admin.remove(k->s, &actor, &ready, MSG_EXPECT_ANY, &k->err));
  EXPECT("removed job t.b -");
  msg_traffic_free(t);
}

static void a_batch_claim_has_a_row_for_each_job(void **state) {
  contract *k = *state;
  PUT(.topic = "t", .exclusive = true);
  PUT(.topic = "t", .exclusive = true);
  msg_traffic *t = start(k, "t*");
  claim(k, "a", "t", 2);
  EXPECT("claimed job t a, claimed job t a");
  msg_traffic_free(t);
}

static void a_lapsed_lease_is_released(void **state) {
  contract *k = *state;
  PUT(.topic = "t", .exclusive = true);
  claim(k, "a", "t", 1);
  msg_traffic *t = start(k, "*");
  contract_pass(k, 2 * HOUR_MS);
  claim(k, "b", "t", 1);
  EXPECT("released job t a, claimed job t b");
  msg_traffic_free(t);
}

/* When these become due, the local store numbers them anew, and the layout multi moves them. */
static void a_delayed_message_is_not_sent_again(void **state) {
  contract *k = *state;
  PUT(.topic = "t.old", .delay_ms = HOUR_MS);
  msg_traffic *t = start(k, "*");
  PUT(.topic = "t.news", .delay_ms = HOUR_MS);
  const msg_oid id = PUT(.topic = "t.bill", .exclusive = true, .to = "a", .delay_ms = HOUR_MS);
  EXPECT("sent broadcast t.news sender, sent job t.bill sender");
  contract_pass(k, 2 * HOUR_MS);
  claim(k, "a", "t.bill", 1);
  EXPECT("claimed job t.bill a");
  assert_true(contract_settle(k, "a", MSG_SETTLE_REJECT, &id, NULL, 0));
  EXPECT("dead job t.bill a");
  msg_traffic_free(t);
}

static void a_brief_job_is_shown_or_missed(void **state) {
  contract *k = *state;
  const bool is_local = msg_session_is_local(k->s);
  const msg_oid retried = PUT(.topic = "t.a", .exclusive = true);
  msg_traffic *t = start(k, "*");
  claim(k, "a", "t.a", 1);
  assert_true(contract_settle(k, "a", MSG_SETTLE_RELEASE, &retried, NULL, 0));
  EXPECT(is_local ? "claimed job t.a -, released job t.a -"
                  : "claimed job t.a a, released job t.a a");
  const msg_oid brief = PUT(.topic = "t.b", .exclusive = true);
  claim(k, "a", "t.b", 1);
  assert_true(contract_settle(k, "a", MSG_SETTLE_ACK, &brief, NULL, 0));
  EXPECT(is_local ? "missed" : "sent job t.b sender, claimed job t.b a, done job t.b a");
  msg_traffic_free(t);
}

static const struct CMUnitTest TESTS[] = {
    cmocka_unit_test(each_message_is_sent_once),
    cmocka_unit_test(a_job_shows_its_claims_and_endings),
    cmocka_unit_test(existing_jobs_are_followed),
    cmocka_unit_test(a_batch_claim_has_a_row_for_each_job),
    cmocka_unit_test(a_lapsed_lease_is_released),
    cmocka_unit_test(a_delayed_message_is_not_sent_again),
    cmocka_unit_test(a_brief_job_is_shown_or_missed),
};

const contract_group contract_feeds = {"feeds", TESTS, sizeof TESTS / sizeof *TESTS};
