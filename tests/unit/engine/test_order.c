/* test_order.c - the rows of the outbox that each operation follows. */
#include <stdio.h>

#include "engine/outbox/order.h"
#include "support/cmocka_compat.h"

/* The letters are those of msg_record_kind: send, step, settle, wait, change, edit, signal and
 * cancelled. */
static void append_kinds(char *out, unsigned kinds) {
  for (unsigned i = 0; i <= MSG_RECORD_CANCELLED; i++)
    out[i] = kinds & 1U << i ? "sTSWCEGX"[i] : '.';
}

static const char *describe(msg_operation operation) {
  static const char *const LOADS[] = {"-", "recent", "now", "required"};
  static const char *const AWAITS[] = {"-", "others", "process", "file"};
  static char text[128];
  char kinds[9] = "", job_kinds[9] = "";
  const msg_outbox_order o = msg_outbox_order_of(&operation);
  append_kinds(kinds, o.kinds);
  append_kinds(job_kinds, o.job_kinds);
  (void)snprintf(text, sizeof text, "%s %s %s %s%s%s%s%s", kinds, job_kinds, LOADS[o.load],
                 AWAITS[o.awaits], o.key ? " key" : "", o.own_rows ? " own" : "",
                 o.waiting_jobs ? " waiting" : "", o.asks_for_members ? " members" : "");
  return text;
}

#define EVERYTHING "sTSWCEGX ........ required others own"
#define NOTHING    "........ ........ - -"

/* clang-format off */
#define OP(name, ...) {.kind = MSG_OPERATION_##name __VA_OPT__(, ) __VA_ARGS__}
#define ON(name, u, ...) OP(name, .unit = (u) __VA_OPT__(, ) __VA_ARGS__)
#define MESSAGE(...)  (&(msg_message){__VA_ARGS__})
#define JOB(...)      MESSAGE(.exclusive = true __VA_OPT__(, ) __VA_ARGS__)
#define SENDS(m)      (&(msg_unit){.puts = &(msg_put){.message = (m)}, .put_count = 1})
#define SETTLES(name) (&(msg_unit){.settle_count = 1,                                              \
                       .settles = &(struct msg_unit_settle){.how.verb = MSG_SETTLE_##name}})
/* clang-format on */

static void each_operation_follows_its_rows(void **) {
  msg_put two_keys[] = {{.message = JOB(.key = "a")}, {.message = JOB(.key = "b")}};
  const struct {
    msg_operation operation;
    const char *order;
  } TABLE[] = {
      /* clang-format off */
      /*                                            any job  its jobs load     awaits */
      {{},                                         EVERYTHING},
      {{.kind = MSG_OPERATION_REDELIVERY + 1},     EVERYTHING},
      {OP(REDELIVERY),                             EVERYTHING},
      {OP(OPEN),                                   "........ ........ now -"},
      {OP(CALL),                                   "........ ........ - process"},
      {OP(QUERY),                                  "........ ........ now file"},
      {OP(SCAN),                                   "........ ........ now file own"},
      {OP(QUERY, .is_repeated = true),             "........ ........ - file"},
      {OP(SCAN, .is_repeated = true),              "........ ........ - file own"},
      {OP(ANSWER),                                 "........ ........ - process own"},
      {OP(CLAIM),                                  "........ .TSW.EG. - -"},
      {OP(CLAIM, .is_offline = true),              "........ .TSW.EG. now -"},
      {OP(JOB),                                    "........ s.SW.E.X required others"},
      {OP(JOB, .removes = true),                   "........ s.SW.E.X required others waiting"},
      {OP(KEY, .keyed = JOB(.key = "a")),          "........ ........ now others key"},
      {OP(KEY, .keyed = JOB(.key = "a", .keeps = true)),
                                                   "..SW.... ........ now others key"},
      {ON(COMMIT, SENDS(JOB(.group = "g"))),       "........ .TSW.EG. - others"},
      {ON(COMMIT, SENDS(JOB(.id_given = true))),   EVERYTHING},

      {ON(WRITE, SETTLES(EXTEND)),                 NOTHING},
      {ON(WRITE, SETTLES(EXTEND), .settles_member = true),
                                                   NOTHING},
      {ON(WRITE, SETTLES(ACK)),                    "........ .TSW.EG. recent process members"},
      {ON(WRITE, SETTLES(ACK), .has_claimed_members = true),
                                                   "........ .TSW.EG. now process members"},
      {ON(WRITE, SETTLES(RELEASE)),                "........ .TSW.EG. now process members"},
      {ON(WRITE, SETTLES(REJECT)),                 "........ .TSW.EG. now process members"},
      {ON(WRITE, SETTLES(ACK), .settles_member = true),
                                                   EVERYTHING},
      {OP(WRITE, .unit = &(msg_unit){.signal_count = 1}),
                                                   EVERYTHING},

      {ON(WRITE, SENDS(JOB())),                    "........ ........ - process"},
      {ON(WRITE, SENDS(MESSAGE())),                "........ ........ - process own"},
      {ON(WRITE, SENDS(MESSAGE(.in_answer_to = {{1}}))),
                                                   "........ ........ - process"},
      {ON(WRITE, SENDS(JOB(.key = "a"))),          ".....E.. ........ now process key"},
      {ON(WRITE, SENDS(JOB(.id_given = true))),    ".....E.. ........ recent process"},
      {ON(WRITE, SENDS(JOB(.group = "g"))),        EVERYTHING},
      {ON(WRITE, SENDS(JOB(.keeps = true))),       EVERYTHING},
      {ON(WRITE, SENDS(JOB(.replaces = true))),    EVERYTHING},
      {ON(WRITE, SENDS(JOB(.part_of = "s"))),      EVERYTHING},
      {ON(WRITE, SENDS(JOB(.wait_for = "s"))),     EVERYTHING},
      {ON(WRITE, SENDS(JOB()), .is_offline = true),
                                                   EVERYTHING},
      {OP(WRITE, .unit = &(msg_unit){.puts = two_keys, .put_count = 2}),
                                                   EVERYTHING},
      /* clang-format on */
  };
  for (size_t i = 0; i < sizeof TABLE / sizeof *TABLE; i++)
    assert_string_equal(describe(TABLE[i].operation), TABLE[i].order);
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(each_operation_follows_its_rows)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
