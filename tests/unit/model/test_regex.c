/* Regular expressions mean what they meant to glibc, and no search goes on without a limit. */
#include <locale.h>
#include <regex.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/str.h"
#include "model/regex.h"
#include "support/cmocka_compat.h"

#define COUNT(array) (sizeof(array) / sizeof(array)[0])
#define PICK(array)  ((array)[next_random() % COUNT(array)])

/* This alternative never matches, but backtracking needs 2^20 steps to find that out. */
#define EXPONENTIAL "(|){20}\x01|"

static msg_regex *compiled(const char *source) {
  msg_regex *regex = NULL;
  msg_err err = MSG_ERR_INIT;
  if (msg_regex_new(source, false, &regex, &err) != MSG_OK)
    fail_msg("'%s' was refused: %s", source, err.text);
  return regex;
}

static enum msg_regex_result search(const char *source, const char *text, size_t n) {
  msg_regex *regex = compiled(source);
  enum msg_regex_result result = msg_regex_search_value(regex, text, n);
  msg_regex_free(regex);
  return result;
}

static void check(const char *source, const char *matching, const char *other) {
  if (search(source, matching, strlen(matching)) != MSG_REGEX_MATCH)
    fail_msg("'%s' does not match '%s'", source, matching);
  if (search(source, other, strlen(other)) != MSG_REGEX_NO_MATCH)
    fail_msg("'%s' matches '%s'", source, other);
}

static void posix_syntax_keeps_its_meaning(void **state) {
  (void)state;
  check("^a.b$", "a\nb", "a\nb\n");
  check("^b", "b", "a\nb");
  check("^[\\.]$", "\\", "a");
  check("^[\\]$", "\\", "]");
  check("^[\\d]$", "d", "7");
  check("\\<b\\>", "a b", "<ab>");
  check("\\`a\\'", "a", "`a'");
  check("^a{,2}$", "aa", "a{,2}");
  check("a)", "a)", "a");
  check("^[:alpha:]$", ":", "b");
  check("^[[.-.][=a=]]+$", "-a", ".");
  check("^\\m\\y\\0\\é$", "my0é", "my");
  check("\\bनमस्ते\\b", "नमस्ते!", "नमस्तेक");
  check("^[[:alpha:]]{1,255}-[[:alpha:]]{1,200}$", "a-é", "a-1");
  check("^[[:alpha:][:punct:] ]{1,990}$", "Hello, é!", "Hello, 1!");
  check("^([^[:punct:]]{2}-){2}$", "ab-c1-", "ab-c.-");
}

static void perl_syntax_is_understood(void **state) {
  (void)state;
  check("^\\d\\D$", "7d", "dD");
  check("\\Aa\\z", "a", "Aaz");
  check("a\\Z", "a\n", "aZ");
  check("a\\tb\\n", "a\tb\n", "atbn");
  check("^\\x2e\\x{20ac}$", ".€", "a€");
  check("^\\p{Greek}\\pL\\PL$", "λé1", "aé1");
  check("^\\Q(a.\\E+$", "(a..", "(ab");
  check("(?i)^(?:é|b)$", "É", "e");
  check("^(?!test)(?=t).*(?<!x)(?<=.)$", "tea", "test");
  check("(?<=[[:alpha:]]{2})!", "ab!", "a1!");
  check("^a.+?b$", "axb", "ab");
  check("^[à-ü]$", "é", "e");
}

static void bytes_that_are_not_text_match_nothing(void **state) {
  (void)state;
  check("ERROR$", "\xff\xc3 ERROR", "ERROR\xff");
  check("^a", "a\xe2\x82", "\x80!a");
  check("a.*z", "\xed\xa0\x80xaz", "a\xffz");
  check("[^a]", "\xffz", "a\xff");
  assert_int_equal(search("a.b|a$|^b", "a\0b", 3), MSG_REGEX_NO_MATCH);
  assert_int_equal(search("b$", "a\0b", 3), MSG_REGEX_MATCH);
}

/* --- limits -------------------------------------------------------------------------------- */

static enum msg_regex_result search_copies(const char *source, const char *part, int copies) {
  msg_str text = MSG_STR_INIT;
  for (int i = 0; i < copies; i++)
    msg_str_append(&text, part);
  enum msg_regex_result result = search(source, text.s, text.n);
  msg_str_clear(&text);
  return result;
}

static void costly_searches_of_values_are_undecided(void **state) {
  (void)state;
  assert_int_equal(search_copies("^(a+)+[bc]", "a", 50), MSG_REGEX_UNDECIDED);
  assert_int_equal(search_copies("^(a|b)*[cd]", "a", 1000000), MSG_REGEX_UNDECIDED); /* Memory. */
  /* The next searches stay below the match limit of PCRE2 at each single offset. */
  assert_int_equal(search_copies("ERROR.*[0-7].{20}x", "xERROR 9", 12500), MSG_REGEX_UNDECIDED);
  assert_int_equal(search_copies("a+[bc]", "a", 100000), MSG_REGEX_UNDECIDED);
  char line[20001] = {'\n'};
  memset(line + 1, 'a', sizeof line - 2);
  assert_int_equal(search_copies("a{20000}", line, 5), MSG_REGEX_UNDECIDED);
}

static void ordinary_searches_of_long_values_are_decided(void **state) {
  (void)state;
  static const char *const SOURCES[] = {".*ERROR.*",   "(.*)disk (full|failed)",
                                        "\\bdisks\\b", "\\w+@\\w+x",
                                        "^[^!]*!",     "[0-9a-f]{64}"};
  for (size_t i = 0; i < COUNT(SOURCES); i++)
    assert_int_equal(search_copies(SOURCES[i], "INFO disk 1f is fine, Ray@x\n", 10000),
                     MSG_REGEX_NO_MATCH);
}

static void topics_are_decided_where_backtracking_is_not(void **state) {
  (void)state;
  char topic[256] = "";
  memset(topic, 'a', sizeof topic - 1);
  msg_regex *regex = compiled("(\\w+\\.?)+[#%]|-x$");
  assert_int_equal(msg_regex_search_topic(regex, topic), MSG_REGEX_NO_MATCH);
  memcpy(topic + 253, "-x", 3);
  assert_int_equal(msg_regex_search_topic(regex, topic), MSG_REGEX_MATCH);
  msg_regex_free(regex);
}

/* --- the comparison with glibc ------------------------------------------------------------- */

static uint64_t random_state = 1;

static size_t next_random(void) {
  random_state = random_state * 6364136223846793005U + 1442695040888963407U;
  return (size_t)(random_state >> 33);
}

static const char *const CHARACTERS[] = {"a", "a", "b",  "b", "A", "1",     "_", " ",
                                         "-", ".", "\\", "]", "[", ")",     ":", "é",
                                         "É", "€", "٣",  "े",  "²", "\u00a0"};
static const char *const CLASS_NAMES[] = {"alnum", "alpha", "blank", "cntrl", "digit", "graph",
                                          "lower", "print", "punct", "space", "upper", "xdigit"};

static void append_bracket(msg_str *source) {
  static const char *const MEMBERS[] = {"a", "b", "\\", "]", "-",   "-",   "^",     ".",    ":",
                                        "[", "d", "é",  "€", "a-z", "+-a", "[.-.]", "[=a=]"};
  msg_str_append(source, next_random() % 3 ? "[" : "[^");
  for (size_t n = 1 + next_random() % 3; n > 0; n--) {
    if (next_random() % 4)
      msg_str_append(source, PICK(MEMBERS));
    else
      msg_str_appendf(source, "[:%s:]", PICK(CLASS_NAMES));
  }
  msg_str_append(source, "]");
}

/* Anchors stay outside groups, because glibc loses them when it repeats a group. */
static void append_expression(msg_str *source, int depth) { // NOLINT(misc-no-recursion)
  static const char *const ATOMS[] = {"a",    "a",   "b",   ".",   ".",   "é",   " ",   "-",
                                      "]",    "}",   "#",   "\\w", "\\W", "\\s", "\\S", "\\.",
                                      "\\\\", "\\[", "\\-", "\\)", "\\é", "\\_"};
  static const char *const ANCHORS[] = {"\\b", "\\<", "\\>", "\\`", "\\'"};
  static const char *const REPEATS[] = {"*",    "+",     "?",   "{2}", "{,2}",
                                        "{1,}", "{1,2}", "{0}", "{,}"};
  for (size_t n = 1 + next_random() % 3; n > 0; n--) {
    size_t kind = next_random() % 12;
    if (kind == 0) {
      msg_str_append(source, "|");
      continue;
    }
    if (kind == 1 && depth == 0) {
      msg_str_append(source, PICK(ANCHORS));
      continue;
    }
    if (kind < 4 && depth < 2) {
      msg_str_append(source, "(");
      append_expression(source, depth + 1);
      msg_str_append(source, ")");
    } else if (kind < 7) {
      append_bracket(source);
    } else {
      msg_str_append(source, PICK(ATOMS));
    }
    if (next_random() % 3 == 0)
      msg_str_append(source, PICK(REPEATS));
  }
}

static void compare(const char *source, const regex_t *reference, size_t found[2]) {
  char slow_source[1024];
  snprintf(slow_source, sizeof slow_source, EXPONENTIAL "%s", source);
  msg_regex *regex = compiled(source), *slow = compiled(slow_source);
  for (int i = 0; i < 20; i++) {
    msg_str text = MSG_STR_INIT;
    msg_str_append(&text, "");
    for (size_t n = next_random() % 6; n > 0; n--)
      msg_str_append(&text, next_random() % 12 ? PICK(CHARACTERS) : "\n");
    bool matches = regexec(reference, text.s, 0, NULL, 0) == 0;
    enum msg_regex_result expected = matches ? MSG_REGEX_MATCH : MSG_REGEX_NO_MATCH;
    if (msg_regex_search_value(regex, text.s, text.n) != expected)
      fail_msg("'%s' on '%s' is not %d", source, text.s, matches);
    if (i < 2 && msg_regex_search_topic(slow, text.s) != expected)
      fail_msg("'%s' on '%s' is not %d without backtracking", source, text.s, matches);
    found[matches]++;
    msg_str_clear(&text);
  }
  msg_regex_free(regex);
  msg_regex_free(slow);
}

static void use_glibc_in_utf8(void) {
  not_on_windows("It compares with glibc.");
#ifndef __GLIBC__
  skip();
#endif
  assert_non_null(setlocale(LC_CTYPE, "C.UTF-8"));
}

static void random_expressions_agree_with_regcomp(void **state) {
  (void)state;
  use_glibc_in_utf8();
  size_t found[2] = {0};
  for (int i = 0; i < scaled(2000); i++) {
    msg_str source = MSG_STR_INIT;
    msg_str_append(&source, next_random() % 2 ? "^" : "");
    append_expression(&source, 0);
    msg_str_append(&source, next_random() % 2 ? "$" : "");
    regex_t reference;
    if (regcomp(&reference, source.s, REG_EXTENDED | REG_NOSUB) == 0) {
      compare(source.s, &reference, found);
      regfree(&reference);
    }
    msg_str_clear(&source);
  }
  assert_true(found[false] > (size_t)scaled(5000) && found[true] > (size_t)scaled(5000));
}

/* These blocks are complete in Unicode, so the versions of the two libraries hardly matter. */
static void classes_agree_with_regcomp(void **state) {
  (void)state;
  use_glibc_in_utf8();
  static const wchar_t BLOCKS[][2] = {{1, 0x24f},     {0x400, 0x4ff},   {0x660, 0x669},
                                      {0x900, 0x97f}, {0x2000, 0x2064}, {0x3000, 0x303f}};
  for (size_t i = 0; i < COUNT(CLASS_NAMES); i++) {
    char source[16];
    snprintf(source, sizeof source, "[[:%s:]]", CLASS_NAMES[i]);
    regex_t reference;
    assert_int_equal(regcomp(&reference, source, REG_EXTENDED | REG_NOSUB), 0);
    msg_regex *regex = compiled(source);
    for (size_t block = 0; block < COUNT(BLOCKS); block++) {
      for (wchar_t c = BLOCKS[block][0]; c <= BLOCKS[block][1]; c++) {
        char text[8];
        assert_true(snprintf(text, sizeof text, "%lc", c) > 0);
        bool expected = regexec(&reference, text, 0, NULL, 0) == 0;
        if ((msg_regex_search_topic(regex, text) == MSG_REGEX_MATCH) != expected)
          fail_msg("%s on U+%04X is not %d", source, (unsigned)c, expected);
      }
    }
    msg_regex_free(regex);
    regfree(&reference);
  }
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(posix_syntax_keeps_its_meaning),
      cmocka_unit_test(perl_syntax_is_understood),
      cmocka_unit_test(bytes_that_are_not_text_match_nothing),
      cmocka_unit_test(costly_searches_of_values_are_undecided),
      cmocka_unit_test(ordinary_searches_of_long_values_are_decided),
      cmocka_unit_test(topics_are_decided_where_backtracking_is_not),
      cmocka_unit_test(random_expressions_agree_with_regcomp),
      cmocka_unit_test(classes_agree_with_regcomp),
  };
  return cmocka_run_group_tests(tests, NULL, NULL);
}
