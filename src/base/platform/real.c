#include "base/real.h"

#include <float.h>
#include <locale.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Write the fewest digits that the current locale parses to `value` again. */
static void write_in_locale(msg_real_text *text, double value) {
  for (int digits = DBL_DIG; digits <= DBL_DECIMAL_DIG; digits++) {
    snprintf(text->s, sizeof text->s, "%.*g", digits, value);
    if (strtod(text->s, NULL) == value)
      break;
  }
}

#ifdef _WIN32

#include "base/mem.h"

/* The conversions of msvcrt.dll are not exact. MinGW's are, but they follow the locale of the
 * process, which a thread cannot leave. The decimal point is therefore exchanged in the text. */
#if !__USE_MINGW_ANSI_STDIO
#error "Define _GNU_SOURCE, which selects MinGW's own printf and strtod."
#endif

static void exchange(char *text, char from, char to) {
  char *at = strchr(text, from);
  if (at)
    *at = to;
}

static void write_shortest(msg_real_text *text, double value) {
  write_in_locale(text, value);
  exchange(text->s, *localeconv()->decimal_point, '.');
}

double msg_real_parse(const char *text, char **end) {
  char point = *localeconv()->decimal_point, *copy_end = NULL;
  if (point == '.')
    return strtod(text, end);
  char *copy = msg_strndup(text, strcspn(text, (char[]){point, '\0'}));
  double value = NAN;
  if (copy) {
    exchange(copy, '.', point);
    value = strtod(copy, &copy_end);
  }
  if (end)
    *end = (char *)text + (copy ? copy_end - copy : 0);
  msg_free(copy);
  return value;
}

#else

#ifdef __APPLE__
#include <xlocale.h>
#endif

/* Switch this thread to the "C" locale, and return the locale that it had. The "C" locale is a
 * static object of the C library, so nothing is allocated. */
static locale_t enter_c_locale(void) {
  locale_t c = newlocale(LC_ALL_MASK, "C", (locale_t)0);
  return c ? uselocale(c) : c;
}

static void leave_c_locale(locale_t previous) {
  if (previous)
    freelocale(uselocale(previous));
}

static void write_shortest(msg_real_text *text, double value) {
  locale_t previous = enter_c_locale();
  write_in_locale(text, value);
  leave_c_locale(previous);
}

double msg_real_parse(const char *text, char **end) {
  locale_t previous = enter_c_locale();
  double value = strtod(text, end);
  leave_c_locale(previous);
  return value;
}

#endif

/* MinGW's macros isnan and isinf fail -Wconversion, so we call the builtins. */
msg_real_text msg_real_format(double value) {
  if (__builtin_isnan(value))
    return (msg_real_text){"null"};
  if (__builtin_isinf(value))
    return value > 0 ? (msg_real_text){"9e999"} : (msg_real_text){"-9e999"};
  msg_real_text text;
  write_shortest(&text, value);
  if (!strpbrk(text.s, ".e"))
    memcpy(text.s + strlen(text.s), ".0", sizeof ".0");
  return text;
}
