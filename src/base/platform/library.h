/* library.h - how this library is compiled, stays loaded and learns that its process exits. */
#ifndef MSG_BASE_PLATFORM_LIBRARY_H
#define MSG_BASE_PLATFORM_LIBRARY_H

#include <stddef.h>

#ifdef _WIN32
#define MSG_EXPORT              __declspec(dllexport)
#define MSG_AT_EXIT_IS_RELIABLE false
#define MSG_OPEN_FILES_CAN_MOVE false
#else
#define MSG_EXPORT              __attribute__((visibility("default")))
#define MSG_AT_EXIT_IS_RELIABLE true
#define MSG_OPEN_FILES_CAN_MOVE true
#endif

/* Checks the calls of a function like printf. MinGW's gcc would check them against msvcrt.dll's
 * formats, although _GNU_SOURCE selects a standard printf. */
#if defined(_WIN32) && !defined(__clang__)
#define MSG_PRINTF(text, first) __attribute__((format(gnu_printf, text, first)))
#else
#define MSG_PRINTF(text, first) __attribute__((format(printf, text, first)))
#endif

/* This says whether a shared library exports also the functions that it has not marked for that. */
#ifdef _WIN32
#define MSG_LIBRARIES_EXPORT_ALL 0
#else
#define MSG_LIBRARIES_EXPORT_ALL 1
#endif

/* Declares `name` as another library's function `symbol`. It is NULL where that cannot be found. */
#ifdef __ELF__
#define MSG_OPTIONAL_FUNCTION(type, name, symbol)                                                  \
  extern type name __asm__(symbol) __attribute__((weak))
#else
#define MSG_OPTIONAL_FUNCTION(type, name, symbol) static type *const name = NULL
#endif

/** Keep the library that has this function loaded until the process ends. */
void msg_library_pin(void (*function)(void));

/** Run `f` at a normal exit, before the functions that were given earlier. Unless
 *  MSG_AT_EXIT_IS_RELIABLE, some hosts never run it. Returns false if memory is out.
 *  Thread: any, also under the global lock. */
bool msg_at_exit(void (*f)(void));
/** Tell whether the usual endings of this process, which include SIGTERM, run those functions. The
 *  answer changes with the handler of that signal.  Thread: any. */
bool msg_exit_runs_handlers(void);
/** Make that answer false, or stop doing so. Only the host can know that its handler may raise the
 *  signal again or call _exit. A forked child inherits the doubt.  Thread: any. */
void msg_exit_doubt(bool is_doubted);

#endif
