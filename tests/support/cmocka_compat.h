/** cmocka 1.1.5 to 2.0 behind one include; the headers below must come before cmocka.h. */
#ifndef MSG_TESTS_CMOCKA_COMPAT_H
#define MSG_TESTS_CMOCKA_COMPAT_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "support/scale.h"

#ifdef assert_int_in_range /* 2.0 deprecates the old name */
#undef assert_in_range
#define assert_in_range assert_int_in_range
#endif

/* Begins a case that cannot exist on Windows. tests/ci/wine.sh lists these cases. */
#ifdef _WIN32
#define not_on_windows(reason)                                                                     \
  do {                                                                                             \
    print_message("NOT ON WINDOWS: %s\n", reason);                                                 \
    skip();                                                                                        \
  } while (0)
#else
#define not_on_windows(reason) (void)0
#endif

#endif
