/* test_pattern_cover.c - a pattern's cover is narrow, and admits every topic that matches. */
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "base/str.h"
#include "model/topic.h"
#include "support/cmocka_compat.h"

static void has_cover(const char *text, const char *expected) {
  msg_pattern *p = NULL;
  msg_texts cover = {0};
  msg_str joined = MSG_STR_INIT;
  assert_int_equal(msg_pattern_new(text, &p, NULL), MSG_OK);
  assert_int_equal(msg_pattern_cover(p, &cover), MSG_OK);
  for (size_t i = 0; i < cover.n; i++)
    msg_str_appendf(&joined, "%s%s", i ? " " : "", cover.at[i]);
  assert_string_equal(joined.s, expected);
  msg_str_clear(&joined);
  msg_texts_clear(&cover);
  msg_pattern_free(p);
}

static void usual_patterns_have_a_narrow_cover(void **state) {
  (void)state;
  has_cover("orders", "orders");
  has_cover("orders.?x*", "orders.*");
  has_cover("/^orders/", "orders*");
  has_cover("/^orders\\.(new|old)$/", "orders.new orders.old");
  has_cover("/^(task\\.(.*|mail)|price)$/", "task.* task.mail price");
  has_cover("/^(?:a|b)c$|^d\\-e[|(]/", "a* b* d-e*");
  has_cover("/^a\xC3\xA9?/", "a*");
  has_cover("/^a(b|c)?d/", "a*");
}

static void other_patterns_cover_everything(void **state) {
  (void)state;
  has_cover("*.new", "*");
  has_cover("/orders/", "*");
  has_cover("/^a|b/", "a* *");
  has_cover("/^a(?i)b|^c/", "*");
  has_cover("/^a\\Q(\\E|b/", "*");
  has_cover("/^a[[:alpha:](]|b/", "*");
  has_cover("/^a)|b/", "*");
}

static void the_longest_patterns_fit(void **state) {
  char text[MSG_PATTERN_MAX + 1], expected[MSG_PATTERN_MAX + 1];
  (void)state;
  snprintf(text, sizeof text, "%0*d*", MSG_PATTERN_MAX - 1, 0);
  has_cover(text, text);
  snprintf(text, sizeof text, "/^%0*d/", MSG_PATTERN_MAX - 3, 0);
  snprintf(expected, sizeof expected, "%0*d*", MSG_PATTERN_MAX - 3, 0);
  has_cover(text, expected);
}

static bool admits(const msg_texts *cover, const char *topic) {
  for (size_t i = 0; i < cover->n; i++) {
    size_t n = strlen(cover->at[i]);
    if (strncmp(cover->at[i], topic, n > 0 && cover->at[i][n - 1] == '*' ? n - 1 : n + 1) == 0)
      return true;
  }
  return false;
}

static size_t draw(uint32_t *seed, size_t n) {
  *seed = *seed * 1664525u + 1013904223u;
  return (*seed >> 16) % n;
}

static void random_expressions_lose_no_topic(void **state) {
  static const char *const PARTS[] = {
      "a",    "a",   "b",   "b",   "(",   "(",   ")",   ")",        "|",
      "|",    "^",   "$",   "$",   "?",   "*",   "+",   "{0}",      ".",
      "[",    "]",   "[^",  "\\",  "(?:", "(?!", "\\Q", "\\E",      "\\.",
      "(?i)", "\\b", "\\<", "\\|", "\\(", "[.a", "[(]", "\xC3\xA9", "[:alpha:]"};
  static const char *const LETTERS[] = {"", "a", "b", "A", ".", "|", "(", "\xC3\xA9"};
  uint32_t seed = 1;
  (void)state;
  for (int round = 0; round < scaled(10000); round++) {
    char text[128] = "/^", topic[8];
    msg_pattern *p = NULL;
    msg_texts cover = {0};
    for (size_t n = 2 + draw(&seed, 8), length = strlen(text); n > 0; n--)
      length += (size_t)snprintf(text + length, sizeof text - length, "%s",
                                 n > 1 ? PARTS[draw(&seed, sizeof PARTS / sizeof *PARTS)] : "/");
    if (msg_pattern_new(text, &p, NULL) != MSG_OK)
      continue;
    assert_int_equal(msg_pattern_cover(p, &cover), MSG_OK);
    for (int i = 0; i < 8 * 8 * 8; i++) {
      snprintf(topic, sizeof topic, "%s%s%s", LETTERS[i / 64], LETTERS[i / 8 % 8], LETTERS[i % 8]);
      if (!admits(&cover, topic) && msg_pattern_match(p, topic))
        fail_msg("the cover of '%s' lacks '%s'", text, topic);
    }
    msg_texts_clear(&cover);
    msg_pattern_free(p);
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(usual_patterns_have_a_narrow_cover),
      cmocka_unit_test(other_patterns_cover_everything),
      cmocka_unit_test(the_longest_patterns_fit),
      cmocka_unit_test(random_expressions_lose_no_topic),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
