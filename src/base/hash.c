#include "base/hash.h"

#include <string.h>

uint64_t msg_hash_bytes(uint64_t hash, const void *data, size_t size) {
  const unsigned char *bytes = data;
  for (size_t i = 0; i < size; i++)
    hash = (hash ^ bytes[i]) * UINT64_C(1099511628211);
  return hash;
}

uint64_t msg_hash_text(uint64_t hash, const char *text) {
  return msg_hash_bytes(hash, text, strlen(text));
}
