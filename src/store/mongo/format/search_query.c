#include "store/mongo/format/search_query.h"

#include <string.h>

#include "base/str.h"
#include "model/json.h"
#include "store/mongo/format/template.h"

/* A longer search is cut, which only admits more documents. */
enum { EXPRESSIONS_MAX = 12, CHARS_MAX = 64 };

/* Adds a regular expression that the value must match, and clears it. */
static void require(bson_t *all, msg_str *regex) {
  if (regex->n > 0 && !regex->nomem && bson_count_keys(all) < EXPRESSIONS_MAX)
    MSG_BSON_APPEND(all, [{"value": {"$regex": Text(regex->s)}}]);
  msg_str_clear(regex);
}

/* No character of a user's text gets into an expression except by its number. */
static void append_char(msg_str *regex, int32_t c) {
  msg_str_appendf(regex, "\\x{%x}", (unsigned)c);
}

/* --- LIKE and GLOB --------------------------------------------------------------------------- */

/* `at` is behind the opening bracket of a set, whose first member may be a closing one. */
static const char *skip_set(const char *at) {
  at += *at == '^';
  at += *at == ']';
  at += strcspn(at, "]");
  return at + (*at == ']');
}

static void add_pattern(bson_t *all, const char *pattern, bool is_glob) {
  msg_str regex = MSG_STR_INIT;
  size_t length = 0;
  for (const char *at = pattern; *at;) {
    const bool is_first = at == pattern;
    const int32_t c = msg_utf8_next(&at);
    if (c < 0) /* SQLite may take the next bytes as a part of this character. */
      break;
    if (is_glob && c == '[')
      at = skip_set(at);
    /* SQLite reads the last three characters of Unicode's first plane as the same. */
    if ((c < 0x80 && strchr(is_glob ? "*?[" : "%_", c)) || (c >= 0xFFFD && c <= 0xFFFF)) {
      require(all, &regex);
      length = 0;
    } else if (length++ < CHARS_MAX) {
      if (length == 1)
        msg_str_appendf(&regex, "%s%s", is_glob ? "" : "(?i)", is_first ? "^" : "");
      append_char(&regex, c);
    }
  }
  require(all, &regex);
}

/* --- msg_contains ---------------------------------------------------------------------------- */

/* Matches each spelling of a JSON string. Returns false if it has taken only the beginning. */
static bool append_string(msg_str *regex, const char *at) {
  msg_str_append(regex, "\"");
  at++;
  for (int32_t c, length = 0; (c = msg_json_char(&at)) != MSG_JSON_END; length++) {
    if (length == CHARS_MAX || c >= MSG_JSON_NOT_UTF8 || (c >= 0xD800 && c <= 0xDFFF))
      return false;
    msg_str_append(regex, "(?:");
    append_char(regex, c);
    if (c > 0xFFFF)
      msg_str_append(regex, "|\\\\u....\\\\u....)");
    else
      msg_str_appendf(regex, "|\\\\u(?i:%04x)%s)", (unsigned)c,
                      c < ' ' || c == '"' || c == '\\' || c == '/' ? "|\\\\." : "");
  }
  msg_str_append(regex, "\"");
  return true;
}

/* Each spelling of a number has the same digits between its leading and its trailing zeros. */
static void append_number(msg_str *regex, const char *at) {
  const msg_json_number number = msg_json_read_number(at);
  msg_str_append(regex, "[-0.]*+");
  for (at = number.digits; at < number.end && at < number.digits + CHARS_MAX; at++)
    if (*at != '.')
      msg_str_appendf(regex, "%c\\.?", *at);
  if (at == number.end)
    msg_str_append(regex, "[0.]*+(?![1-9])");
}

static void append_value(msg_str *regex, const char *value) {
  if (*value == '"')
    append_string(regex, value);
  else if (strchr("{[tfn", *value))
    append_char(regex, *value);
  else
    append_number(regex, value);
}

/* Requires each innermost value behind its key, or else behind what precedes an element. */
static void add_items(bson_t *all, const char *container) {
  for (msg_json_item item = {0};
       bson_count_keys(all) < EXPRESSIONS_MAX && msg_json_next(container, &item);) {
    if (item.key && msg_json_member(container, item.key) != item.value)
      continue;
    if (strchr("{[", *item.value) && msg_json_next(item.value, &(msg_json_item){0})) {
      add_items(all, item.value);
      continue;
    }
    msg_str regex = MSG_STR_INIT;
    if (!item.key || append_string(&regex, item.key)) {
      msg_str_append(&regex, item.key ? "\\s*+:\\s*+" : "[\\[,]\\s*+");
      append_value(&regex, item.value);
    }
    require(all, &regex);
  }
}

/* --- the query ------------------------------------------------------------------------------- */

/* The expressions decide only for a string that SQL shows as it is stored. Even "^" does not match
 * a value of another type, or a string that is not UTF-8. */
bson_t *msg_mongo_search_query(const msg_search *search, const char *type_path, bool samples) {
  msg_auto_bson *all = bson_new();
  for (size_t i = 0; search && i < search->n; i++) {
    if (search->at[i].kind == MSG_SEARCH_CONTAINS)
      add_items(all, search->at[i].text);
    else
      add_pattern(all, search->at[i].text, search->at[i].kind == MSG_SEARCH_GLOB);
  }
  if (bson_empty(all))
    return NULL;
  return MSG_BSON({"$or": [{"$and": [...Doc(all)]},
                           {"value": {"$ne": null, "$not": {"$regex": "^"}}},
                           {"value": {"$type": ["array", "symbol", "regex"]}},
                           {Name(type_path): {"$in": ["blob", "bytes", "real"]}},
                           If(samples) {"$sampleRate": 0.004}]});
}
