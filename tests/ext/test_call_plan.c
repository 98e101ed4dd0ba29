/* These tables say where each kind of call runs in each situation, and what precedes it. */
#include "support/cmocka_compat.h"

#include "ext/transaction/call_plan.h"

#define COUNT(array) (sizeof(array) / sizeof((array)[0]))

#define HOST     MSG_PLACE_HOST
#define SNAPSHOT MSG_PLACE_SNAPSHOT
#define LOOK     MSG_PLACE_LOOK_ON_SIDE
#define SIDE     MSG_PLACE_SIDE
#define DENIED   MSG_PLACE_FORBIDDEN
#define ASK_HOST MSG_PLACE_ASK_ACTIVITY
#define ASK_MODE MSG_PLACE_ASK_JOURNAL_MODE

#define BEGUN       .begun = true
#define RESTRICTED  .restricted = true
#define LOCKED      .holds = MSG_HOLDS_WRITE_LOCK
#define READS(mode) .holds = MSG_HOLDS_SNAPSHOT, .journal_mode = MSG_MODE_##mode
#define OTHER(what) .activity = MSG_HOST_##what

static const enum msg_call_kind SEARCHES[] = {MSG_CALL_PEEK, MSG_CALL_POLL, MSG_CALL_LOOK,
                                              MSG_CALL_WAIT, MSG_CALL_REQUEST};

static const struct {
  msg_call_facts facts;
  enum msg_place places[COUNT(SEARCHES)];
} PLACES[] = {
    /* clang-format off */
    /*                                  PEEK      POLL      LOOK      WAIT      REQUEST */
    {{OTHER(UNKNOWN)},                 {HOST,     ASK_HOST, ASK_HOST, ASK_HOST, ASK_HOST}},
    {{OTHER(IDLE)},                    {HOST,     HOST,     HOST,     HOST,     HOST}},
    {{OTHER(READS)},                   {HOST,     SIDE,     SIDE,     SIDE,     SIDE}},
    {{OTHER(WRITES)},                  {HOST,     LOOK,     HOST,     LOOK,     LOOK}},
    {{READS(UNKNOWN)},                 {HOST,     ASK_MODE, HOST,     ASK_MODE, ASK_MODE}},
    {{READS(WAL)},                     {HOST,     LOOK,     HOST,     LOOK,     LOOK}},
    {{READS(MEMORY)},                  {HOST,     HOST,     HOST,     HOST,     HOST}},
    {{READS(ROLLBACK)},                {HOST,     SNAPSHOT, HOST,     SNAPSHOT, SNAPSHOT}},
    {{LOCKED},                         {HOST,     SNAPSHOT, HOST,     SNAPSHOT, SNAPSHOT}},
    {{BEGUN},                          {LOOK,     LOOK,     LOOK,     LOOK,     LOOK}},
    {{BEGUN, READS(UNKNOWN)},          {SNAPSHOT, ASK_MODE, SNAPSHOT, SNAPSHOT, SNAPSHOT}},
    {{BEGUN, READS(WAL)},              {SNAPSHOT, LOOK,     SNAPSHOT, SNAPSHOT, SNAPSHOT}},
    {{BEGUN, READS(MEMORY)},           {SNAPSHOT, HOST,     SNAPSHOT, SNAPSHOT, SNAPSHOT}},
    {{BEGUN, READS(ROLLBACK)},         {SNAPSHOT, SNAPSHOT, SNAPSHOT, SNAPSHOT, SNAPSHOT}},
    {{BEGUN, LOCKED},                  {SNAPSHOT, SNAPSHOT, SNAPSHOT, SNAPSHOT, SNAPSHOT}},
    {{RESTRICTED, OTHER(IDLE)},        {HOST,     HOST,     HOST,     HOST,     HOST}},
    {{RESTRICTED, OTHER(READS)},       {HOST,     DENIED,   HOST,     DENIED,   DENIED}},
    {{RESTRICTED, OTHER(WRITES)},      {HOST,     DENIED,   HOST,     DENIED,   DENIED}},
    {{RESTRICTED, READS(WAL)},         {HOST,     DENIED,   HOST,     DENIED,   DENIED}},
    {{RESTRICTED, BEGUN},              {HOST,     DENIED,   HOST,     DENIED,   DENIED}},
    {{RESTRICTED, BEGUN, READS(WAL)},  {SNAPSHOT, DENIED,   SNAPSHOT, SNAPSHOT, SNAPSHOT}},
    {{.remote = true},                 {HOST,     HOST,     HOST,     HOST,     HOST}},
    {{.remote = true, BEGUN},          {HOST,     HOST,     HOST,     HOST,     HOST}},
    /* clang-format on */
};

static void expect_place(size_t row, enum msg_call_kind kind, enum msg_place wanted) {
  enum msg_place place = msg_call_decide(kind, &PLACES[row].facts).place;
  if (place != wanted)
    fail_msg("row %d, kind %d: the place is %d, not %d", (int)row, (int)kind, (int)place,
             (int)wanted);
}

static void searches_run_where_they_see_new_commits(void **state) {
  (void)state;
  for (size_t row = 0; row < COUNT(PLACES); row++)
    for (size_t i = 0; i < COUNT(SEARCHES); i++)
      expect_place(row, SEARCHES[i], PLACES[row].places[i]);
}

static void other_calls_run_on_the_host_and_ask_nothing(void **state) {
  static const enum msg_call_kind KINDS[] = {MSG_CALL_READ,   MSG_CALL_WRITE,    MSG_CALL_SEND,
                                             MSG_CALL_SETTLE, MSG_CALL_COMPLETE, MSG_CALL_OUTBOX};
  (void)state;
  for (size_t row = 0; row < COUNT(PLACES); row++)
    for (size_t i = 0; i < COUNT(KINDS); i++)
      expect_place(row, KINDS[i], HOST);
}

static void each_kind_has_its_actions(void **state) {
  enum {
    C = MSG_DO_CONNECT,
    W = MSG_DO_WATCH,
    D = MSG_DO_DETECT_RESET,
    A = MSG_DO_ANNOUNCE,
    I = MSG_DO_MOVE_INTAKE,
    B = MSG_DO_BUFFER,
    R = MSG_DO_RETRY_ON_SIDE,
    S = MSG_DO_REQUIRE_SIDE
  };
  static const msg_call_facts FACTS[] = {
      {OTHER(IDLE)},
      {BEGUN},
      {.remote = true},
      {.remote = true, BEGUN},
      {.remote = true, OTHER(WRITES)},
      {.remote = true, .offline = true},
  };
  static const unsigned ACTIONS[][COUNT(FACTS)] = {
      /* clang-format off */
      /*                    local        in BEGIN   remote     in BEGIN   in a write offline */
      [MSG_CALL_READ] =    {C,           C,         C,         C,         C,         C},
      [MSG_CALL_SCAN] =    {C,           C,         C,         C,         C,         C},
      [MSG_CALL_PEEK] =    {0,           0,         0,         0,         0,         0},
      [MSG_CALL_POLL] =    {R,           0,         0,         0,         0,         0},
      [MSG_CALL_WRITE] =   {C|A|R,       C|A,       C|A|W,     C|A|W|B,   C|A|W|B,   C|A|W},
      [MSG_CALL_SEND] =    {C|A|R,       C|A,       C|A|W,     C|A|W|B,   C|A|W|B,   B},
      [MSG_CALL_OPEN] =    {C|A|R,       C|A,       C|A|W,     C|A|W|B,   C|A|W|B,   B},
      [MSG_CALL_SETTLE] =  {C|A|R,       C|A,       C|A|W,     C|A|W|B,   C|A|W|B,   C|A|W},
      [MSG_CALL_COMPLETE] ={C|R,         C,         C|W,       C|W|B,     C|W|B,     C|W},
      [MSG_CALL_OUTBOX] =  {0,           0,         B,         B,         B,         B},
      [MSG_CALL_LOOK] =    {C|A|D|I|R,   C|A|D|I,   C|A|D|I|W, C|A|D|I|W, C|A|D|I|W, C|A|D|I|W},
      [MSG_CALL_WAIT] =    {C|A|D|I|W|R, C|A|D|I|W, C|A|D|I|W, C|A|D|I|W, C|A|D|I|W, C|A|D|I|W},
      [MSG_CALL_REQUEST] = {C|A|D|W|R,   C|A|D|W|S, C|A|D|W,   C|A|D|W,   C|A|D|W,   C|A|D|W},
      /* clang-format on */
  };
  (void)state;
  for (unsigned kind = 0; kind < COUNT(ACTIONS); kind++) {
    for (unsigned i = 0; i < COUNT(FACTS); i++) {
      unsigned actions = msg_call_decide((enum msg_call_kind)kind, &FACTS[i]).actions;
      if (actions != ACTIONS[kind][i])
        fail_msg("kind %u, column %u: the actions are %#x, not %#x", kind, i, actions,
                 ACTIONS[kind][i]);
    }
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(searches_run_where_they_see_new_commits),
      cmocka_unit_test(other_calls_run_on_the_host_and_ask_nothing),
      cmocka_unit_test(each_kind_has_its_actions),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
