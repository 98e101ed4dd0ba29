#include "model/value.h"

#include <string.h>

#include "base/hash.h"
#include "base/mem.h"

void msg_value_clear(msg_value *v) {
  if (v->owned)
    msg_free(v->p);
  *v = (msg_value){0};
}

int msg_value_copy(msg_value *out, const msg_value *v) {
  msg_value copy = *v;
  copy.owned = false;
  bool bytes = v->type == MSG_TEXT || (v->type == MSG_BLOB && v->n > 0);
  *out = (msg_value){0};
  if (!bytes) {
    copy.p = NULL;
  } else {
    copy.p = msg_alloc(v->n + 1);
    if (!copy.p)
      return MSG_NOMEM;
    if (v->n > 0)
      memcpy(copy.p, v->p, v->n);
    copy.p[v->n] = '\0';
    copy.owned = true;
  }
  *out = copy;
  return MSG_OK;
}

/* The cast is safe: without `owned` nobody writes to or frees p. */
msg_value msg_value_text(const char *s) {
  if (!s)
    return (msg_value){0};
  return (msg_value){.type = MSG_TEXT, .p = (char *)(uintptr_t)s, .n = strlen(s)};
}

msg_value msg_value_int(int64_t i) {
  return (msg_value){.type = MSG_INT, .i = i};
}

bool msg_value_same(const msg_value *a, const msg_value *b) {
  if (a->type != b->type)
    return false;
  switch (a->type) {
  case MSG_NULL: return true;
  case MSG_INT: return a->i == b->i;
  case MSG_REAL: return memcmp(&a->r, &b->r, sizeof a->r) == 0;
  default: return a->n == b->n && (a->n == 0 || memcmp(a->p, b->p, a->n) == 0);
  }
}

uint64_t msg_value_hash(const msg_value *v) {
  const uint64_t seed = msg_hash_bytes(MSG_HASH_INIT, &v->type, sizeof v->type);
  const uint64_t hash = v->type == MSG_INT ? msg_hash_bytes(seed, &v->i, sizeof v->i)
                        : v->type == MSG_REAL
                            ? msg_hash_bytes(seed, &v->r, sizeof v->r)
                            : msg_hash_bytes(seed, v->p, v->type == MSG_NULL ? 0 : v->n);
  return hash ? hash : 1;
}

const char *msg_type_name(enum msg_type t) {
  static const char *const NAMES[] = {"null", "integer", "real", "text", "blob"};
  return (unsigned)t < sizeof NAMES / sizeof NAMES[0] ? NAMES[t] : "unknown";
}
