/* notify_windows.c - base/notify.h with named events, which leave the file and its folder alone.
 *
 * Windows cannot reliably wake all waiters of one event, so each listener of a file has its own.
 * The events are numbered from 0, and a signal sets them in order until one does not exist. To
 * leave no gap, a listener keeps all lower events open. It owns its number by having created a
 * second, unused event. The system removes an event with its last handle, so a crash leaves
 * nothing. */
#include "base/notify.h"

#ifdef _WIN32

#include <inttypes.h>
#include <stdatomic.h>
#include <stdio.h>
#include <windows.h>

#include <sddl.h> /* This must follow windows.h. */

#include "base/mem.h"

enum { LISTENERS_MAX = 256 }; /* Further listeners of a file poll. */

struct msg_notify {
  int64_t poll_pause_ms;
  HANDLE events[LISTENERS_MAX]; /* The first `n` are open, and the listener waits for the last. */
  int n;
  HANDLE ownership; /* It is NULL if signals are polled for. The only event then has no name. */
  atomic_bool stopped;
};

typedef struct event_name {
  char s[80];
} event_name;

/* Services and desktop programs see each other's events only in the global namespace. */
static event_name name_of(const msg_file_id *id, const char *kind, int number) {
  event_name name;
  snprintf(name.s, sizeof name.s, "Global\\sqlite-msg-%" PRIx64 "-%" PRIx64 "-%s-%d", id->device,
           id->inode, kind, number);
  return name;
}

void msg_notify_signal(const char *path, const msg_file_id *id) {
  (void)path;
  for (int i = 0; i < LISTENERS_MAX; i++) {
    HANDLE event = OpenEventA(EVENT_MODIFY_STATE, FALSE, name_of(id, "wake", i).s);
    if (!event)
      return;
    SetEvent(event);
    CloseHandle(event);
  }
}

static void close_events(msg_notify *n) {
  if (n->ownership)
    CloseHandle(n->ownership);
  while (n->n > 0)
    CloseHandle(n->events[--n->n]);
}

/* Every user may set and wait for the events. They carry no data, and the slow poll makes up for a
 * signal that somebody else has consumed. */
static void take_free_number(msg_notify *n, const msg_file_id *id) {
  const DWORD rights = SYNCHRONIZE | EVENT_MODIFY_STATE;
  SECURITY_ATTRIBUTES everyone = {.nLength = sizeof everyone};
  if (!ConvertStringSecurityDescriptorToSecurityDescriptorA("D:(A;;0x100002;;;WD)", SDDL_REVISION_1,
                                                            &everyone.lpSecurityDescriptor, NULL))
    return;
  for (int i = 0; i < LISTENERS_MAX && !n->ownership; i++) {
    n->events[i] = CreateEventExA(&everyone, name_of(id, "wake", i).s, 0, rights);
    if (!n->events[i])
      break;
    n->n++;
    HANDLE ownership = CreateEventExA(&everyone, name_of(id, "owner", i).s, 0, rights);
    if (ownership && GetLastError() == ERROR_ALREADY_EXISTS)
      CloseHandle(ownership);
    else
      n->ownership = ownership;
  }
  LocalFree(everyone.lpSecurityDescriptor);
}

int msg_notify_new(const char *path, const msg_file_id *id, int64_t poll_pause_ms, msg_notify **out,
                   msg_err *err) {
  (void)path;
  msg_notify *n = msg_zalloc(sizeof *n);
  if (!n)
    return msg_err_nomem(err);
  n->poll_pause_ms = poll_pause_ms;
  take_free_number(n, id);
  if (!n->ownership) {
    close_events(n);
    n->events[n->n++] = CreateEventA(NULL, FALSE, FALSE, NULL);
  }
  if (!n->events[0]) {
    msg_free(n);
    return msg_err_nomem(err);
  }
  ResetEvent(n->events[n->n - 1]); /* It may have been set while it had no owner. */
  *out = n;
  return MSG_OK;
}

void msg_notify_free(msg_notify *n) {
  if (n)
    close_events(n);
  msg_free(n);
}

/* A poll always reports a signal, and leaves it to the caller to ask SQLite for a change. */
enum msg_notice msg_notify_wait(msg_notify *n, int64_t timeout_ms) {
  bool polls = msg_notify_polls(n);
  if (polls && timeout_ms > n->poll_pause_ms)
    timeout_ms = n->poll_pause_ms;
  bool signalled =
      !n->stopped && WaitForSingleObject(n->events[n->n - 1], (DWORD)timeout_ms) == WAIT_OBJECT_0;
  if (n->stopped)
    return MSG_NOTIFY_STOPPED;
  return signalled || polls ? MSG_NOTIFY_SIGNAL : MSG_NOTIFY_NOTHING;
}

bool msg_notify_polls(const msg_notify *n) {
  return !n->ownership;
}

const char *msg_notify_how(const msg_notify *n) {
  return msg_notify_polls(n) ? "poll" : "event";
}

void msg_notify_stop(msg_notify *n) {
  n->stopped = true;
  SetEvent(n->events[n->n - 1]);
}

#endif
