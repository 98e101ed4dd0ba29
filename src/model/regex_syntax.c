#include "model/regex_syntax.h"

#include <stdlib.h>
#include <string.h>

/* A callout follows the start of the expression, each opening parenthesis and each repetition, so
 * no search can backtrack for long without one. A callout cannot be repeated, so PCRE2 also refuses
 * its own extensions that begin with "(?" or "(*", and possessive repetitions such as "a++". */
#define CALLOUT "(?C)"

#define DIGITS  "0123456789"
#define LETTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

/* The classes of PCRE2 differ from those of glibc outside ASCII, and between its own versions. */
#define ALNUM "\\p{Alphabetic}\\p{Nd}"
#define WORD  "[_" ALNUM "]"
#define BLANK "\\t \\x{1680}\\x{2000}-\\x{2006}\\x{2008}-\\x{200a}\\x{205f}\\x{3000}"
#define SPACE BLANK "\\n-\\r\\x{2028}\\x{2029}"
#define CNTRL "\\p{Cc}\\x{2028}\\x{2029}"
#define GRAPH "\\p{L}\\p{M}\\p{N}\\p{P}\\p{S}\\p{Cf}\\p{Co}\\x{a0}\\x{2007}\\x{202f}"

static const struct named_class {
  const char *name, *members, *except;
} CLASSES[] = {
    {"[:alnum:]", ALNUM, NULL},
    {"[:alpha:]", ALNUM, "\\d"},
    {"[:blank:]", BLANK, NULL},
    {"[:cntrl:]", CNTRL, NULL},
    {"[:digit:]", "\\d", NULL},
    {"[:graph:]", GRAPH, NULL},
    {"[:lower:]", "\\p{Lowercase}\\x{1c5}\\x{1c8}\\x{1cb}\\x{1f2}", NULL},
    {"[:print:]", GRAPH "\\p{Zs}", NULL},
    {"[:punct:]", GRAPH, "[" ALNUM "]"},
    {"[:space:]", SPACE, NULL},
    {"[:upper:]", "\\p{Uppercase}\\p{Lt}", NULL},
    {"[:xdigit:]", "0-9A-Fa-f", NULL},
};

/* These tokens are replaced wherever they stand outside brackets. */
static const struct token {
  const char *source, *pcre;
} TOKENS[] = {
    {"\\w", WORD},
    {"\\W", "[^_" ALNUM "]"},
    {"\\s", "[" SPACE "]"},
    {"\\S", "[^" SPACE "]"},
    {"\\b", "(?(?<=" WORD ")(?!" WORD ")|(?=" WORD "))"},
    {"\\B", "(?(?<=" WORD ")(?=" WORD ")|(?!" WORD "))"},
    {"\\<", "(?<!" WORD ")(?=" WORD ")"},
    {"\\>", "(?<=" WORD ")(?!" WORD ")"},
    {"\\`", "^"},
    {"\\'", "$"},
    {"\\A", "^"},
    {"\\z", "$"},
    {"\\Z", "(?=\\n?$)"},
    {"(?i)", "(?i)"},
};

/* The empty text comes last, because it is the plain group. */
static const char *const GROUP_KINDS[] = {"?:", "?=", "?!", "?<=", "?<!", ""};

typedef struct translator {
  const char *at;
  bool strict;
  int open_groups;
  msg_regex_translation *out;
  msg_err *err;
} translator;

static bool is_one_of(char c, const char *set) {
  return c != '\0' && strchr(set, c);
}

/* Moves past `text` if it comes next. */
static bool skip(translator *t, const char *text) {
  size_t n = strlen(text);
  if (strncmp(t->at, text, n) != 0)
    return false;
  t->at += n;
  return true;
}

static void copy(translator *t, size_t n) {
  msg_str_appendn(&t->out->pcre, t->at, n);
  t->at += n;
}

/* Copies the next character so that it stands for itself, inside or outside brackets. */
static void copy_literal(translator *t, msg_str *to) {
  size_t n = msg_utf8_sequence(t->at, strlen(t->at));
  if (n == 1 && !is_one_of(*t->at, LETTERS DIGITS))
    msg_str_append(to, "\\");
  msg_str_appendn(to, t->at, n);
  t->at += n;
}

/* --- bracket expressions ------------------------------------------------------------------- */

/* Copies one character, which may be written as [.x.] or [=x=]. */
static int copy_member(translator *t, msg_str *members) {
  if (t->at[0] == '[' && is_one_of(t->at[1], ".=")) {
    const char close[] = {t->at[1], ']', '\0'};
    t->at += 2;
    copy_literal(t, members);
    if (!skip(t, close))
      return msg_err_set(t->err, MSG_INVALID, "'[%c' needs one character and then '%s'", close[0],
                         close);
    return MSG_OK;
  }
  /* POSIX reads [\d] as a backslash or a d, which is rarely what its author wants. */
  if (t->strict && t->at[0] == '\\' && is_one_of(t->at[1], LETTERS)) {
    size_t backslashes = 1;
    while (*(t->at - backslashes) == '\\') /* The opening bracket ends this loop. */
      backslashes++;
    if (backslashes % 2 == 1)
      return msg_err_set(t->err, MSG_INVALID,
                         "\\%c between brackets is not an escape; use a class such as [:digit:], "
                         "[:alnum:] or [:space:] there",
                         t->at[1]);
  }
  copy_literal(t, members);
  return MSG_OK;
}

/* Copies a character, a range or a named class. PCRE2 cannot subtract between brackets, so a class
 * with exceptions becomes one of the `alternatives`. */
static int copy_bracket_item(translator *t, msg_str *members, msg_str *alternatives) {
  for (const struct named_class *c = CLASSES; c < CLASSES + sizeof CLASSES / sizeof *c; c++) {
    if (!skip(t, c->name))
      continue;
    if (c->except)
      msg_str_appendf(alternatives, "|(?!%s)[%s]", c->except, c->members);
    else
      msg_str_append(members, c->members);
    return MSG_OK;
  }
  if (skip(t, "[:"))
    return msg_err_set(t->err, MSG_INVALID, "'[:' does not begin a known class");
  int rc = copy_member(t, members);
  if (rc != MSG_OK || t->at[0] != '-' || t->at[1] == ']' || t->at[1] == '\0')
    return rc;
  t->at++;
  msg_str_append(members, "-");
  return copy_member(t, members);
}

static int translate_bracket(translator *t) {
  msg_str members = MSG_STR_INIT, alternatives = MSG_STR_INIT;
  bool negated = skip(t, "^");
  int rc;
  do { /* A ']' that comes first is a member. */
    rc = *t->at ? copy_bracket_item(t, &members, &alternatives)
                : msg_err_set(t->err, MSG_INVALID, "a '[' is not closed");
  } while (rc == MSG_OK && !skip(t, "]"));

  const char *listed = members.s ? members.s : "";
  char test = negated ? '!' : '=';
  size_t name = t->out->pcre.n;
  /* PCRE2 copies a group for each count of a repetition, until the code is too large. A call of the
   * group is much smaller. */
  if (alternatives.s && *t->at == '{')
    msg_str_appendf(&t->out->pcre, "(?<c%zu>(?%c[%s]%s).){0}(?&c%zu)", name, test, listed,
                    alternatives.s, name);
  else if (alternatives.s)
    msg_str_appendf(&t->out->pcre, "(?:(?%c[%s]%s).)", test, listed, alternatives.s);
  else
    msg_str_appendf(&t->out->pcre, "[%s%s]", negated ? "^" : "", listed);
  t->out->pcre.nomem |= members.nomem || alternatives.nomem;
  msg_str_clear(&members);
  msg_str_clear(&alternatives);
  return rc;
}

/* --- everything outside brackets ----------------------------------------------------------- */

/* Returns the length of the escape at `at` if PCRE2 reads it as we do, and otherwise 0. */
static size_t perl_escape_length(const char *at) {
  if (is_one_of(at[1], "pPx") && at[2] == '{' && strchr(at, '}'))
    return strcspn(at, "}") + 1;
  if ((is_one_of(at[1], "pP") && is_one_of(at[2], "CLMNPSZ")) ||
      (at[1] == 'x' && is_one_of(at[2], DIGITS "ABCDEFabcdef")))
    return 3;
  return is_one_of(at[1], "dDhHvVNRXfnrt") ? 2 : 0;
}

static int translate_escape(translator *t) {
  size_t length = perl_escape_length(t->at);
  if (length > 0) {
    copy(t, length);
    return MSG_OK;
  }
  if (skip(t, "\\Q")) {
    while (*t->at && !skip(t, "\\E"))
      copy_literal(t, &t->out->pcre);
    return MSG_OK;
  }
  char escaped = *++t->at;
  if (escaped == '\0')
    return msg_err_set(t->err, MSG_INVALID, "it ends with a backslash");
  if (escaped >= '1' && escaped <= '9')
    return msg_err_set(t->err, MSG_INVALID, "the back-reference \\%c is not supported", escaped);
  if (t->strict && is_one_of(escaped, LETTERS))
    return msg_err_set(t->err, MSG_INVALID, "\\%c is not a known escape", escaped);
  copy_literal(t, &t->out->pcre);
  return MSG_OK;
}

static int translate_repetition(translator *t) {
  if (skip(t, "{")) {
    size_t least = strspn(t->at, DIGITS), n = least;
    if (t->at[n] == ',')
      n += 1 + strspn(t->at + n + 1, DIGITS);
    if (n == 0 || t->at[n] != '}')
      return msg_err_set(t->err, MSG_INVALID,
                         "a '{' does not begin a repetition; write \\{ for the character");
    unsigned long copies = strtoul(t->at, NULL, 10);
    if (copies > t->out->most_copies)
      t->out->most_copies = copies;
    msg_str_append(&t->out->pcre, least > 0 ? "{" : "{0"); /* {,m} means {0,m}. */
    copy(t, n);
  }
  copy(t, t->at[1] == '?' ? 2 : 1); /* A further '?' makes the repetition lazy. */
  msg_str_append(&t->out->pcre, CALLOUT);
  return MSG_OK;
}

static int translate_next(translator *t) {
  for (const struct token *k = TOKENS; k < TOKENS + sizeof TOKENS / sizeof *k; k++) {
    if (skip(t, k->source)) {
      msg_str_append(&t->out->pcre, k->pcre);
      return MSG_OK;
    }
  }
  if (*t->at == '\\')
    return translate_escape(t);
  if (skip(t, "["))
    return translate_bracket(t);
  if (is_one_of(*t->at, "*+?{"))
    return translate_repetition(t);
  if (skip(t, "(")) {
    const char *const *kind = GROUP_KINDS;
    while (!skip(t, *kind))
      kind++;
    msg_str_appendf(&t->out->pcre, "(%s" CALLOUT, *kind);
    t->open_groups++;
  } else if (*t->at == ')' && t->open_groups > 0) { /* Any other ')' stands for itself. */
    copy(t, 1);
    t->open_groups--;
  } else if (is_one_of(*t->at, "^$.|")) {
    copy(t, 1);
  } else {
    copy_literal(t, &t->out->pcre);
  }
  return MSG_OK;
}

int msg_regex_translate(const char *source, bool strict, msg_regex_translation *out, msg_err *err) {
  translator t = {.at = source, .strict = strict, .out = out, .err = err};
  *out = (msg_regex_translation){.pcre = MSG_STR_INIT};
  /* Each build of PCRE2 has its own default for what a newline is. */
  msg_str_append(&out->pcre, "(*LF)(*BSR_UNICODE)" CALLOUT);
  while (*t.at) {
    int rc = translate_next(&t);
    if (rc != MSG_OK)
      return rc;
  }
  return out->pcre.nomem ? msg_err_nomem(err) : MSG_OK;
}
