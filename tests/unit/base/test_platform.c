/* The platform layer gives the same answers on every system. */
#include <float.h>
#include <locale.h>
#include <signal.h>
#include <string.h>

#include "base/calendar.h"
#include "base/file.h"
#include "base/notify.h"
#include "base/process.h"
#include "base/real.h"
#include "support/child.h"
#include "support/cmocka_compat.h"
#include "support/host.h"
#include "support/timing.h"
#include "support/unicode.h"

enum { PATH_BYTES = 800, PATIENCE_MS = 60000 };

static void write_file(const char *path, const char *text) {
  FILE *file = unicode_create(path);
  assert_non_null(file);
  assert_true(fputs(text, file) >= 0);
  assert_int_equal(fclose(file), 0);
}

static msg_file_id id_of(const char *path) {
  msg_file_id id = {0};
  assert_true(msg_file_identify(path, &id));
  return id;
}

static void the_calendar_counts_every_day(void **state) {
  (void)state;
  int64_t day_s = INT64_C(-11676096000); /* 1 January 1600 was a Saturday. */
  for (int year = 1600, weekday = 6; year <= 3200; year++) {
    bool leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    const int days[] = {31, leap ? 29 : 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    for (int month = 0; month < 12; month++) {
      assert_int_equal(msg_calendar_month_start(year, month + 1) * 86400, day_s);
      for (int day = 1; day <= days[month]; day++, day_s += 86400, weekday = (weekday + 1) % 7) {
        struct tm t = msg_calendar_utc(day_s + 86398);
        if (t.tm_year + 1900 != year || t.tm_mon != month || t.tm_mday != day ||
            t.tm_wday != weekday || t.tm_hour != 23 || t.tm_min != 59 || t.tm_sec != 58)
          fail_msg("%d-%d-%d is wrong", year, month + 1, day);
      }
    }
    assert_int_equal(msg_calendar_month_start(year, 13) * 86400, day_s);
  }
}

static void check_reals(void) {
  static const struct {
    double value;
    const char *text;
  } KNOWN[] = {{19.99, "19.99"},
               {0.1 + 0.2, "0.30000000000000004"},
               {-3, "-3.0"},
               {1e23, "1e+23"},
               {1.5e-7, "1.5e-07"},
               {DBL_MAX, "1.7976931348623157e+308"},
               {DBL_MIN, "2.2250738585072014e-308"},
               {DBL_TRUE_MIN, "4.94065645841247e-324"}};
  for (size_t i = 0; i < sizeof KNOWN / sizeof KNOWN[0]; i++) {
    assert_string_equal(msg_real_format(KNOWN[i].value).s, KNOWN[i].text);
    assert_true(msg_real_parse(KNOWN[i].text, NULL) == KNOWN[i].value);
  }
  char *end = NULL;
  assert_true(msg_real_parse("1,5", &end) == 1);
  assert_string_equal(end, ",5");
  assert_true(msg_real_parse("2.5e1,3.5]", &end) == 25);
  assert_string_equal(end, ",3.5]");
  assert_true(msg_real_parse("9007199254740993.0000000000000000001", NULL) == 9007199254740994.0);
  assert_true(msg_real_parse("9e999", NULL) > DBL_MAX);

  uint64_t bits = 1;
  for (int i = 0; i < 5000; i++) {
    double value;
    bits = bits * UINT64_C(6364136223846793005) + 1;
    memcpy(&value, &(uint64_t){i % 10 ? bits : bits >> 12},
           sizeof value); /* A tenth is subnormal. */
    if (__builtin_isfinite(value) && msg_real_parse(msg_real_format(value).s, NULL) != value)
      fail_msg("%s does not parse to the number that was written", msg_real_format(value).s);
  }
}

static void reals_are_exact(void **state) {
  (void)state;
  check_reals();
#ifdef _WIN32 /* Linux has no such locale until hosts.round_trip builds one. */
  assert_non_null(setlocale(LC_NUMERIC, "German"));
  assert_string_equal(localeconv()->decimal_point, ",");
  check_reals();
  assert_non_null(setlocale(LC_NUMERIC, "C"));
#endif
}

static void variables_are_utf8_and_current(void **state) {
  (void)state;
  assert_null(msg_process_env("MSG_" UNICODE_NAME));
  assert_int_equal(unicode_setenv("MSG_" UNICODE_NAME, UNICODE_NAME), 0);
  assert_int_equal(unicode_setenv("MSG_OTHER", "one"), 0);
  const char *first = msg_process_env("MSG_" UNICODE_NAME);
  assert_string_equal(msg_process_env("MSG_OTHER"), "one");
  assert_int_equal(unicode_setenv("MSG_OTHER", "two"), 0);
  assert_string_equal(msg_process_env("MSG_OTHER"), "two");
  assert_string_equal(first, UNICODE_NAME);
}

static void a_file_has_one_id_under_all_its_names(void **state) {
  (void)state;
  const char *a = host_path(), *b = host_path(), *link_to_a = host_path(), *moved = host_path();
  assert_false(msg_file_identify(a, &(msg_file_id){0}));
  assert_false(msg_file_identify("", &(msg_file_id){0}));
  write_file(a, "");
  write_file(b, "");
  msg_file_id id = id_of(a);
  assert_false(msg_file_is(b, &id));
  assert_int_equal(link(a, link_to_a), 0);
  assert_true(msg_file_is(link_to_a, &id));
  assert_int_equal(rename(a, moved), 0);
  assert_true(msg_file_is(moved, &id));
  assert_int_equal(rename(b, moved), 0);
  assert_false(msg_file_is(moved, &id));
}

/* The kernel hands out this file a page at a time, and any process fills several. */
static void a_file_is_read_beyond_the_first_short_read(void **state) {
  not_on_windows("It reads a file in /proc.");
  (void)state;
  static char bytes[10000];
  size_t size = sizeof bytes;
  assert_int_equal(msg_file_read("/proc/self/smaps", bytes, &size), MSG_OK);
  assert_int_equal(size, sizeof bytes);
}

static void paths_may_be_long_and_outside_ascii(void **state) {
  (void)state;
  char outer[PATH_BYTES / 2], path[PATH_BYTES], bytes[8] = "";
  size_t size = 6;
  (void)snprintf(outer, sizeof outer, "%s" UNICODE_NAME "%0150d", host_path(), 0);
  (void)snprintf(path, sizeof path, "%s/" UNICODE_NAME "%0150d", outer, 0);
  assert_int_equal(msg_file_read(path, bytes, &size), MSG_NOTFOUND);
  assert_int_equal(unicode_mkdir(outer), 0);
  assert_int_equal(msg_file_read(path, bytes, &size), MSG_NOTFOUND);
  assert_int_equal(msg_file_read(outer, bytes, &size), MSG_NOTFOUND);
  write_file(path, "a\r\n\032bcd");
  assert_int_equal(msg_file_read(path, bytes, &size), MSG_OK);
  assert_int_equal(size, 6);
  assert_string_equal(bytes, "a\r\n\032bc");
  msg_file_id id = id_of(path);
  assert_false(msg_file_is(outer, &id));
  assert_int_equal(unicode_remove(path), 0);
  assert_int_equal(unicode_remove(outer), 0);
}

static msg_notify *listen_to(const char *path) {
  msg_notify *n = NULL;
  msg_file_id id = id_of(path);
  assert_int_equal(msg_notify_new(path, &id, 1, &n, NULL), MSG_OK);
  return n;
}

static int send_signal(void *path) {
  msg_file_id id;
  if (!msg_file_identify(path, &id))
    return 1;
  msg_notify_signal(path, &id);
  return 0;
}

/* A listener that is not waiting when the signal comes must get it too. */
static void check_signal(const char *path, msg_notify **listeners, int n) {
  host_sleep_ms(20); /* A poll needs the file's times to differ. */
  assert_int_equal(child_wait(child_start(send_signal, path)), 0);
  for (int i = 0; i < n; i++) {
    assert_int_equal(msg_notify_wait(listeners[i], PATIENCE_MS), MSG_NOTIFY_SIGNAL);
    if (!msg_notify_polls(listeners[i]))
      assert_int_equal(msg_notify_wait(listeners[i], 0), MSG_NOTIFY_NOTHING);
  }
}

static void a_signal_wakes_all_listeners_of_its_file(void **state) {
  (void)state;
  const char *path = host_path(), *other = host_path();
  write_file(path, "");
  write_file(other, "");
  msg_notify *listeners[3], *stranger = listen_to(other);
  for (int i = 0; i < 3; i++)
    listeners[i] = listen_to(path);
  check_signal(path, listeners, 3);
  msg_notify_free(listeners[0]);
  check_signal(path, listeners + 1, 2);
  listeners[0] = listen_to(path);
  assert_int_equal(msg_notify_wait(listeners[0], 0), MSG_NOTIFY_NOTHING);
  check_signal(path, listeners, 3);
  assert_int_equal(msg_notify_wait(stranger, 0), MSG_NOTIFY_NOTHING);

  msg_notify_stop(stranger);
  for (int i = 0; i < 2; i++)
    assert_int_equal(msg_notify_wait(stranger, PATIENCE_MS), MSG_NOTIFY_STOPPED);
  msg_notify_free(stranger);
  for (int i = 0; i < 3; i++)
    msg_notify_free(listeners[i]);
}

#ifdef _WIN32
/* An object of another type has the name of the first event, so no event can be created. */
static void a_listener_without_an_event_polls(void **state) {
  (void)state;
  const char *path = host_path();
  char name[80];
  write_file(path, "");
  msg_file_id id = id_of(path);
  (void)snprintf(name, sizeof name, "Global\\sqlite-msg-%llx-%llx-wake-0", id.device, id.inode);
  HANDLE obstacle = CreateMutexA(NULL, FALSE, name);
  msg_notify *n = listen_to(path);
  assert_string_equal(msg_notify_how(n), "poll");
  check_signal(path, &n, 1);
  msg_notify_stop(n);
  assert_int_equal(msg_notify_wait(n, PATIENCE_MS), MSG_NOTIFY_STOPPED);
  msg_notify_free(n);
  assert_true(CloseHandle(obstacle));
}
#endif

static int tell_identity_and_sleep(void *path) {
  write_file(path, msg_process_self());
  host_sleep_ms(2 * PATIENCE_MS);
  return 0;
}

static bool read_identity(const char *path, char out[MSG_PROCESS_ID_MAX]) {
  size_t size = MSG_PROCESS_ID_MAX - 1;
  memset(out, 0, MSG_PROCESS_ID_MAX);
  return msg_file_read(path, out, &size) == MSG_OK && size > 0;
}

static void a_killed_process_is_dead_before_its_parent_knows(void **state) {
  (void)state;
  const char *path = host_path();
  char identity[MSG_PROCESS_ID_MAX];
  child_process child = child_start(tell_identity_and_sleep, path);
  assert_eventually(read_identity(path, identity));
  assert_int_equal(msg_process_liveness(identity), MSG_ALIVE);
#ifdef _WIN32 /* Windows reports this exit code for a running process too. */
  assert_true(TerminateProcess((HANDLE)child, STILL_ACTIVE));
#else
  assert_int_equal(kill((pid_t)child, SIGKILL), 0);
#endif
  assert_eventually(msg_process_liveness(identity) == MSG_DEAD);
  assert_int_equal(child_wait(child), -1);
  assert_int_equal(msg_process_liveness(identity), MSG_DEAD);
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(the_calendar_counts_every_day),
      cmocka_unit_test(reals_are_exact),
      cmocka_unit_test(variables_are_utf8_and_current),
      cmocka_unit_test(a_file_has_one_id_under_all_its_names),
      cmocka_unit_test(a_file_is_read_beyond_the_first_short_read),
      cmocka_unit_test(paths_may_be_long_and_outside_ascii),
      cmocka_unit_test(a_signal_wakes_all_listeners_of_its_file),
#ifdef _WIN32
      cmocka_unit_test(a_listener_without_an_event_polls),
#endif
      cmocka_unit_test(a_killed_process_is_dead_before_its_parent_knows),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
