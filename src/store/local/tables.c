#include "store/local/tables.h"

#include "store/local/admin/depth.h"
#include "store/local/admin/records.h"
#include "store/local/db/damage.h"
#include "store/local/lifecycle/counters.h"
#include "store/local/lifecycle/lapsed.h"
#include "store/local/lifecycle/runs.h"
#include "store/local/lifecycle/sets.h"
#include "store/local/lifecycle/steps.h"
#include "store/local/outbox/table.h"

/* The triggers on the messages still wait for their first use, because they make writes slower.
 * Every release takes those triggers as the sign that a feature is on. */
static const char *const FIRST_USE[] = {
    msg_local_counters_sql, msg_local_depth_sql,        msg_local_lapsed_sql,
    msg_local_records_sql,  msg_local_runs_sql,         msg_local_sets_sql,
    msg_local_outbox_sql,   msg_local_outbox_index_sql, msg_local_steps_sql,
};

static int create_missing(msg_local_session *s, msg_err *err) {
  int rc = msg_schema_make(s->db, s->schema_raw, err);
  if (rc == MSG_OK)
    rc = msg_schema_complete(s->db, s->schema_raw, err);
  for (size_t i = 0; rc == MSG_OK && i < sizeof FIRST_USE / sizeof *FIRST_USE; i++)
    rc = msg_local_script(s, FIRST_USE[i], s->what, err);
  return rc;
}

static int drop_store(msg_local_session *s, const msg_local_damage *damage, msg_err *err) {
  int rc = MSG_OK;
  for (int i = 0; rc == MSG_OK && i < MSG_LOCAL_STORE_TABLES; i++) {
    char sql[64];
    sqlite3_snprintf((int)sizeof sql, sql, "DROP TABLE IF EXISTS @.%s", msg_local_tables[i]);
    rc = msg_local_script(s, sql, s->what, err);
  }
  /* We hold the write lock, so only a running statement of the host can be in the way. */
  return rc == MSG_BUSY ? msg_local_damage_error(s, damage, err) : rc;
}

static int create_work(msg_local_session *s, void *arg, msg_err *err) {
  (void)arg;
  msg_local_damage damage;
  int rc = msg_local_find_damage(s, &damage, err);
  if (rc == MSG_OK && damage.table)
    rc = damage.filled ? msg_local_damage_error(s, &damage, err) : drop_store(s, &damage, err);
  return rc == MSG_OK ? msg_local_create(s, create_missing, err) : rc;
}

int msg_local_create_tables(msg_session *lent, const char *const **names, msg_err *err) {
  msg_local_session *s = (msg_local_session *)lent;
  s->creates_tables = true;
  int rc = msg_local_write(s, "msg_create_tables", true, create_work, NULL, err);
  s->creates_tables = false;
  *names = msg_local_tables;
  return rc;
}
