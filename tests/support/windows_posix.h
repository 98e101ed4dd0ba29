/* windows_posix.h - what the tests use of POSIX and Linux, and MinGW does not have.
 *
 * The Windows build includes this file before every test, and makes the missing system headers
 * empty files. The product is compiled without it. */
#ifndef MSG_TESTS_SUPPORT_WINDOWS_POSIX_H
#define MSG_TESTS_SUPPORT_WINDOWS_POSIX_H
#ifdef _WIN32

#define WIN32_LEAN_AND_MEAN /* Otherwise windows.h would declare names such as send. */

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "support/deny.h"

/* These functions do on Windows what the tests need of them. */
char *mkdtemp(char *template);
int link(const char *path, const char *other_name);
int setenv(const char *name, const char *value, int overwrite);
int unsetenv(const char *name);
void *dlopen(const char *path, int flags);
void *dlsym(void *library, const char *name);
int windows_mkstemp(char *template);
int windows_rename(const char *from, const char *to);
#define mkstemp        windows_mkstemp
#define rename         windows_rename
#define RTLD_NOW       0
#define alarm(seconds) (void)0 /* The timeout of CTest ends a test that hangs. */

/* The rest only lets a file compile. A case that calls one of these functions fails, unless it
 * begins with not_on_windows(). */
int windows_lacks(const char *name, ...);
#define fork()                windows_lacks("fork")
#define pause()               windows_lacks("pause")
#define pipe(...)             windows_lacks("pipe", __VA_ARGS__)
#define waitpid(...)          windows_lacks("waitpid", __VA_ARGS__)
#define waitid(...)           windows_lacks("waitid", __VA_ARGS__)
#define kill(...)             windows_lacks("kill", __VA_ARGS__)
#define prctl(...)            windows_lacks("prctl", __VA_ARGS__)
#define syscall(...)          windows_lacks("syscall", __VA_ARGS__)
#define deny_syscall(name, e) windows_lacks("seccomp", e)
#define sigprocmask(how, ...) windows_lacks("sigprocmask", __VA_ARGS__)
#define sigismember(...)      windows_lacks("sigismember", __VA_ARGS__)
#define getrusage(who, usage) windows_lacks("getrusage", usage)
#define regcomp(...)          windows_lacks("regcomp", __VA_ARGS__)
#define regexec(...)          windows_lacks("regexec", __VA_ARGS__)
#define regfree(...)          windows_lacks("regfree", __VA_ARGS__)
typedef int id_t, regex_t, siginfo_t, sigset_t;
struct rusage {
  long ru_nvcsw;
};
enum { SIGHUP, SIGKILL, SIGPIPE, SIGALRM, SIGUSR1, SIGCHLD, SIGPROF };
enum { P_PID, WEXITED, WNOWAIT, PR_GET_NAME, PR_SET_NAME, SYS_exit, REG_EXTENDED, REG_NOSUB };
extern char *program_invocation_short_name;

#endif
#endif
