#include "support/cmocka_compat.h"

#ifdef _WIN32
#include <fcntl.h>
#include <string.h>
#include <windows.h>

#include "base/process.h"

char *program_invocation_short_name;

static char *randomize(char *template) {
  unsigned char bytes[6];
  char *end = template + strlen(template) - sizeof bytes;
  msg_process_random(bytes, sizeof bytes);
  for (size_t i = 0; i < sizeof bytes; i++)
    end[i] = "abcdefghijklmnopqrstuvwxyz0123456789"[bytes[i] % 36];
  return template;
}

char *mkdtemp(char *template) {
  return CreateDirectoryA(randomize(template), NULL) ? template : NULL;
}

/* MinGW's own function gives every process the same names. */
int windows_mkstemp(char *template) {
  return open(randomize(template), O_RDWR | O_CREAT | O_EXCL, 0600);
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
