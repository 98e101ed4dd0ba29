/* help.c - the table msg_help, which collects its texts from where each name is declared. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "ext/connection/state.h"
#include "ext/functions/functions.h"
#include "ext/vtab/snapshot.h"

enum { KIND, NAME, USAGE, SUMMARY, CORE, INTERNAL, INNOCUOUS, COLUMNS };
enum { USAGE_SIZE = 160 };

/* Most programs need only these names, so they come first and in this order. */
static const char *const CORE_NAMES[] = {
    "msg_send",     "msg_listen", "msg_await",    "msg_subscriptions", "msg_call",
    "msg_serve",    "msg_jobs",   "msg_enqueue",  "msg_work",          "msg_status",
    "msg_policies", "msg_queues", "msg_backlogs", "msg_doctor",        "msg_open",
    "msg_claim",    "msg_ack",    "msg_locks",    "msg_participants",  "msg_lanes"};
enum { CORE_COUNT = sizeof CORE_NAMES / sizeof *CORE_NAMES };

/* Returns the place of a core name, or CORE_COUNT for any other name. */
static int core_rank(const char *name) {
  int rank = 0;
  while (rank < CORE_COUNT && strcmp(name, CORE_NAMES[rank]) != 0)
    rank++;
  return rank;
}

/* Only a statement that reads the column internal gets the internal names. */
static void add_row(msg_rows *rows, msg_help help) {
  msg_value *row = help.internal && (rows->unused & 1U << INTERNAL) ? NULL : msg_rows_add(rows);
  if (!row)
    return;
  char select[USAGE_SIZE];
  snprintf(select, sizeof select, "SELECT * FROM %s", help.name);
  msg_rows_text(rows, &row[KIND], help.kind);
  msg_rows_text(rows, &row[NAME], help.name);
  msg_rows_text(rows, &row[USAGE], help.usage ? help.usage : select);
  msg_rows_text(rows, &row[SUMMARY], help.summary);
  row[CORE] = msg_value_int(core_rank(help.name) < CORE_COUNT);
  row[INTERNAL] = msg_value_int(help.internal);
  row[INNOCUOUS] = msg_value_int(help.innocuous);
}

static void add_options(msg_rows *rows, msg_option_help (*describe)(size_t)) {
  for (size_t i = 0; describe(i).name; i++) {
    msg_option_help option = describe(i);
    char usage[USAGE_SIZE];
    snprintf(usage, sizeof usage, "%s(..., '{\"%s\": %s}')", option.function, option.name,
             option.example);
    add_row(rows, (msg_help){"option", option.name, usage, .summary = option.summary});
  }
}

static bool needs_quotes(const char *value) {
  return strspn(value, "0123456789") == 0 && strcmp(value, "true") != 0 &&
         strcmp(value, "false") != 0 && strcmp(value, "null") != 0;
}

static void add_setting(msg_rows *rows, const msg_setting_info *setting) {
  char usage[USAGE_SIZE];
  bool quoted = needs_quotes(setting->dflt);
  if (setting->runtime)
    snprintf(usage, sizeof usage, quoted ? "msg_config('%s', '%s')" : "msg_config('%s', %s)",
             setting->name, setting->dflt);
  else
    snprintf(usage, sizeof usage,
             quoted ? "msg_open(..., '{\"%s\": \"%s\"}')" : "msg_open(..., '{\"%s\": %s}')",
             setting->name, setting->dflt);
  add_row(rows, (msg_help){"setting", setting->name, usage, .summary = setting->help});
}

static int compare_rows(const void *left, const void *right) {
  const msg_value *a = left, *b = right;
  int order = core_rank(a[NAME].p) - core_rank(b[NAME].p);
  for (int column = KIND; order == 0 && column <= USAGE; column++)
    order = strcmp(a[column].p, b[column].p);
  return order;
}

static int load(msg_table *table, msg_rows *rows, msg_err *err) {
  for (size_t i = 0; i < table->c->help_count; i++)
    add_row(rows, table->c->help[i]);
  add_options(rows, msg_send_option_help);
  add_options(rows, msg_work_option_help);
  add_options(rows, msg_listen_option_help);
  add_row(rows, msg_extend_renew_help);
  for (size_t i = 0; i < msg_settings_count(); i++)
    add_setting(rows, msg_settings_info(i));
  if (rows->nomem)
    return msg_err_nomem(err);
  qsort(rows->cells, rows->n, COLUMNS * sizeof *rows->cells, compare_rows);
  return MSG_OK;
}

int msg_table_help_register(msg_connection *c) {
  static const msg_snapshot_def table = {
      .name = "msg_help",
      .usage = "SELECT usage, summary FROM msg_help WHERE name LIKE '%claim%'",
      .summary = "Describes the public functions, tables, options and settings, the core first.",
      .sql = "CREATE TABLE x(kind TEXT, name TEXT, usage TEXT, summary TEXT, core INTEGER HIDDEN,"
             " internal INTEGER HIDDEN, innocuous INTEGER HIDDEN)",
      .columns = COLUMNS,
      .load = load,
  };
  return msg_snapshot_register(c, &table);
}
