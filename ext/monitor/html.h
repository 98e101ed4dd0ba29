/* html.h - writes values as HTML text, independently of the host's locale. */
#ifndef MSG_EXT_MONITOR_HTML_H
#define MSG_EXT_MONITOR_HTML_H

#include <stdint.h>

#include "base/str.h"

#define MSG_HTML_TEXT_MAX ((size_t)500)

/** Escape any bytes. Control characters and invalid UTF-8 appear as \xNN, and long text is cut. */
void msg_html_bytes(msg_str *out, const char *bytes, size_t n);
void msg_html_text(msg_str *out, const char *text);
/** Write a rounded number, such as "12.5k". */
void msg_html_number(msg_str *out, double value);
/** Write a rounded duration, such as "1.5 s". */
void msg_html_duration(msg_str *out, double ms);
/** Write a time in UTC, with or without its date. */
void msg_html_time(msg_str *out, int64_t at_ms, bool date);

#endif
