#include "base/process.h"

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/platform/system.h"
#include "base/thread.h"

#define HOST_MAX    64
#define PROGRAM_MAX 32

/* --- identity ------------------------------------------------------------------------------ */

static const char SUPERVISED[] = ":supervised";

static int self_once; /* guards self_text; the child of a fork writes it anew */
static char self_text[MSG_PROCESS_ID_MAX];

static void build_self(void) {
  char boot[40], ns[24];
  uint64_t start;
  int pid = msg_process_pid();
  msg_system_pid_scope(boot, ns);
  if (!msg_system_process_is_reliable() || msg_system_process(pid, &start) != MSG_ALIVE)
    start = 0;
  /* The variable names a process, because its children inherit it. */
  const char *supervised = msg_process_env("MSG_SUPERVISED_PID");
  snprintf(self_text, sizeof self_text, "%s:%s:%d:%" PRIu64 "%s", boot, ns, pid, start,
           supervised && strtol(supervised, NULL, 10) == pid ? SUPERVISED : "");
}

const char *msg_process_self(void) {
  msg_once_per_fork(&self_once, build_self);
  return self_text;
}

/* Bytes of "boot:namespace:" at the head of an identity; 0: malformed. */
static size_t machine_prefix(const char *identity) {
  const char *colon = strchr(identity, ':');
  colon = colon ? strchr(colon + 1, ':') : NULL;
  return colon ? (size_t)(colon - identity) + 1 : 0;
}

static bool parse_tail(const char *tail, int *pid, uint64_t *start, bool *is_supervised) {
  char *end;
  if (!isdigit((unsigned char)tail[0]))
    return false;
  errno = 0;
  long number = strtol(tail, &end, 10);
  if (errno != 0 || number <= 0 || number > INT_MAX || *end != ':' ||
      !isdigit((unsigned char)end[1]))
    return false;
  *start = strtoull(end + 1, &end, 10);
  *pid = (int)number;
  *is_supervised = strcmp(end, SUPERVISED) == 0;
  return errno == 0 && (*end == '\0' || *is_supervised);
}

enum msg_liveness msg_process_liveness(const char *identity) {
  const char *self = msg_process_self();
  size_t n = identity ? machine_prefix(identity) : 0;
  int pid;
  uint64_t start;
  bool is_supervised;
  if (n == 0 || strncmp(identity, self, n) != 0 || strncmp(identity, "-:", 2) == 0 ||
      strstr(identity, ":-:") || !parse_tail(identity + n, &pid, &start, &is_supervised))
    return MSG_UNKNOWN;

  uint64_t found_start;
  enum msg_liveness state = msg_system_process(pid, &found_start);
  if (state == MSG_ALIVE && start != 0 && found_start == start)
    return MSG_ALIVE;
  /* This is asked each time, because a running process can change its mounts and namespaces. */
  if (!msg_system_process_is_reliable() || (state == MSG_DEAD && is_supervised))
    return msg_process_exists(pid) ? MSG_UNKNOWN : MSG_DEAD;
  if (state != MSG_ALIVE)
    return state;
  /* Another start time means that the number was given to another process. */
  return start != 0 ? MSG_DEAD : MSG_UNKNOWN;
}

/* --- names --------------------------------------------------------------------------------- */

static int names_once;
static char host_name[HOST_MAX + 1];
static char program_name[PROGRAM_MAX + 1];

/* Only [a-z0-9-.]: what every store and a sender id can carry. */
static void fold_name(char *out, size_t max, const char *name) {
  size_t n = 0;
  for (; name[n] && n < max; n++) {
    char c = name[n];
    if (c >= 'A' && c <= 'Z')
      c = (char)(c - 'A' + 'a');
    bool plain = (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '.';
    out[n] = plain ? c : '-';
  }
  out[n] = '\0';
  if (n == 0)
    snprintf(out, max, "unknown");
}

static void build_names(void) {
  char host[256] = "", program[256] = "";
  msg_system_names(host, program);
  fold_name(host_name, HOST_MAX, host);
  fold_name(program_name, PROGRAM_MAX, program);
}

const char *msg_process_host(void) {
  msg_once(&names_once, build_names);
  return host_name;
}

const char *msg_process_program(void) {
  msg_once(&names_once, build_names);
  return program_name;
}

/* --- randomness ---------------------------------------------------------------------------- */

/* Where the kernel gives nothing (an old one, a tight seccomp filter): time, pid and address, mixed
 * (splitmix64). Enough to keep ids apart, and nothing here is a secret. */
static void weak_random(uint8_t *out, unsigned n) {
  static _Atomic uint64_t calls;
  uint64_t x = (uint64_t)msg_clock_now_ms() * 1000000 + calls++;
  x ^= (uint64_t)msg_process_pid() << 40 ^ (uint64_t)(uintptr_t)out;
  for (unsigned i = 0; i < n; i++) {
    uint64_t z = (x += UINT64_C(0x9E3779B97F4A7C15));
    z = (z ^ z >> 30) * UINT64_C(0xBF58476D1CE4E5B9);
    z = (z ^ z >> 27) * UINT64_C(0x94D049BB133111EB);
    out[i] = (uint8_t)(z >> 56 ^ z);
  }
}

void msg_process_random(void *out, unsigned n) {
  uint8_t *bytes = out;
  for (unsigned done = 0, part; done < n; done += part) {
    part = n - done < 256 ? n - done : 256;
    if (!msg_system_random(bytes + done, part))
      weak_random(bytes + done, part);
  }
}
