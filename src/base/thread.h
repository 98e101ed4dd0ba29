/* thread.h - mutex, condition, thread. */
#ifndef MSG_BASE_THREAD_H
#define MSG_BASE_THREAD_H

#include <stdint.h>

#include "base/err.h"

typedef struct msg_mutex msg_mutex;
typedef struct msg_cond msg_cond;
typedef struct msg_thread msg_thread;

/** NULL when memory is out. free accepts NULL. */
msg_mutex *msg_mutex_new(void);
void msg_mutex_free(msg_mutex *m);
void msg_mutex_lock(msg_mutex *m);
void msg_mutex_unlock(msg_mutex *m);

/** The process-wide lock behind the registry: needs no initialisation. A fork waits for it, so that
 *  the child finds it free and what it guards whole: hold it shortly, never fork under it. */
void msg_global_lock(void);
void msg_global_unlock(void);

/* Conditions run on the monotonic clock. */
msg_cond *msg_cond_new(void);
void msg_cond_free(msg_cond *c);
void msg_cond_broadcast(msg_cond *c);
/** Wait until signalled or msg_clock_mono_ms() >= deadline_ms; spurious wakes happen.
 *  False: deadline (at once, without giving up the mutex, when it lies in the past). */
bool msg_cond_wait_until(msg_cond *c, msg_mutex *m, int64_t deadline_ms);

/** Start a thread with all signals blocked, but for those of its own faults (SIGSEGV, ...), which
 *  the host's crash handlers shall still see.
 *  Args:   name at most 15 bytes, longer ones are cut.
 *  Owns:   *out, until msg_thread_join.
 *  Errors: MSG_NOMEM, MSG_BACKEND (errno domain). */
int msg_thread_start(msg_thread **out, const char *name, void (*run)(void *), void *arg,
                     msg_err *err);
/** Block the same signals in the calling thread, which a library has started for us. */
void msg_thread_block_signals(void);
/** Call run(arg) with those signals blocked, so that the threads that it starts inherit the mask.
 *  A signal for the calling thread waits meanwhile, so `run` must be quick. */
void msg_thread_without_signals(void (*run)(void *), void *arg);
/** Join and free. NULL allowed. Never from the thread itself. */
void msg_thread_join(msg_thread *t);
/** Set *stop under `m`, wake the waiters of `c`, and join the thread. NULL does nothing. */
void msg_thread_stop(msg_thread *t, msg_mutex *m, msg_cond *c, bool *stop);
/** Give up a thread at process exit. It must not be joined afterwards, and `t` is not freed. */
void msg_thread_detach(msg_thread *t);

/** Run f at most once per `flag` in this process; returns when it has run. flag: zeroed static.
 *  A child made by fork() counts as the same process, unless f was still running at the fork.
 *  f may use other flags. Thread: any. */
void msg_once(int *flag, void (*f)(void));
/** The same, but f runs again in a forked child: for identities and seeds. */
void msg_once_per_fork(int *flag, void (*f)(void));
/** Call msg_at_exit(f) once per `flag`, which is a zeroed static. This takes the global lock. */
void msg_atexit_once(bool *flag, void (*f)(void));
/** A number that a child made by fork() does not share with its parent. The first call installs the
 *  atfork handlers. Thread: any; cheap. */
int msg_fork_generation(void);
/** Sets a function that runs before each fork, and after it in both processes. It runs under the
 *  global lock, which the caller holds too. */
void msg_fork_set_hook_locked(void (*hook)(bool before));

enum { MSG_FORK_DELAY_MS = 100 };
/** Brackets calls of a library whose process-wide locks a forked child must not inherit while they
 *  are held. A fork waits up to MSG_FORK_DELAY_MS for the open brackets, and lets no new one begin.
 *  A call that takes longer is most likely waiting for the network, where it holds no such lock.
 *  The caller of `begin` must not hold the global lock. */
void msg_fork_delay_begin(void);
void msg_fork_delay_end(void);

#endif
