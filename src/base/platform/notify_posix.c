/* notify_posix.c - base/notify.h on Linux and macOS. The signal sets the times of the file.
 *
 * On Linux, inotify reports that without a descriptor on the file. On macOS, kqueue needs a
 * descriptor, so it watches the folder of the file, whose times the signal sets as well. If neither
 * is available, stat() is polled. */
#include "base/notify.h"

#ifndef _WIN32

#include <fcntl.h>
#include <sys/stat.h>

#include "base/clock.h"
#include "base/gate.h"
#include "base/mem.h"

#ifdef __APPLE__
#define st_ctim st_ctimespec
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/event.h>
#include <unistd.h>
#elif defined(__linux__) && !defined(MSG_NO_INOTIFY)
#define HAVE_INOTIFY
#include <poll.h>
#include <sys/eventfd.h>
#include <sys/inotify.h>
#include <unistd.h>
#endif

struct msg_notify {
  /* These are immutable after msg_notify_new. */
  const char *path;
  int64_t poll_pause_ms;
  int events_fd;  /* It is -1 if signals are polled for. */
  int stop_fd;    /* Only inotify uses it. */
  int folder_fd;  /* Only kqueue uses it. */
  msg_gate *stop; /* It is at 0 until the stop. */
  /* These belong to the waiting thread. */
  struct timespec changed_at;
  bool just_changed;
};

/* ---- inotify ---- */

#ifdef HAVE_INOTIFY

#define EVENTS "inotify"

static void close_events(msg_notify *n) {
  if (n->events_fd >= 0)
    close(n->events_fd);
  if (n->stop_fd >= 0)
    close(n->stop_fd);
  n->events_fd = n->stop_fd = -1;
}

static void open_events(msg_notify *n) {
  n->stop_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
  n->events_fd = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
  if (n->stop_fd < 0 || n->events_fd < 0 ||
      inotify_add_watch(n->events_fd, n->path, IN_ATTRIB | IN_MOVE_SELF | IN_DELETE_SELF) < 0)
    close_events(n);
}

/* The kernel merges equal events that follow each other, so one read takes all of them. */
static bool wait_for_event(msg_notify *n, int64_t timeout_ms) {
  struct pollfd fds[] = {{.fd = n->events_fd, .events = POLLIN},
                         {.fd = n->stop_fd, .events = POLLIN}};
  char events[16 * sizeof(struct inotify_event)];
  return poll(fds, 2, (int)timeout_ms) > 0 && read(n->events_fd, events, sizeof events) > 0;
}

static void stop_events(msg_notify *n) {
  if (n->stop_fd >= 0)
    (void)eventfd_write(n->stop_fd, 1);
}

#elif defined(__APPLE__)

/* ---- kqueue ----
 *
 * notify(3) would need no folder, but the child of a fork cannot use it. */

#define EVENTS "kqueue"

static bool folder_of(const char *path, char folder[PATH_MAX]) {
  const char *slash = strrchr(path, '/');
  return slash && snprintf(folder, PATH_MAX, "%.*s/", (int)(slash - path), path) < PATH_MAX;
}

static void close_events(msg_notify *n) {
  if (n->events_fd >= 0)
    close(n->events_fd);
  if (n->folder_fd >= 0)
    close(n->folder_fd);
  n->events_fd = n->folder_fd = -1;
}

/* The system closes a kqueue on fork and exec by itself. */
static void open_events(msg_notify *n) {
  char folder[PATH_MAX];
  if (!folder_of(n->path, folder))
    return;
  n->folder_fd = open(folder, O_EVTONLY | O_CLOEXEC);
  n->events_fd = kqueue();
  struct kevent events[2];
  EV_SET(&events[0], (uintptr_t)n->folder_fd, EVFILT_VNODE, EV_ADD | EV_CLEAR, NOTE_ATTRIB, 0,
         NULL);
  EV_SET(&events[1], 0, EVFILT_USER, EV_ADD, 0, 0, NULL); /* It stays set after the stop. */
  if (n->folder_fd < 0 || n->events_fd < 0 || kevent(n->events_fd, events, 2, NULL, 0, NULL) != 0)
    close_events(n);
}

static bool wait_for_event(msg_notify *n, int64_t timeout_ms) {
  struct timespec timeout = {.tv_sec = timeout_ms / 1000, .tv_nsec = timeout_ms % 1000 * 1000000};
  struct kevent event;
  return kevent(n->events_fd, NULL, 0, &event, 1, &timeout) > 0;
}

static void stop_events(msg_notify *n) {
  struct kevent stop;
  EV_SET(&stop, 0, EVFILT_USER, 0, NOTE_TRIGGER, 0, NULL);
  if (n->events_fd >= 0)
    (void)kevent(n->events_fd, &stop, 1, NULL, 0, NULL);
}

#else
#define EVENTS                        "poll"
#define open_events(n)                ((void)0)
#define close_events(n)               ((void)0)
#define stop_events(n)                ((void)0)
#define wait_for_event(n, timeout_ms) false
#endif

/* ---- polling ---- */

/* File times are coarse, so a second signal may leave them as they are. Each change is therefore
 * reported by two polls in a row. */
static bool times_changed(msg_notify *n) {
  struct stat st;
  if (stat(n->path, &st) != 0)
    return true;
  bool repeats = n->just_changed;
  n->just_changed =
      st.st_ctim.tv_sec != n->changed_at.tv_sec || st.st_ctim.tv_nsec != n->changed_at.tv_nsec;
  n->changed_at = st.st_ctim;
  return n->just_changed || repeats;
}

/* ---- either way ---- */

/* Setting the file's times needs no descriptor, whose closing would drop SQLite's locks, and only
 * the permission to write. */
void msg_notify_signal(const char *path, const msg_file_id *id) {
  (void)id;
  (void)utimensat(AT_FDCWD, path, NULL, 0);
#ifdef __APPLE__
  char folder[PATH_MAX];
  if (folder_of(path, folder))
    (void)utimensat(AT_FDCWD, folder, NULL, 0);
#endif
}

int msg_notify_new(const char *path, const msg_file_id *id, int64_t poll_pause_ms, msg_notify **out,
                   msg_err *err) {
  (void)id;
  msg_notify *n = msg_zalloc(sizeof *n);
  if (!n || !(n->stop = msg_gate_new())) {
    msg_free(n);
    return msg_err_nomem(err);
  }
  n->path = path;
  n->poll_pause_ms = poll_pause_ms;
  n->events_fd = n->stop_fd = n->folder_fd = -1;
  open_events(n);
  times_changed(n);
  n->just_changed = false;
  *out = n;
  return MSG_OK;
}

void msg_notify_free(msg_notify *n) {
  if (!n)
    return;
  close_events(n);
  msg_gate_free(n->stop);
  msg_free(n);
}

enum msg_notice msg_notify_wait(msg_notify *n, int64_t timeout_ms) {
  bool signalled;
  if (msg_notify_polls(n)) {
    if (timeout_ms > n->poll_pause_ms)
      timeout_ms = n->poll_pause_ms;
    if (timeout_ms > 0)
      msg_gate_sleep(n->stop, 0, msg_clock_mono_ms() + timeout_ms);
    signalled = times_changed(n);
  } else {
    signalled = wait_for_event(n, timeout_ms);
  }
  if (msg_gate_read(n->stop) != 0)
    return MSG_NOTIFY_STOPPED;
  return signalled ? MSG_NOTIFY_SIGNAL : MSG_NOTIFY_NOTHING;
}

bool msg_notify_polls(const msg_notify *n) {
  return n->events_fd < 0;
}

const char *msg_notify_how(const msg_notify *n) {
  return msg_notify_polls(n) ? "poll" : EVENTS;
}

void msg_notify_stop(msg_notify *n) {
  msg_gate_move(n->stop);
  stop_events(n);
}

#endif
