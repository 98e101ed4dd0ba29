#include "store/local/db/reset.h"

#include "store/local/db/reading.h"

#define NEW_STORE_ID "lower(hex(randomblob(16)))"

int msg_local_restore_version_row(msg_local_session *s, msg_err *err) {
  static const char sql[] = "INSERT INTO @.msg_store(version, store_id) SELECT ?1, " NEW_STORE_ID
                            " WHERE NOT EXISTS (SELECT 1 FROM @.msg_store)";
  return msg_local_exec(s, sql, NULL, err, "i", (int64_t)MSG_LOCAL_VERSION);
}

static int write_sequence(msg_local_session *s, int64_t seq, msg_err *err) {
  static const char sql_update[] =
      "UPDATE @.sqlite_sequence SET seq = ?1 WHERE name = 'msg_store_message'";
  static const char sql_insert[] = "INSERT INTO @.sqlite_sequence VALUES ('msg_store_message', ?1)";
  int64_t updated;
  int rc = msg_local_exec(s, sql_update, &updated, err, "i", seq);
  if (rc != MSG_OK || updated > 0)
    return rc;
  return msg_local_exec(s, sql_insert, NULL, err, "i", seq);
}

/* A store that never had a message cannot be told from one that was reset, so its id changes too.
 * The sequence is written last, so that a failure in between leads to another attempt. */
int msg_local_restore_sequence(msg_local_session *s, msg_err *err) {
  int64_t seq;
  int rc = msg_local_number(s, "SELECT " MSG_LOCAL_LAST_SEQ, &seq, err, "");
  if (rc == MSG_AUTH) /* An authorizer that allows only our own tables must not stop sends. */
    return MSG_OK;
  if (rc != MSG_OK || seq > 0)
    return rc;
  rc = msg_local_require_rights(s, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_restore_version_row(s, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_exec(s, "UPDATE @.msg_store SET store_id = " NEW_STORE_ID, NULL, err, "");
  if (rc != MSG_OK)
    return rc;
  rc = msg_local_number(s, "SELECT " MSG_LOCAL_GREATEST_SEQ, &seq, err, "");
  if (rc != MSG_OK || seq == 0)
    return rc;
  return write_sequence(s, seq, err);
}
