/* sigterm.h - lets a test or a benchmark defer its commits, as a server does. */
#ifndef MSG_TESTS_SIGTERM_H
#define MSG_TESTS_SIGTERM_H

#include <signal.h>

static inline void sigterm_raise_again(int number) {
  signal(number, SIG_DFL);
  raise(number);
}

/** Give SIGTERM a handler, without which no commit is deferred. It still ends the process. */
static inline void sigterm_catch(void) {
  signal(SIGTERM, sigterm_raise_again);
}

#endif
