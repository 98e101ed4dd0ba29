#include "ext/worker/yield.h"

#include <stdlib.h>

#include "base/clock.h"
#include "ext/connection/nested.h"

enum {
  /* SQLite's busy handler tries again after 3, 8, 18 and 33 ms. Modulo 20 ms these attempts are
   * 5 ms apart, so one of them falls into the short pause, even if a transaction ends late. */
  SHORT_PERIOD_MS = 20,
  SHORT_PAUSE_MS = 7,
  EARLY_MAX_MS = 6,
  /* Later it sleeps for 100 ms between its attempts. The long pause lets in a connection that has
   * waited behind long transactions, or that no worker has noticed yet. */
  LONG_PERIOD_MS = 2000,
  LONG_PAUSE_MS = 110,
  SHARED_MS = 5000, /* The short pauses go on for this long after another connection's commit. */
};

/* A connection that waits for the lock leaves no trace, but one that has committed does. */
static void look_for_other_writers(msg_connection *c, msg_opened *o, int64_t now_ms) {
  char text[24];
  char *sql = sqlite3_mprintf("PRAGMA \"%w\".data_version", o->schema ? o->schema : "main");
  if (sql && msg_nested_text(c, sql, text, sizeof text, NULL) == MSG_OK) {
    int64_t version = strtoll(text, NULL, 10);
    if (o->yield.data_version && version != o->yield.data_version)
      o->yield.shared_until_ms = now_ms + SHARED_MS;
    o->yield.data_version = version;
  }
  sqlite3_free(sql);
  o->yield.looked_at_ms = now_ms;
}

int64_t msg_worker_short_pause_ms(const msg_opened *o) {
  int64_t now_ms = msg_clock_mono_ms(), early_ms = o->yield.early_ms;
  int64_t left_ms = early_ms + SHORT_PAUSE_MS - (now_ms + early_ms) % SHORT_PERIOD_MS;
  return left_ms > 0 && now_ms < o->yield.shared_until_ms ? left_ms : 0;
}

static int64_t pause_ms(msg_connection *c, msg_opened *o, int64_t now_ms, int64_t busy_ms) {
  int64_t began_ms = o->yield.resumed_at_ms;
  if (busy_ms < SHORT_PERIOD_MS) {
    o->yield.data_version = 0; /* The commits that ended the wait met no busy worker. */
    return 0;
  }
  if (now_ms / LONG_PERIOD_MS > began_ms / LONG_PERIOD_MS && busy_ms >= LONG_PERIOD_MS / 2)
    return LONG_PAUSE_MS;
  if (now_ms >= o->yield.looked_at_ms + SHORT_PERIOD_MS)
    look_for_other_writers(c, o, now_ms);
  /* The short pause begins so early that the next transaction does not reach into it. The estimate
   * rises slowly, because one round can include a checkpoint or a wait for the lock. */
  if (now_ms - began_ms <= o->yield.early_ms)
    o->yield.early_ms = now_ms > began_ms ? now_ms - began_ms : 0;
  else if (o->yield.early_ms < EARLY_MAX_MS)
    o->yield.early_ms++;
  return msg_worker_short_pause_ms(o);
}

int64_t msg_worker_yield_ms(msg_connection *c, msg_opened *o, int64_t busy_ms) {
  if (!sqlite3_get_autocommit(msg_connection_db(c)))
    return busy_ms < SHORT_PERIOD_MS ? 0 : msg_worker_short_pause_ms(o);
  int64_t now_ms = msg_clock_mono_ms(), ms = pause_ms(c, o, now_ms, busy_ms);
  o->yield.resumed_at_ms = now_ms + ms;
  return ms;
}
