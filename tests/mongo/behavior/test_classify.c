/* The table says what each error means, and what is repeated after it in each phase. */
#include "store/mongo/client/fail.h"

#include "store/mongo/format/template.h"
#include "support/cmocka_compat.h"

#define SERVER        MONGOC_ERROR_SERVER
#define CONCERN       MONGOC_ERROR_WRITE_CONCERN
#define NETWORK       MONGOC_ERROR_STREAM
#define SELECTION     MONGOC_ERROR_SERVER_SELECTION
#define ABORTED       "TransientTransactionError"
#define UNKNOWN       "UnknownTransactionCommitResult"
#define BROKEN_SOCKET MONGOC_ERROR_STREAM_SOCKET
#define NO_SERVER     MONGOC_ERROR_SERVER_SELECTION_FAILURE

/* `repeats` has a letter for each of the phases read, write, work, transaction and commit:
 * n repeats the command now, c repeats it after a pause, and w repeats the work. */
static const struct row {
  const char *name;
  uint32_t domain, code;
  const char *label;
  int rc;
  bool is_transient;
  const char *repeats;
} ROWS[] = {
    {"a closed socket", NETWORK, BROKEN_SOCKET, NULL, MSG_UNAVAILABLE, true, "-cwwc"},
    {"a closed socket", NETWORK, BROKEN_SOCKET, ABORTED, MSG_UNAVAILABLE, true, "-cwww"},
    {"no server", SELECTION, NO_SERVER, NULL, MSG_UNAVAILABLE, true, "-----"},
    {"no server", SELECTION, NO_SERVER, ABORTED, MSG_UNAVAILABLE, true, "--www"},
    {"no server", SELECTION, NO_SERVER, UNKNOWN, MSG_UNAVAILABLE, true, "----c"},
    {"NotWritablePrimary", SERVER, 10107, NULL, MSG_UNAVAILABLE, true, "ccwwc"},
    {"ShutdownInProgress", CONCERN, 91, NULL, MSG_UNAVAILABLE, true, "ccwwc"},
    {"TemporarilyUnavailable", SERVER, 365, NULL, MSG_UNAVAILABLE, true, "ccwwc"},
    {"InternalError", SERVER, 1, NULL, MSG_BACKEND, false, "-----"},
    {"InternalError", SERVER, 1, "RetryableWriteError", MSG_UNAVAILABLE, true, "ccwwc"},
    {"InternalError", SERVER, 1, "RetryableError", MSG_UNAVAILABLE, true, "ccwwc"},
    {"WriteConflict", SERVER, 112, NULL, MSG_UNAVAILABLE, true, "c-ww-"},
    {"WriteConflict", SERVER, 112, ABORTED, MSG_UNAVAILABLE, true, "c-www"},
    {"LockTimeout", SERVER, 24, ABORTED, MSG_UNAVAILABLE, true, "c-www"},
    {"Interrupted", SERVER, 11601, NULL, MSG_UNAVAILABLE, false, "c-wwc"},
    {"NoSuchTransaction", SERVER, 251, NULL, MSG_BACKEND, false, "----c"},
    {"NoSuchTransaction", SERVER, 251, ABORTED, MSG_UNAVAILABLE, true, "c-www"},
    {"NamespaceNotFound", SERVER, 26, NULL, MSG_BACKEND, false, "ncw--"},
    {"QueryPlanKilled", SERVER, 175, NULL, MSG_BACKEND, false, "ncw--"},
    {"MaxTimeMSExpired", SERVER, 50, NULL, MSG_UNAVAILABLE, false, "-----"},
    {"MaxTimeMSExpired", SERVER, 50, UNKNOWN, MSG_UNAVAILABLE, false, "----c"},
    {"WriteConcernFailed", CONCERN, 64, NULL, MSG_UNAVAILABLE, false, "-----"},
    {"UnknownReplWriteConcern", CONCERN, 79, NULL, MSG_UNAVAILABLE, false, "-----"},
    {"TransactionTooLargeForCache", SERVER, 388, NULL, MSG_BACKEND, false, "-----"},
    {"Unauthorized", SERVER, 13, NULL, MSG_AUTH, false, "-----"},
    {"DuplicateKey", SERVER, 11000, NULL, MSG_EXISTS, false, "-----"},
    {"BSONObjectTooLarge", SERVER, 10334, NULL, MSG_TOOBIG, false, "-----"},
    {"IllegalOperation", SERVER, 20, NULL, MSG_UNSUPPORTED, false, "-----"},
    {"a wrong password", MONGOC_ERROR_SCRAM, 1, NULL, MSG_AUTH, false, "-----"},
    {"bad BSON", MONGOC_ERROR_BSON, MONGOC_ERROR_BSON_INVALID, NULL, MSG_INVALID, false, "-----"},
};

static void each_error_is_classified_as_the_table_says(void **state) {
  (void)state;
  for (const struct row *row = ROWS; row < ROWS + sizeof ROWS / sizeof *ROWS; row++) {
    msg_auto_bson *reply = MSG_BSON({If(row->label) "errorLabels": [Text(row->label)]});
    bson_error_t error;
    bson_set_error(&error, row->domain, row->code, "%s", "refused");
    for (enum msg_mongo_phase phase = MSG_MONGO_READ; phase <= MSG_MONGO_COMMIT; phase++) {
      const msg_mongo_verdict v = msg_mongo_classify(&error, reply, phase);
      const char repeat = "-ncw"[v.repeat];
      if (v.rc != row->rc || v.is_transient != row->is_transient || repeat != row->repeats[phase])
        fail_msg("%s with label %s in phase %d: %s, transient %d, repeat %c", row->name,
                 row->label ? row->label : "none", (int)phase, msg_rc_name(v.rc), v.is_transient,
                 repeat);
    }
  }
}

static void a_write_concern_error_leaves_the_outcome_open(void **state) {
  msg_auto_bson *reply = MSG_BSON({"writeConcernError": {"code": 64}});
  bson_error_t error;
  (void)state;
  bson_set_error(&error, SERVER, 11000, "%s", "duplicate");
  assert_int_equal(msg_mongo_classify(&error, reply, MSG_MONGO_WRITE).rc, MSG_UNAVAILABLE);
}

int main(void) {
  static const struct CMUnitTest tests[] = {
      cmocka_unit_test(each_error_is_classified_as_the_table_says),
      cmocka_unit_test(a_write_concern_error_leaves_the_outcome_open),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
