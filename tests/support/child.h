/* child.h - run a piece of a test in another process. */
#ifndef MSG_TESTS_CHILD_H
#define MSG_TESTS_CHILD_H

#include <stdint.h>

/** Fork, run f(arg) in the child, and return what it returned (0..255), or -1 when it crashed. The
 *  child leaves by _exit: no asserts of cmocka in f. */
int child_run(int (*f)(void *arg), void *arg);
/** Wait until the other threads of this process sleep. A thread that runs during a fork may hold a
 *  lock of a sanitizer, on which the child would then hang. Without /proc this returns at once. */
void child_await_idle_threads(void);

/* The following functions also work on Windows. There the child is a new run of this program, so
 * it must not rely on any memory of its parent. */
typedef intptr_t child_process;

/** Starts a process that runs f(text) and then leaves by _exit. The text must not be empty. */
child_process child_start(int (*f)(void *text), const char *text);
/** Returns what the child's function returned, or -1 when the child crashed or was killed. */
int child_wait(child_process child);
/** Ends the child at once, as `kill -9` does, and waits until it is gone. */
void child_kill(child_process child);

#endif
