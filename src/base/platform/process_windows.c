/* process_windows.c - processes, the environment and random bytes on Windows. */
#include "base/platform/system.h"

#ifdef _WIN32

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <windows.h>

#include <ntsecapi.h> /* This must follow windows.h. */

#include "base/hash.h"
#include "base/str.h"

void msg_system_names(char host[256], char program[256]) {
  char path[1024] = "";
  GetComputerNameExA(ComputerNameDnsHostname, host, &(DWORD){256});
  GetModuleFileNameA(NULL, path, sizeof path - 1);
  char *name = strrchr(path, '\\'), *suffix = strrchr(path, '.');
  if (suffix && msg_strncasecmp(suffix, ".exe", sizeof ".exe") == 0)
    *suffix = '\0';
  snprintf(program, 256, "%.255s", name ? name + 1 : path);
}

/* Start times are absolute, so they stay comparable after a boot, and the installation takes the
 * place of the boot. Containers and cloned machines share its id, but not their names. */
void msg_system_pid_scope(char boot[40], char ns[24]) {
  if (RegGetValueA(HKEY_LOCAL_MACHINE, "SOFTWARE\\Microsoft\\Cryptography", "MachineGuid",
                   RRF_RT_REG_SZ, NULL, boot, &(DWORD){40}) != ERROR_SUCCESS)
    snprintf(boot, 40, "-");
  char host[256] = "", program[256] = "";
  msg_system_names(host, program);
  snprintf(ns, 24, "%" PRIu32, (uint32_t)msg_hash_text(MSG_HASH_INIT, host));
}

bool msg_system_process_is_reliable(void) {
  return true;
}

/* A process that has ended can be opened while anybody has a handle to it. Its exit code does not
 * tell it from a running one, because a program may exit with the value of STILL_ACTIVE. */
enum msg_liveness msg_system_process(int pid, uint64_t *start) {
  HANDLE process = OpenProcess(PROCESS_QUERY_LIMITED_INFORMATION | SYNCHRONIZE, FALSE, (DWORD)pid);
  if (!process)
    return GetLastError() == ERROR_INVALID_PARAMETER ? MSG_DEAD : MSG_UNKNOWN;
  FILETIME created, unused;
  enum msg_liveness state = MSG_UNKNOWN;
  if (WaitForSingleObject(process, 0) == WAIT_OBJECT_0) {
    state = MSG_DEAD;
  } else if (GetProcessTimes(process, &created, &unused, &unused, &unused)) {
    *start = (uint64_t)created.dwHighDateTime << 32 | created.dwLowDateTime;
    state = MSG_ALIVE;
  }
  CloseHandle(process);
  return state;
}

bool msg_process_exists(int pid) {
  return msg_system_process(pid, &(uint64_t){0}) != MSG_DEAD;
}

int msg_process_pid(void) {
  return (int)GetCurrentProcessId();
}

bool msg_system_random(void *out, unsigned n) {
  return RtlGenRandom(out, n);
}

/* Callers borrow the values of variables, so each distinct one is kept until the process ends. */
static const char *keep_as_utf8(const wchar_t *wide) {
  static SRWLOCK lock; /* It guards the list of values. */
  static struct value {
    struct value *next;
    char text[];
  } * values;
  int size = WideCharToMultiByte(CP_UTF8, 0, wide, -1, NULL, 0, NULL, NULL);
  struct value *made = LocalAlloc(LPTR, sizeof *made + (size_t)size + 1);
  if (!made)
    return NULL;
  WideCharToMultiByte(CP_UTF8, 0, wide, -1, made->text, size, NULL, NULL);
  AcquireSRWLockExclusive(&lock);
  struct value **at = &values;
  while (*at && strcmp((*at)->text, made->text) != 0)
    at = &(*at)->next;
  if (*at)
    LocalFree(made);
  else
    *at = made;
  ReleaseSRWLockExclusive(&lock);
  return (*at)->text;
}

/* getenv would read our C runtime's copy, which is not UTF-8 and misses the host's changes. */
const char *msg_process_env(const char *name) {
  wchar_t wide_name[MAX_PATH], value[32768]; /* No value is longer. */
  if (!MultiByteToWideChar(CP_UTF8, 0, name, -1, wide_name, ARRAYSIZE(wide_name)))
    return NULL;
  DWORD n = GetEnvironmentVariableW(wide_name, value, ARRAYSIZE(value));
  return n > 0 && n < ARRAYSIZE(value) ? keep_as_utf8(value) : NULL;
}

#endif
