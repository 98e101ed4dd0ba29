#include "store/local/lifecycle/cancel.h"

#include "store/in_transit.h"
#include "store/local/db/reading.h"
#include "store/local/lifecycle/runs.h"
#include "store/local/lifecycle/sets.h"

int msg_local_seqs_cancel(msg_local_session *s, int64_t first, int64_t last, bool in_sets,
                          const char *error, int64_t keep_ms, int64_t now_ms, msg_err *err) {
  static const char sql_free_keys[] =
      "DELETE FROM @.msg_store_key WHERE (queue, topic, key, id) IN"
      " (SELECT m.queue, m.topic, m.key, m.id FROM @.msg_store_message AS m NOT INDEXED"
      " WHERE m.seq BETWEEN ?1 AND ?2 AND m.key NOT NULL"
      " AND m.reason IS NOT '" MSG_REASON_IN_TRANSIT "')";
  const msg_local_ending ending = {MSG_OUTCOME_CANCELLED, now_ms, error, .keep_ms = keep_ms};
  int rc = in_sets ? msg_local_sets_fail(s, first, last, err) : MSG_OK;
  if (rc == MSG_OK)
    rc = msg_local_exec(s, sql_free_keys, NULL, err, "ii", first, last);
  return rc == MSG_OK ? msg_local_runs_add(s, &ending, first, last, err) : rc;
}

int msg_local_item_cancel(msg_local_session *s, const msg_local_item *item, const char *error,
                          int64_t keep_ms, int64_t now_ms, msg_err *err) {
  const int rc =
      msg_local_seqs_cancel(s, item->seq, item->seq, item->in_sets, error, keep_ms, now_ms, err);
  return rc == MSG_OK ? msg_local_item_drop(s, item, now_ms, err) : rc;
}
