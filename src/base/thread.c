/* thread.c - the part of thread.h that is the same on every system. */
#include "base/thread.h"

#include "base/platform/library.h"

void msg_thread_stop(msg_thread *t, msg_mutex *m, msg_cond *c, bool *stop) {
  if (!t)
    return;
  msg_mutex_lock(m);
  *stop = true;
  msg_cond_broadcast(c);
  msg_mutex_unlock(m);
  msg_thread_join(t);
}

void msg_atexit_once(bool *flag, void (*f)(void)) {
  msg_global_lock();
  *flag = *flag || msg_at_exit(f);
  msg_global_unlock();
}
