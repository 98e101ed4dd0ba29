#include "base/real.h"

#include <float.h>
#include <locale.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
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

msg_real_text msg_real_format(double value) {
  if (isnan(value))
    return (msg_real_text){"null"};
  if (isinf(value))
    return value > 0 ? (msg_real_text){"9e999"} : (msg_real_text){"-9e999"};
  msg_real_text text;
  locale_t previous = enter_c_locale();
  for (int digits = DBL_DIG; digits <= DBL_DECIMAL_DIG; digits++) {
    snprintf(text.s, sizeof text.s, "%.*g", digits, value);
    if (strtod(text.s, NULL) == value)
      break;
  }
  leave_c_locale(previous);
  if (!strpbrk(text.s, ".e"))
    memcpy(text.s + strlen(text.s), ".0", sizeof ".0");
  return text;
}

double msg_real_parse(const char *text, char **end) {
  locale_t previous = enter_c_locale();
  double value = strtod(text, end);
  leave_c_locale(previous);
  return value;
}
