/* process_linux.c - finds processes in /proc. */
#include "base/platform/system.h"

#ifdef __linux__

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/file.h"

/* The fields of /proc/<pid>/stat that matter. start: clock ticks since boot. */
struct stat_line {
  char state;
  long threads;
  uint64_t start;
};

/* Reads the start of a file as a terminated text, which is empty after a failure. */
static bool read_text(const char *path, char *text, size_t size) {
  size_t n = size - 1;
  bool found = msg_file_read(path, text, &n) == MSG_OK;
  text[found ? n : 0] = '\0';
  return found;
}

/* "pid (comm) S ppid ...": comm may hold blanks and parentheses, so what follows starts after the
 * last ')'. */
static bool parse_stat(const char *line, struct stat_line *out) {
  const char *p = strrchr(line, ')');
  if (!p)
    return false;
  /* NOLINTNEXTLINE(bugprone-unchecked-string-to-number-conversion): The kernel writes these. */
  return sscanf(
             p + 1,
             " %c %*d %*d %*d %*d %*d %*u %*u %*u %*u %*u %*u %*u %*d %*d %*d %*d %ld %*d %" SCNu64,
             &out->state, &out->threads, &out->start) == 3;
}

static bool read_stat(int pid, struct stat_line *out) {
  char path[40], line[2048];
  snprintf(path, sizeof path, "/proc/%d/stat", pid);
  return read_text(path, line, sizeof line) && parse_stat(line, out);
}

/* The number in "pid:[4026531836]", else "-". */
static void read_namespace(char out[24]) {
  char link[64];
  uint64_t number;
  ssize_t n = readlink("/proc/self/ns/pid", link, sizeof link - 1);
  link[n > 0 ? n : 0] = '\0';
  /* NOLINTNEXTLINE(bugprone-unchecked-string-to-number-conversion): The kernel writes this. */
  if (sscanf(link, "pid:[%" SCNu64 "]", &number) == 1)
    snprintf(out, 24, "%" PRIu64, number);
  else
    snprintf(out, 24, "-");
}

static void read_boot_id(char out[40]) {
  read_text("/proc/sys/kernel/random/boot_id", out, 40);
  out[strcspn(out, "\n:")] = '\0';
  if (!out[0])
    snprintf(out, 40, "-");
}

void msg_system_pid_scope(char boot[40], char ns[24]) {
  read_boot_id(boot);
  read_namespace(ns);
}

/* NSpid lists our pid in the namespace of /proc, and then in each namespace below that one. Where
 * it is missing, Pid alone decides, although it can equal getpid() by chance. */
static bool proc_shows_own_namespace(void) {
  char status[4096], own[32];
  read_text("/proc/self/status", status, sizeof status);
  snprintf(own, sizeof own, "\n%s:\t%d\n", strstr(status, "\nNSpid:") ? "NSpid" : "Pid",
           msg_process_pid());
  return strstr(status, own) != NULL;
}

/* /proc adds the offset of the reader's time namespace to every start time. */
static bool boot_time_is_shifted(void) {
  char offsets[128];
  read_text("/proc/self/timens_offsets", offsets, sizeof offsets);
  const char *line = strstr(offsets, "boottime");
  return line && strcspn(line, "123456789") < strcspn(line, "\n");
}

bool msg_system_process_is_reliable(void) {
  return proc_shows_own_namespace() && !boot_time_is_shifted();
}

enum msg_liveness msg_system_process(int pid, uint64_t *start) {
  struct stat_line st;
  if (!read_stat(pid, &st)) {
    /* Under hidepid, /proc keeps silent about the processes of others; kill does not. */
    return msg_process_exists(pid) ? MSG_UNKNOWN : MSG_DEAD;
  }
  *start = st.start;
  /* A leader that ended before its threads looks like a zombie, with the others counted. */
  bool gone = st.state == 'X' || st.state == 'x' || (st.state == 'Z' && st.threads <= 1);
  return gone ? MSG_DEAD : MSG_ALIVE;
}

#endif
