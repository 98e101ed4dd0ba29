#include "ext/vtab/restart.h"

#include <stdlib.h>
#include <string.h>

#include "base/patience.h"
#include "ext/connection/state.h"

enum {
  DEFAULT_RETRIES = 50, /* SQLite starts a statement again this often, unless built otherwise. */
  RESTART_GAP_MS = 1000 /* After a longer gap, it is another statement that begins. */
};

/* A tenth of the retries is left to SQLite, which needs them when the schema really changes. */
static int allowed_restarts(void) {
  static const char name[] = "MAX_SCHEMA_RETRY=";
  int retries = DEFAULT_RETRIES;
  const char *option;
  for (int i = 0; (option = sqlite3_compileoption_get(i)); i++)
    if (strncmp(option, name, sizeof name - 1) == 0)
      retries = (int)strtol(option + sizeof name - 1, NULL, 10);
  return retries - 1 - retries / 10;
}

bool msg_can_restart(sqlite3 *db, const char *schema) {
  int running = 0;
  for (sqlite3_stmt *s = sqlite3_next_stmt(db, NULL); s; s = sqlite3_next_stmt(db, s))
    running += sqlite3_stmt_busy(s) != 0;
  return running == 1 && sqlite3_get_autocommit(db) &&
         sqlite3_txn_state(db, schema) == SQLITE_TXN_READ;
}

/* Other writes wait for the longer of the host's busy timeout and the node's. */
static int64_t timeout_ms(msg_connection *c, const msg_opened *o) {
  char text[24] = "";
  msg_settings settings;
  msg_nested_text(c, "PRAGMA busy_timeout", text, sizeof text, NULL);
  int64_t longest_ms = strtoll(text, NULL, 10);
  if (msg_node_settings(o->node, &settings, NULL) != MSG_OK)
    return longest_ms;
  if (settings.busy_timeout_ms > longest_ms)
    longest_ms = settings.busy_timeout_ms;
  msg_settings_clear(&settings);
  return longest_ms;
}

int msg_lock_or_restart(msg_connection *c, msg_opened *o, bool *restarts, msg_err *err) {
  struct msg_restarts r = c->restarts;
  c->restarts.count = 0;
  int rc = msg_session_lock(o->session, err);
  if (rc != MSG_BUSY || !msg_can_restart(c->db, o->schema))
    return rc;
  const int64_t now_ms = msg_clock_mono_ms();
  if (r.count == 0 || now_ms - r.last_ms > RESTART_GAP_MS)
    r = (struct msg_restarts){.first_ms = now_ms};
  const int64_t waited_ms = now_ms - r.first_ms, left_ms = timeout_ms(c, o) - waited_ms;
  const int restarts_left = allowed_restarts() - r.count;
  if (left_ms <= 0 || restarts_left <= 0)
    return rc;

  /* In WAL mode, the other writer's commit ends this wait. With a rollback journal, that commit
   * needs the restart, so the first waits are short and the others share the rest of the time. */
  const int64_t share_ms = left_ms / restarts_left;
  msg_patience backoff = msg_patience_of(1 + (waited_ms < share_ms ? waited_ms : share_ms));
  while ((rc = msg_patience_wait(&backoff, msg_nested_interrupted(c), "write", err)) == MSG_OK) {
    rc = msg_session_lock(o->session, err);
    if (rc != MSG_BUSY || err->native == SQLITE_BUSY_SNAPSHOT)
      break;
  }
  *restarts = rc == MSG_BUSY;
  if (*restarts)
    c->restarts = (struct msg_restarts){r.count + 1, r.first_ms, msg_clock_mono_ms()};
  return rc;
}
