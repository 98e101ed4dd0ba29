/* unicode.h - creates folders and sets variables whose names are outside ASCII, on every system. */
#ifndef MSG_TESTS_SUPPORT_UNICODE_H
#define MSG_TESTS_SUPPORT_UNICODE_H

#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

/* No Windows code page has all of these characters. */
#define UNICODE_NAME "Größe 日本 😀"

#ifdef _WIN32
#include <windows.h>

typedef struct wide_text {
  wchar_t s[1024];
} wide_text;

static inline wide_text wide(const char *text) {
  wide_text out = {0};
  MultiByteToWideChar(CP_UTF8, 0, text, -1, out.s, ARRAYSIZE(out.s));
  return out;
}

static inline wide_text wide_path(const char *path) {
  wide_text out = {L"\\\\?\\"};
  GetFullPathNameW(wide(path).s, ARRAYSIZE(out.s) - 4, out.s + 4, NULL);
  return out;
}

/* Like a host with another C runtime, this leaves the copy that getenv reads as it is. */
static inline int unicode_setenv(const char *name, const char *value) {
  return !SetEnvironmentVariableW(wide(name).s, wide(value).s);
}

static inline int unicode_mkdir(const char *path) {
  return !CreateDirectoryW(wide_path(path).s, NULL);
}

static inline int unicode_remove(const char *path) {
  return !DeleteFileW(wide_path(path).s) && !RemoveDirectoryW(wide_path(path).s);
}

static inline FILE *unicode_create(const char *path) {
  return _wfopen(wide_path(path).s, L"wb");
}

#else
#define unicode_setenv(name, value) setenv(name, value, 1)
#define unicode_mkdir(path)         mkdir(path, 0700)
#define unicode_remove(path)        remove(path)
#define unicode_create(path)        fopen(path, "wb")
#endif

#endif
