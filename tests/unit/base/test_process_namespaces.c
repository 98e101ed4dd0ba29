/* A running process is never taken for dead, whatever /proc shows to it or to its judge. */
#include "base/process.h"

#include "support/cmocka_compat.h"

#ifdef __linux__

#include <sched.h>
#include <stdio.h>
#include <sys/mount.h>
#include <sys/wait.h>
#include <unistd.h>

#include "support/child.h"

enum { SKIPPED = 77, BROKEN = 78, NOBODY = 65534 };

/* A view changes what /proc shows to the next child of the caller. It fails without the rights. */
typedef bool (*view)(void);

static bool mount_proc(const char *options) {
  return unshare(CLONE_NEWNS) == 0 && mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL) == 0 &&
         mount("proc", "/proc", "proc", 0, options) == 0;
}

/* Each case runs in a new pid namespace, which inherits the /proc of the outer one. */
static bool foreign_proc(void) {
  return true;
}

static bool own_proc(void) {
  return mount_proc(NULL);
}

static bool shifted_clock(void) {
  if (!own_proc() || unshare(CLONE_NEWTIME) != 0)
    return false;
  FILE *offsets = fopen("/proc/self/timens_offsets", "w");
  if (!offsets)
    return false;
  bool written = fputs("boottime 1000 0\n", offsets) >= 0;
  return fclose(offsets) == 0 && written;
}

static bool hidden_processes(void) {
  return mount_proc("hidepid=2") && setgid(NOBODY) == 0 && setuid(NOBODY) == 0;
}

typedef struct scene {
  view worker, judge;
  int identity_pipe[2], stop_pipe[2];
  char identity[MSG_PROCESS_ID_MAX];
} scene;

/* Tells its identity, and runs until the pipe is closed. */
static int work(void *arg) {
  scene *s = arg;
  (void)snprintf(s->identity, sizeof s->identity, "%s", msg_process_self());
  if (write(s->identity_pipe[1], s->identity, sizeof s->identity) != sizeof s->identity)
    return BROKEN;
  return (int)read(s->stop_pipe[0], s->identity, 1);
}

static int judge(void *arg) {
  return (int)msg_process_liveness(((scene *)arg)->identity);
}

static int judge_in_view(void *arg) {
  return ((scene *)arg)->judge() ? child_run(judge, arg) : SKIPPED;
}

/* Returns 10 times the verdict on the running worker, plus the verdict after its end. */
static int judge_worker(void *arg) {
  scene *s = arg;
  if (pipe(s->identity_pipe) != 0 || pipe(s->stop_pipe) != 0)
    return BROKEN;
  pid_t parent = fork();
  if (parent == 0) {
    close(s->stop_pipe[1]);
    _exit(s->worker() ? child_run(work, s) : SKIPPED);
  }
  close(s->identity_pipe[1]);
  bool started = read(s->identity_pipe[0], s->identity, sizeof s->identity) == sizeof s->identity;
  int running = started ? child_run(judge_in_view, s) : SKIPPED;
  close(s->stop_pipe[1]);
  if (waitpid(parent, NULL, 0) != parent)
    return BROKEN;
  return running == SKIPPED ? SKIPPED : 10 * running + child_run(judge_in_view, s);
}

static int in_new_pid_namespace(void *arg) {
  return unshare(CLONE_NEWPID) == 0 ? child_run(judge_worker, arg) : SKIPPED;
}

static void expect(view worker, view judging, enum msg_liveness while_running) {
  int verdicts = child_run(in_new_pid_namespace, &(scene){.worker = worker, .judge = judging});
  if (verdicts == SKIPPED)
    skip();
  assert_int_equal(verdicts, 10 * while_running + MSG_DEAD);
}

static void both_see_their_own_namespace(void **state) {
  (void)state;
  expect(own_proc, own_proc, MSG_ALIVE);
}

static void proc_belongs_to_another_pid_namespace(void **state) {
  (void)state;
  expect(foreign_proc, own_proc, MSG_UNKNOWN);
  expect(own_proc, foreign_proc, MSG_UNKNOWN);
  expect(foreign_proc, foreign_proc, MSG_UNKNOWN);
}

static void a_time_namespace_shifts_the_start_times(void **state) {
  (void)state;
  expect(shifted_clock, own_proc, MSG_UNKNOWN);
  expect(own_proc, shifted_clock, MSG_UNKNOWN);
}

static void proc_hides_the_processes_of_other_users(void **state) {
  (void)state;
  expect(own_proc, hidden_processes, MSG_UNKNOWN);
  expect(hidden_processes, own_proc, MSG_ALIVE);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(both_see_their_own_namespace),
      cmocka_unit_test(proc_belongs_to_another_pid_namespace),
      cmocka_unit_test(a_time_namespace_shifts_the_start_times),
      cmocka_unit_test(proc_hides_the_processes_of_other_users),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}

#else

static void namespaces(void **state) {
  (void)state;
  not_on_windows("It tests the namespaces of Linux.");
  skip();
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(namespaces)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}

#endif
