#include "ext/monitor/report.h"

#include <string.h>

#include "ext/monitor/charts.h"
#include "ext/monitor/html.h"
#include "ext/vtab/record_table.h"

enum { ROWS_MAX = 200, COLUMNS_MAX = 24, COLUMN_NAME_MAX = 32 };

static const char HEAD[] =
    "<!DOCTYPE html>\n<html lang='en'><head><meta charset='utf-8'>\n"
    "<meta http-equiv='Content-Security-Policy'"
    " content=\"default-src 'none'; style-src 'unsafe-inline'\">\n"
    "<meta name='viewport' content='width=device-width, initial-scale=1'>\n<style>\n"
    ":root { color-scheme: light dark; --page: #f4f6f8; --card: #fff; --ink: #1c2430;"
    " --dim: #5b6675; --rule: #dfe4ea }\n"
    "@media (prefers-color-scheme: dark) { :root { --page: #11151b; --card: #1b212a;"
    " --ink: #e4e9f0; --dim: #9aa6b5; --rule: #323b48 } }\n"
    "body { font: 14px/1.45 system-ui, sans-serif; color: var(--ink); background: var(--page);"
    " max-width: 1200px; margin: auto; padding: 20px }\n"
    "h1 { font-size: 22px; margin: 0; overflow-wrap: anywhere }\n"
    "h2 { font-size: 15px; margin: 0 0 4px }\n"
    "p { margin: 0; color: var(--dim) }\n"
    "nav, figcaption, .totals { display: flex; flex-wrap: wrap; gap: 0 12px }\n"
    "a { color: inherit }\n"
    "section, figure, .totals p { background: var(--card); border: 1px solid var(--rule);"
    " border-radius: 8px; margin: 12px 0 0; padding: 12px 14px; overflow-x: auto }\n"
    ".totals p { flex: 1 0 100px }\n"
    ".totals b { display: block; font-size: 22px; color: var(--ink) }\n"
    ".charts { display: grid; gap: 0 12px;"
    " grid-template-columns: repeat(auto-fit, minmax(min(440px, 100%), 1fr)) }\n"
    "figcaption { margin-bottom: 6px; font-size: 12px }\n"
    "figcaption b { width: 100%; font-size: 15px }\n"
    "figcaption span::before { content: '● '; color: var(--line) }\n"
    "svg { display: block; font-size: 11px; fill: var(--dim) }\n"
    ".grid { stroke: var(--rule) }\n"
    ".line { fill: none; stroke: var(--line); stroke-width: 2; stroke-linecap: round;"
    " stroke-linejoin: round }\n"
    ".blue { --line: #2f7ed8 } .green { --line: #12a071 } .amber { --line: #e69f00 }\n"
    ".purple { --line: #a068d0 } .red { --line: #d9433b }\n"
    "table { border-collapse: collapse; width: 100% }\n"
    "th, td { padding: 4px 16px 4px 0; text-align: left; vertical-align: top }\n"
    "th { color: var(--dim); font-weight: normal }\n"
    "td { border-top: 1px solid var(--rule); max-width: 36em; overflow-wrap: break-word }\n"
    ".number { text-align: right; white-space: nowrap; font-variant-numeric: tabular-nums }\n"
    "</style>\n";

static int add_dead_letter(void *arg, const msg_message *m) {
  msg_rows *rows = arg;
  msg_value *row = m->state == MSG_STATE_DEAD ? msg_rows_add(rows) : NULL;
  if (row) {
    msg_value start = m->value; /* Only the start of a payload is shown. */
    start.n = start.n < 2 * MSG_HTML_TEXT_MAX ? start.n : 2 * MSG_HTML_TEXT_MAX;
    msg_rows_text(rows, &row[0], msg_oid_text(&m->id).s);
    msg_rows_text(rows, &row[1], m->topic);
    row[2] = msg_value_int(m->timestamp_ms);
    row[3] = msg_value_int(m->attempts);
    msg_rows_text(rows, &row[4], m->reason);
    if (msg_value_copy(&row[5], &start) != MSG_OK)
      rows->nomem = true;
  }
  return rows->n > ROWS_MAX || rows->nomem ? MSG_NOTFOUND : MSG_OK;
}

static int load_dead_letters(msg_table *t, msg_rows *rows, msg_err *err) {
  msg_opened *o;
  msg_call call;
  msg_filter filter;
  msg_filter_init(&filter);
  filter.states = 1U << (unsigned)MSG_STATE_DEAD;
  filter.bare = true;
  int rc = msg_table_call(t, NULL, MSG_CALL_READ, &o, &call, err);
  return rc == MSG_OK ? msg_each_job(call.session, &filter, add_dead_letter, rows, err) : rc;
}

static const msg_snapshot_def DEAD_LETTERS = {
    .name = "msg_messages",
    .sql = "CREATE TABLE x(id, topic, sent_at, attempts, reason, value)",
    .columns = 6,
    .load = load_dead_letters};

/* Tables are read through their definitions, because a user's table may hide ours from SQL. */
static const struct section {
  const char *title, *table;
  const msg_record_table_def *records; /* Without this or a table, it is the dead letters. */
} SECTIONS[] = {{.title = "Topics", .table = "msg_topics"},
                {.title = "Backlogs", .table = "msg_backlogs"},
                {.title = "Flow control", .table = "msg_flow"},
                {.title = "Senders", .table = "msg_senders"},
                {.title = "Listeners", .table = "msg_listeners"},
                {.title = "Schedules", .records = &msg_schedules_table},
                {.title = "Dead letters"},
                {.title = "Participants", .table = "msg_participants"},
                {.title = "Locks", .table = "msg_locks"},
                {.title = "Lanes", .table = "msg_lanes"},
                {.title = "Doctor", .table = "msg_doctor"}};

typedef struct column {
  char name[COLUMN_NAME_MAX];
  bool omitted, is_number, is_time, is_duration;
} column;

/* Describes the column that is declared at `sql`. Its name tells how to show its numbers. */
static column describe_column(const char *sql, const msg_rows *rows, size_t index) {
  column c = {0};
  sql += strspn(sql, "(, \"");
  size_t n = strcspn(sql, ", \")");
  for (size_t i = 0; i < n && i + 1 < sizeof c.name; i++)
    c.name[i] = (char)(sql[i] == '_' ? ' ' : sql[i]);
  char *suffix = strrchr(c.name, ' ');
  c.omitted = strcmp(c.name, "token") == 0; /* A token would let the reader settle the claim. */
  c.is_duration = suffix && strcmp(suffix, " ms") == 0;
  c.is_time = msg_snapshot_is_time(sql);
  if (c.is_duration)
    *suffix = '\0';
  c.is_number = true;
  for (size_t i = 0; i < rows->n; i++)
    c.is_number = c.is_number && rows->cells[i * (size_t)rows->columns + index].type < MSG_TEXT;
  return c;
}

static void write_cell(msg_str *out, const column *c, const msg_value *v) {
  char real[40];
  msg_str_append(out, c->is_number ? "<td class='number'>" : "<td>");
  if (v->type == MSG_TEXT || v->type == MSG_BLOB)
    msg_html_bytes(out, v->p, v->n);
  else if (v->type == MSG_REAL)
    msg_str_append(out, sqlite3_snprintf(sizeof real, real, "%.*g",
                                         strcmp(c->name, "value") == 0 ? 15 : 3, v->r));
  else if (v->type == MSG_INT && c->is_time)
    msg_html_time(out, v->i, true);
  else if (v->type == MSG_INT && c->is_duration)
    msg_html_duration(out, (double)v->i);
  else if (v->type == MSG_INT)
    msg_str_appendf(out, "%lld", (long long)v->i);
  msg_str_append(out, "</td>");
}

static void write_table(msg_str *out, const msg_snapshot_def *def, const msg_rows *rows) {
  column columns[COLUMNS_MAX];
  size_t n = 0, shown = (size_t)(def->columns - def->has_node);
  msg_str_append(out, "<table><tr>");
  for (const char *sql = strchr(def->sql, '('); sql && n < shown && n < COLUMNS_MAX;
       sql = strchr(sql + 1, ','), n++) {
    columns[n] = describe_column(sql, rows, n);
    if (!columns[n].omitted)
      msg_str_appendf(out, "<th%s>%s</th>", columns[n].is_number ? " class='number'" : "",
                      columns[n].name);
  }
  for (size_t i = 0; i < rows->n && i < ROWS_MAX; i++) {
    msg_str_append(out, "</tr>\n<tr>");
    for (size_t k = 0; k < n; k++)
      if (!columns[k].omitted)
        write_cell(out, &columns[k], &rows->cells[i * (size_t)def->columns + k]);
  }
  msg_str_append(out, "</tr></table>");
  if (rows->n > ROWS_MAX)
    msg_str_appendf(out, "<p>These are the first %d rows. Query <code>%s</code> for the rest.</p>",
                    ROWS_MAX, def->name);
}

/* The rest of the report is still useful to a user who may not read one part. */
static int write_if_forbidden(msg_str *out, int rc, const msg_err *err) {
  if (rc != MSG_AUTH)
    return rc;
  msg_str_append(out, "<p>This part is not readable: ");
  msg_html_text(out, err->text);
  msg_str_append(out, "</p>");
  return MSG_OK;
}

static int write_section(msg_connection *c, size_t index, msg_str *out, msg_err *err) {
  const struct section *section = &SECTIONS[index];
  const msg_snapshot_def *def = section->records ? &section->records->snapshot
                                : section->table ? msg_snapshot_find(section->table)
                                                 : &DEAD_LETTERS;
  if (!def)
    return msg_err_set(err, MSG_MISUSE, "msg_report: the table %s is not registered",
                       section->table);
  msg_rows rows = {.columns = def->columns};
  int rc = section->records ? msg_record_table_read(c, section->records, &rows, err)
                            : def->load(&(msg_table){.c = c}, &rows, err);
  if (rows.nomem)
    rc = msg_err_nomem(err);
  msg_str_appendf(out, "<section id='s%zu'><h2>%s</h2>", index, section->title);
  if (rc != MSG_OK)
    rc = write_if_forbidden(out, rc, err);
  else if (rows.n > 0)
    write_table(out, def, &rows);
  else
    msg_str_append(out, "<p>None.</p>");
  msg_str_append(out, "</section>\n");
  msg_rows_clear(&rows);
  return rc;
}

int msg_report_write(msg_connection *c, msg_session *s, const char *queue, msg_str *out,
                     msg_err *err) {
  const size_t sections = sizeof SECTIONS / sizeof SECTIONS[0];
  msg_str_appendf(out, "%s<title>Queue ", HEAD);
  msg_html_text(out, queue);
  msg_str_append(out, "</title></head><body>\n<h1>Queue ");
  msg_html_text(out, queue);
  msg_str_append(out, "</h1><nav><p>");
  msg_html_time(out, s->ops->records.now_ms(s), true);
  msg_str_append(out, " UTC</p>");
  for (size_t i = 0; i < sections; i++)
    msg_str_appendf(out, "<a href='#s%zu'>%s</a>", i, SECTIONS[i].title);
  msg_str_append(out, "</nav>\n");
  int rc = write_if_forbidden(out, msg_charts_write(s, out, err), err);
  for (size_t i = 0; rc == MSG_OK && i < sections; i++)
    rc = write_section(c, i, out, err);
  msg_str_append(out, "</body></html>\n");
  return rc;
}
