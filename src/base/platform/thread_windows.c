/* thread_windows.c - base/thread.h with the Win32 API. Windows has no fork and no signal masks. */
#include "base/thread.h"

#ifdef _WIN32

#include <errno.h>
#include <process.h>
#include <windows.h>

#include "base/clock.h"
#include "base/mem.h"

enum { LONGEST_WAIT_MS = 24 * 3600 * 1000 };
enum { STACK_BYTES = 8 << 20 }; /* The default would be whatever the host was linked with. */

/* The system's locks and conditions are ready for use when they are zero. */
struct msg_mutex {
  SRWLOCK lock;
};

struct msg_cond {
  CONDITION_VARIABLE variable;
};

struct msg_thread {
  HANDLE handle;
  void (*run)(void *);
  void *arg;
};

static msg_mutex global_mtx;
static msg_mutex once_mtx; /* It guards changes of the flags of msg_once. */
static msg_cond once_done;

msg_mutex *msg_mutex_new(void) {
  return msg_zalloc(sizeof(msg_mutex));
}

void msg_mutex_free(msg_mutex *m) {
  msg_free(m);
}

void msg_mutex_lock(msg_mutex *m) {
  AcquireSRWLockExclusive(&m->lock);
}

void msg_mutex_unlock(msg_mutex *m) {
  ReleaseSRWLockExclusive(&m->lock);
}

void msg_global_lock(void) {
  msg_mutex_lock(&global_mtx);
}

void msg_global_unlock(void) {
  msg_mutex_unlock(&global_mtx);
}

msg_cond *msg_cond_new(void) {
  return msg_zalloc(sizeof(msg_cond));
}

void msg_cond_free(msg_cond *c) {
  msg_free(c);
}

void msg_cond_broadcast(msg_cond *c) {
  WakeAllConditionVariable(&c->variable);
}

bool msg_cond_wait_until(msg_cond *c, msg_mutex *m, int64_t deadline_ms) {
  int64_t now = msg_clock_mono_ms();
  if (now >= deadline_ms)
    return false;
  DWORD wait_ms =
      deadline_ms - now < LONGEST_WAIT_MS ? (DWORD)(deadline_ms - now) : LONGEST_WAIT_MS;
  return SleepConditionVariableSRW(&c->variable, &m->lock, wait_ms, 0) ||
         msg_clock_mono_ms() < deadline_ms;
}

static unsigned __stdcall thread_main(void *arg) {
  msg_thread *t = arg;
  t->run(t->arg);
  return 0;
}

/* Windows has no signal masks. */
void msg_thread_block_signals(void) {}

void msg_thread_without_signals(void (*run)(void *), void *arg) {
  run(arg);
}

int msg_thread_start(msg_thread **out, const char *name, void (*run)(void *), void *arg,
                     msg_err *err) {
  msg_thread *t = msg_alloc(sizeof *t);
  if (!t)
    return msg_err_nomem(err);
  *t = (msg_thread){.run = run, .arg = arg};
  t->handle = (HANDLE)_beginthreadex(NULL, STACK_BYTES, thread_main, t,
                                     STACK_SIZE_PARAM_IS_A_RESERVATION, NULL);
  if (t->handle) {
    *out = t;
    return MSG_OK;
  }
  msg_err_native(err, MSG_BACKEND, MSG_DOMAIN_ERRNO, errno,
                 "cannot start thread '%s' (errno %d): free some memory", name, errno);
  if (err)
    err->retry = true;
  msg_free(t);
  return MSG_BACKEND;
}

void msg_thread_detach(msg_thread *t) {
  CloseHandle(t->handle);
}

void msg_thread_join(msg_thread *t) {
  if (!t)
    return;
  WaitForSingleObject(t->handle, INFINITE);
  CloseHandle(t->handle);
  msg_free(t);
}

void msg_fork_set_hook_locked(void (*hook)(bool before)) {
  (void)hook;
}

void msg_fork_delay_begin(void) {}

void msg_fork_delay_end(void) {}

int msg_fork_generation(void) {
  return 0;
}

void msg_once(int *flag, void (*f)(void)) {
  enum { NEW, RUNNING, DONE };
  if (__atomic_load_n(flag, __ATOMIC_ACQUIRE) == DONE)
    return;
  msg_mutex_lock(&once_mtx);
  while (*flag == RUNNING)
    msg_cond_wait_until(&once_done, &once_mtx, MSG_NEVER);
  if (*flag == NEW) {
    __atomic_store_n(flag, RUNNING, __ATOMIC_RELAXED);
    msg_mutex_unlock(&once_mtx);
    f();
    msg_mutex_lock(&once_mtx);
    __atomic_store_n(flag, DONE, __ATOMIC_RELEASE);
    msg_cond_broadcast(&once_done);
  }
  msg_mutex_unlock(&once_mtx);
}

void msg_once_per_fork(int *flag, void (*f)(void)) {
  msg_once(flag, f);
}

#endif
