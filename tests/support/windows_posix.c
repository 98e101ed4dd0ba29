#include "support/cmocka_compat.h"

#ifdef _WIN32
#include <string.h>
#include <windows.h>

char *program_invocation_short_name;

char *mkdtemp(char *template) {
  size_t at = strlen(template) - 6;
  for (unsigned n = GetCurrentProcessId() * 1000;; n++) {
    snprintf(template + at, 7, "%06x", n & 0xffffff);
    if (CreateDirectoryA(template, NULL))
      return template;
    if (GetLastError() != ERROR_ALREADY_EXISTS)
      return NULL;
  }
}

int link(const char *path, const char *other_name) {
  return CreateHardLinkA(other_name, path, NULL) ? 0 : -1;
}

int windows_rename(const char *from, const char *to) {
  return MoveFileExA(from, to, MOVEFILE_REPLACE_EXISTING) ? 0 : -1;
}

int setenv(const char *name, const char *value, int overwrite) {
  return overwrite || !getenv(name) ? _putenv_s(name, value) : 0;
}

int unsetenv(const char *name) {
  return _putenv_s(name, "");
}

void *dlopen(const char *path, int flags) {
  (void)flags;
  return LoadLibraryA(path);
}

void *dlsym(void *library, const char *name) {
  return (void *)GetProcAddress(library, name);
}

int windows_lacks(const char *name, ...) {
  fail_msg("Windows has no %s. Port this case, or begin it with not_on_windows().", name);
  return -1;
}
#endif
