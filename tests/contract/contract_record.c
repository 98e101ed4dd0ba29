/* contract_record.c - the contract of store/records.h. */
#include "contract/contract.h"

static int put(contract *k, msg_named_record *record) {
  return k->s->ops->records.put(k->s, record, &k->err);
}

static int append(void *text, const msg_named_record *record, msg_err *err) {
  (void)err;
  msg_str_appendf(text, "%s=%s ", record->name, record->body);
  return MSG_OK;
}

static void assert_listed(contract *k, msg_session *s, msg_record_range range,
                          const char *expected) {
  msg_str text = MSG_STR_INIT;
  OK(s->ops->records.list(s, &range, append, &text, &k->err));
  assert_string_equal(text.s ? text.s : "", expected);
  msg_str_clear(&text);
}
#define LISTED(expected, ...) assert_listed(k, k->s, (msg_record_range){__VA_ARGS__}, expected)

static void writes_compare_versions(void **state) {
  contract *k = *state;
  const struct msg_record_ops *ops = &k->s->ops->records;
  char *body = NULL;
  int64_t version = 1;
  OK(ops->get(k->s, "lock", "a", &body, &version, &k->err));
  assert_null(body);
  assert_int_equal(version, MSG_RECORD_ABSENT);
  assert_int_equal(put(k, &(msg_named_record){"lock", "a", "x", 7}), MSG_LOCKED);
  assert_int_equal(ops->remove(k->s, "lock", "a", MSG_RECORD_ANY, &k->err), MSG_LOCKED);

  msg_named_record first = {"lock", "a", "one", MSG_RECORD_ABSENT};
  OK(put(k, &first));
  assert_int_equal(put(k, &(msg_named_record){"lock", "a", "x", MSG_RECORD_ABSENT}), MSG_LOCKED);
  msg_named_record second = {"lock", "a", "$two", first.version};
  OK(put(k, &second));
  assert_int_equal(put(k, &first), MSG_LOCKED);
  assert_int_equal(ops->remove(k->s, "lock", "a", first.version, &k->err), MSG_LOCKED);
  OK(ops->get(k->s, "lock", "a", &body, &version, &k->err));
  assert_string_equal(body, "$two");
  assert_int_equal(version, second.version);
  msg_free(body);

  OK(ops->remove(k->s, "lock", "a", second.version, &k->err));
  OK(put(k, &(msg_named_record){"lock", "a", "new", MSG_RECORD_ANY}));
  assert_int_equal(put(k, &first), MSG_LOCKED);
  OK(put(k, &(msg_named_record){"lock", "a", "", MSG_RECORD_ANY}));
  LISTED("a= ", .kind = "lock");
  OK(ops->remove(k->s, "lock", "a", MSG_RECORD_ANY, &k->err));
  LISTED("", .kind = "lock");
  OK(put(k, &(msg_named_record){"lock", "a", "created", MSG_RECORD_ANY_QUIETLY}));
  OK(put(k, &(msg_named_record){"lock", "a", "replaced", MSG_RECORD_ANY_QUIETLY}));
  LISTED("a=replaced ", .kind = "lock");
  assert_true(llabs(ops->now_ms(k->s) - msg_clock_now_ms()) < 60000);
}

static int count_row(void *n, const msg_count *row) {
  (void)row;
  ++*(int *)n;
  return MSG_OK;
}

static void ranges_stay_within_their_kind_and_queue(void **state) {
  contract *k = *state;
  static const char *const names[] = {"b", "\xc3\xa4", "", "a/1", "B"};
  for (size_t i = 0; i < sizeof names / sizeof *names; i++)
    OK(put(k, &(msg_named_record){"k", names[i], "1", MSG_RECORD_ABSENT}));
  OK(put(k, &(msg_named_record){"kk", "b", "2", MSG_RECORD_ABSENT}));
  LISTED("=1 B=1 a/1=1 b=1 \xc3\xa4=1 ", .kind = "k");
  LISTED("B=1 a/1=1 ", .kind = "k", .from = "B", .to = "b");
  LISTED("\xc3\xa4=1 b=1 ", .kind = "k", .descending = true, .limit = 2);
  LISTED("a/1=1 ", .kind = "k", .skip = 2, .limit = 1);
  LISTED("", .kind = "k", .skip = 5);
  LISTED("b=2 ", .kind = "kk");
  assert_listed(k, contract_session(k, "other"), (msg_record_range){.kind = "k"}, "");

  OK(k->s->ops->records.remove_range(k->s, &(msg_record_range){.kind = "k", .to = "b"}, &k->err));
  LISTED("b=1 \xc3\xa4=1 ", .kind = "k");
  OK(k->s->ops->records.remove_range(k->s, &(msg_record_range){.kind = "k"}, &k->err));
  LISTED("", .kind = "k");
  LISTED("b=2 ", .kind = "kk");

  int topics = 0;
  OK(k->s->ops->admin.topics(k->s, NULL, count_row, &topics, &k->err));
  assert_int_equal(topics, 0);
}

static const struct CMUnitTest tests[] = {
    cmocka_unit_test(writes_compare_versions),
    cmocka_unit_test(ranges_stay_within_their_kind_and_queue),
};
const contract_group contract_records = {"record", tests, sizeof tests / sizeof *tests};
