#include "support/child.h"

#include <dirent.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "support/cmocka_compat.h"
#include "support/timing.h"

#ifdef _WIN32
#include <windows.h>

enum { KILLED = 256 };

/* A function has the same distance from child_run in each run of the program. */
__attribute__((constructor)) static void become_child(void) {
  const char *distance = getenv("MSG_TEST_CHILD_FUNCTION");
  if (!distance)
    return;
  int (*f)(void *) = (int (*)(void *))((intptr_t)child_run + strtoll(distance, NULL, 10));
  setenv("CMOCKA_TEST_ABORT", "1", 1);
  _exit(f(getenv("MSG_TEST_CHILD_TEXT")));
}

child_process child_start(int (*f)(void *text), const char *text) {
  char distance[24];
  wchar_t program[4096];
  STARTUPINFOW startup = {.cb = sizeof startup};
  PROCESS_INFORMATION child;
  snprintf(distance, sizeof distance, "%lld", (intptr_t)f - (intptr_t)child_run);
  assert_true(GetModuleFileNameW(NULL, program, sizeof program / sizeof *program));
  setenv("MSG_TEST_CHILD_FUNCTION", distance, 1);
  setenv("MSG_TEST_CHILD_TEXT", text, 1);
  assert_true(CreateProcessW(program, NULL, NULL, NULL, TRUE, 0, NULL, NULL, &startup, &child));
  CloseHandle(child.hThread);
  return (child_process)child.hProcess;
}

int child_wait(child_process child) {
  DWORD status = KILLED;
  WaitForSingleObject((HANDLE)child, INFINITE);
  GetExitCodeProcess((HANDLE)child, &status);
  CloseHandle((HANDLE)child);
  return status < KILLED ? (int)status : -1;
}

static bool terminate(child_process child) {
  return TerminateProcess((HANDLE)child, KILLED);
}

int child_run(int (*f)(void *arg), void *arg) {
  return windows_lacks("fork", f, arg);
}

#else

child_process child_start(int (*f)(void *text), const char *text) {
  pid_t pid = fork();
  assert_true(pid >= 0);
  if (pid == 0)
    _exit(f((void *)text));
  return pid;
}

int child_wait(child_process child) {
  int status = 0;
  if (waitpid((pid_t)child, &status, 0) != child || !WIFEXITED(status))
    return -1;
  return WEXITSTATUS(status);
}

static bool terminate(child_process child) {
  return kill((pid_t)child, SIGKILL) == 0;
}

int child_run(int (*f)(void *arg), void *arg) {
  return child_wait(child_start(f, arg));
}

#endif

static int count_running_threads(void) {
  int running = 0;
  DIR *threads = opendir("/proc/self/task");
  for (const struct dirent *entry; threads && (entry = readdir(threads));) {
    char path[300], state;
    (void)snprintf(path, sizeof path, "/proc/self/task/%s/stat", entry->d_name);
    FILE *file = entry->d_name[0] == '.' ? NULL : fopen(path, "r");
    if (!file)
      continue;
    running += fscanf(file, "%*s (%*[^)]) %c", &state) == 1 && state != 'S';
    (void)fclose(file);
  }
  if (threads)
    closedir(threads);
  return running;
}

void child_await_idle_threads(void) {
  assert_eventually(count_running_threads() <= 1);
}

void child_kill(child_process child) {
  assert_true(terminate(child));
  assert_int_equal(child_wait(child), -1);
}
