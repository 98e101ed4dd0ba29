#include "ext/monitor/html.h"

#include <string.h>

#include "base/calendar.h"

#include "ext/host/sqlite.h"

void msg_html_bytes(msg_str *out, const char *bytes, size_t n) {
  size_t i = 0;
  while (i < n && i < MSG_HTML_TEXT_MAX) {
    unsigned char first = (unsigned char)bytes[i];
    size_t length = first < ' ' ? 0 : msg_utf8_sequence(bytes + i, n - i);
    if (length == 0)
      msg_str_appendf(out, "\\x%02x", first);
    else if (strchr("<>&\"'", first))
      msg_str_appendf(out, "&#%d;", first);
    else
      msg_str_appendn(out, bytes + i, length);
    i += length ? length : 1;
  }
  if (i < n)
    msg_str_append(out, "…");
}

void msg_html_text(msg_str *out, const char *text) {
  msg_html_bytes(out, text, text ? strlen(text) : 0);
}

typedef struct unit {
  double size;
  const char *name;
} unit;

/* The units are in descending order and end with the size 1. */
static void write_scaled(msg_str *out, double value, const unit *u) {
  char text[40];
  while (u->size > 1 && value < u->size)
    u++;
  value /= u->size;
  msg_str_append(
      out, sqlite3_snprintf(sizeof text, text, "%.*g%s", value < 999 ? 3 : 4, value, u->name));
}

void msg_html_number(msg_str *out, double value) {
  static const unit UNITS[] = {{1e6, "M"}, {1e3, "k"}, {1, ""}};
  write_scaled(out, value, UNITS);
}

void msg_html_duration(msg_str *out, double ms) {
  static const unit UNITS[] = {{864e5, " d"}, {36e5, " h"}, {6e4, " min"}, {1e3, " s"}, {1, " ms"}};
  write_scaled(out, ms, UNITS);
}

void msg_html_time(msg_str *out, int64_t at_ms, bool date) {
  struct tm utc = msg_calendar_utc(at_ms / 1000);
  if (date)
    msg_str_appendf(out, "%d-%02d-%02d ", utc.tm_year + 1900, utc.tm_mon + 1, utc.tm_mday);
  msg_str_appendf(out, "%02d:%02d:%02d", utc.tm_hour, utc.tm_min, utc.tm_sec);
}
