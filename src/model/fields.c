#include "model/fields.h"

#include <stdlib.h>
#include <string.h>

#include "base/real.h"

static const char *find_value(const char *body, const char *name) {
  size_t length = strlen(name);
  for (const char *at = body; at; at = strchr(at, ' ')) {
    at += *at == ' ';
    if (strncmp(at, name, length) == 0 && at[length] == '=')
      return at + length + 1;
  }
  return NULL;
}

int64_t msg_fields_int(const char *body, const char *name, int64_t fallback) {
  const char *value = find_value(body, name);
  return value ? strtoll(value, NULL, 10) : fallback;
}

double msg_fields_real(const char *body, const char *name, double fallback) {
  const char *value = find_value(body, name);
  return value ? msg_real_parse(value, NULL) : fallback;
}
