/* test_route.c - the write path: compound units, and settlements that repeat an id. */
#include "base/mem.h"
#include "support/cmocka_compat.h"
#include "support/rig.h"

/* Acknowledges the job, stores its result and enqueues its successor. */
static int finish(peer *p, const msg_message *job, const char *token) {
  msg_message next = MSG_MESSAGE_INIT;
  next.topic = msg_strdup("next");
  next.exclusive = true;
  assert_int_equal(msg_node_fill(p->node, &next, NULL, NULL), MSG_OK);
  msg_settle_item item = {.id = job->id, .token = token};
  struct msg_unit_settle ack = {.how.verb = MSG_SETTLE_ACK, .items = &item, .n = 1};
  msg_change result = {"result", "job", "42", NULL};
  msg_put put = {.message = &next, .id = next.id};
  msg_unit unit = {.settles = &ack,
                   .settle_count = 1,
                   .changes = &result,
                   .change_count = 1,
                   .puts = &put,
                   .put_count = 1};
  int rc = msg_node_write(p->node, &p->call, &unit, NULL);
  msg_message_clear(&next);
  return rc;
}

static void assert_finished(peer *p, const msg_message *job, bool finished) {
  char *body = NULL;
  int64_t version;
  msg_message stored;
  msg_list next = MSG_LIST_INIT;
  assert_int_equal(p->session->ops->records.get(p->session, "result", "job", &body, &version, NULL),
                   MSG_OK);
  assert_string_equal(body ? body : "none", finished ? "42" : "none");
  assert_int_equal(p->session->ops->get(p->session, &job->id, &stored, NULL),
                   finished ? MSG_NOTFOUND : MSG_OK);
  assert_int_equal(peer_claim(p, "next", 0, 9, &next), finished ? MSG_OK : MSG_TIMEOUT);
  assert_int_equal(next.n, finished);
  if (!finished)
    msg_message_clear(&stored);
  msg_list_clear(&next);
  msg_free(body);
}

static void a_compound_unit_is_all_or_nothing(void **state) {
  rig r;
  peer p;
  msg_list jobs = MSG_LIST_INIT;
  rig_open(&r, RIG_KIND(state));
  peer_open(&r, &p, "node");
  peer_enqueue(&p, "t", "job");
  assert_int_equal(peer_claim(&p, "t", 0, 1, &jobs), MSG_OK);
  const msg_message *job = &jobs.at[0];

  assert_int_equal(finish(&p, job, "0123456789abcdef01234567"), MSG_LOCKED);
  assert_finished(&p, job, false);

  assert_int_equal(peer_sql(&p, "CREATE TRIGGER refuse BEFORE INSERT ON msg_store_message "
                                "BEGIN SELECT RAISE(ABORT, 'refused'); END"),
                   0);
  assert_int_equal(finish(&p, job, job->token), MSG_BACKEND);
  assert_int_equal(peer_sql(&p, "DROP TRIGGER refuse"), 0);
  assert_finished(&p, job, false);

  assert_int_equal(finish(&p, job, job->token), MSG_OK);
  assert_finished(&p, job, true);
  msg_list_clear(&jobs);
  rig_close(&r);
}

/* The first item that holds the claim is done, also behind one with another token. */
static void an_id_given_twice_is_done_once(void **state) {
  static const enum msg_settle_verb VERBS[] = {MSG_SETTLE_EXTEND, MSG_SETTLE_RELEASE,
                                               MSG_SETTLE_REJECT, MSG_SETTLE_FREE, MSG_SETTLE_ACK};
  rig r;
  peer p;
  rig_open(&r, RIG_KIND(state));
  peer_open(&r, &p, "node");
  for (size_t v = 0; v < sizeof VERBS / sizeof *VERBS; v++) {
    const char topic[] = {(char)('a' + v), '\0'};
    msg_list jobs = MSG_LIST_INIT;
    for (int i = 0; i < 2; i++) {
      peer_enqueue(&p, topic, "job");
      assert_int_equal(peer_claim(&p, topic, 0, 1, &jobs), MSG_OK);
    }
    assert_int_equal(jobs.n, 2);
    const msg_message *a = &jobs.at[0], *b = &jobs.at[1];
    msg_settle_item items[] = {{.id = b->id, .token = "000000000000000000000000"},
                               {.id = a->id},
                               {.id = a->id},
                               {.id = b->id, .token = b->token},
                               {.id = b->id, .token = "ffffffffffffffffffffffff"},
                               {.id = a->id, .token = a->token},
                               {.id = b->id}};
    const size_t n = sizeof items / sizeof *items;
    const msg_settle how = {.verb = VERBS[v], .lease_ms = 600000, .reason = "refused"};
    assert_int_equal(msg_node_settle(p.node, &p.call, &how, items, n, NULL), MSG_OK);
    for (size_t i = 0; i < n; i++)
      assert_int_equal(items[i].done, i == 1 || i == 3);
    msg_list_clear(&jobs);
  }
  rig_close(&r);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      RIG_TEST(a_compound_unit_is_all_or_nothing, file),
      RIG_TEST(an_id_given_twice_is_done_once, file),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
