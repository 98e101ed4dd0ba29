#include "store/mongo/format/document_json.h"

#include <errno.h>
#include <float.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "base/real.h"
#include "store/mongo/format/json_reader.h"

#define DEPTH_MAX 80 /* the server takes 100 levels */

/* ---- text to BSON ---- */

/* BSON strings are UTF-8 and may hold NUL. */
static bool is_bson_string(const char *s, size_t n) {
  for (size_t i = 0, len; i < n; i += len) {
    len = (unsigned char)s[i] < 0x80 ? 1 : msg_utf8_sequence(s + i, n - i);
    if (len == 0)
      return false;
  }
  return true;
}

static unsigned hex4(msg_json_reader *r) {
  unsigned v = 0;
  for (int i = 0; i < 4; i++) {
    char c = *r->at;
    unsigned d = c >= '0' && c <= '9'   ? (unsigned)(c - '0')
                 : c >= 'a' && c <= 'f' ? (unsigned)(c - 'a' + 10)
                 : c >= 'A' && c <= 'F' ? (unsigned)(c - 'A' + 10)
                                        : 16;
    if (d == 16) {
      r->failed = true;
      return 0;
    }
    v = v * 16 + d;
    r->at++;
  }
  return v;
}

static void append_utf8(msg_str *s, unsigned c) {
  char b[4];
  size_t n = c < 0x80 ? 1 : c < 0x800 ? 2 : c < 0x10000 ? 3 : 4;
  static const unsigned char first[] = {0, 0, 0xC0, 0xE0, 0xF0};
  for (size_t i = n; i-- > 1; c >>= 6)
    b[i] = (char)(0x80 | (c & 0x3F));
  b[0] = (char)(n == 1 ? c : first[n] | c);
  msg_str_appendn(s, b, n);
}

/* After the backslash and the 'u'. */
static void read_unicode(msg_json_reader *r, msg_str *out) {
  unsigned c = hex4(r);
  if (c >= 0xD800 && c < 0xDC00 && r->at[0] == '\\' && r->at[1] == 'u') {
    msg_json_reader ahead = {.at = r->at + 2};
    unsigned low = hex4(&ahead);
    if (!ahead.failed && low >= 0xDC00 && low < 0xE000) {
      r->at = ahead.at;
      c = 0x10000 + ((c - 0xD800) << 10) + (low - 0xDC00);
    }
  }
  append_utf8(out, c);
}

static void read_escape(msg_json_reader *r, msg_str *out) {
  static const char from[] = "\"\\/bfnrt", to[] = "\"\\/\b\f\n\r\t";
  const char *known = *r->at ? strchr(from, *r->at) : NULL;
  if (known) {
    msg_str_appendn(out, &to[known - from], 1);
    r->at++;
  } else if (*r->at == 'u') {
    r->at++;
    read_unicode(r, out);
  } else {
    r->failed = true;
  }
}

static void unescape(msg_json_reader *r, msg_str *out) {
  while (!r->failed && *r->at != '"') {
    size_t n = strcspn(r->at, "\"\\");
    msg_str_appendn(out, r->at, n);
    r->at += n;
    if (*r->at == '\\') {
      r->at++;
      read_escape(r, out);
    } else if (*r->at == '\0') {
      r->failed = true;
    }
  }
  if (out->nomem)
    r->failed = r->nomem = true;
}

/* A string without escapes needs no memory, so a template cannot fail for the lack of it. */
static void read_string(msg_json_reader *r, msg_json_string *out) {
  if (!msg_mongo_json_take(r, '"')) {
    r->failed = true;
    return;
  }
  size_t n = strcspn(r->at, "\"\\");
  if (r->at[n] == '"') {
    out->s = r->at;
    r->at += n;
  } else {
    unescape(r, &out->unescaped);
    out->s = out->unescaped.s;
    n = out->unescaped.n;
  }
  out->n = (int)n;
  r->at += !r->failed;
  if (!r->failed && !is_bson_string(out->s, n))
    msg_mongo_json_refuse(r, "a string with an unpaired surrogate or invalid UTF-8");
}

/* Is `d` the number that the `n` bytes of `text` spell? A real of up to 17 digits is taken to mean
 * the nearest double. An integer or a longer real must agree with the double in every digit. */
static bool double_keeps(const char *text, size_t n, bool whole, double d) {
  enum { DIGITS_MAX = 64 };
  char digits[DIGITS_MAX], printed[2 * DIGITS_MAX];
  int count = 0, significant = 0;
  for (size_t i = 0; i < n && text[i] != 'e' && text[i] != 'E'; i++) {
    if (text[i] < '0' || (text[i] == '0' && count == 0)) /* A sign, the point or a leading zero. */
      continue;
    if (count < DIGITS_MAX)
      digits[count++] = text[i];
    else if (text[i] != '0')
      return false;
    if (text[i] != '0')
      significant = count;
  }
  if (d == 0)
    return significant == 0;
  if (!whole && significant <= DBL_DECIMAL_DIG)
    return true;
  snprintf(printed, sizeof printed, "%.*e", significant - 1, d);
  int same = 0;
  for (const char *p = printed; *p && same < significant; p++)
    if (*p >= '0' && *p <= '9' && *p != digits[same++])
      return false;
  return same == significant;
}

static void read_number(msg_json_reader *r, bson_t *doc, const char *key, int len) {
  size_t n = strspn(r->at, "+-0123456789.eE");
  char *end = NULL;
  if (n == 0) {
    r->failed = true;
    return;
  }
  bool whole = strspn(r->at, "+-0123456789") == n;
  errno = 0;
  long long i = strtoll(r->at, &end, 10);
  if (whole && end == r->at + n && errno != ERANGE) {
    if (i >= INT32_MIN && i <= INT32_MAX)
      bson_append_int32(doc, key, len, (int32_t)i);
    else
      bson_append_int64(doc, key, len, i);
  } else {
    double d = msg_real_parse(r->at, &end);
    bson_append_double(doc, key, len, d);
    if (end != r->at + n)
      r->failed = true;
    else if (!double_keeps(r->at, n, whole, d))
      msg_mongo_json_refuse(r, "a number that fits neither a 64-bit integer nor a double");
  }
  r->at += n;
}

bool msg_mongo_json_take_word(msg_json_reader *r, const char *word) {
  if (msg_mongo_json_peek(r) != *word || strncmp(r->at, word, strlen(word)) != 0)
    return false;
  r->at += strlen(word);
  return true;
}

void msg_mongo_json_read_key(msg_json_reader *r, msg_json_container *to, msg_json_string *key) {
  if (to->is_array) {
    key->n = (int)bson_uint32_to_string(to->n++, &key->s, key->digits, sizeof key->digits);
    return;
  }
  read_string(r, key);
  if (key->n == 0)
    msg_mongo_json_refuse(r, "an empty key"); /* libmongoc would refuse the whole batch for it. */
  else if (key->unescaped.s && memchr(key->s, 0, (size_t)key->n))
    msg_mongo_json_refuse(r, "a key with a NUL character");
  r->failed = r->failed || !msg_mongo_json_take(r, ':');
}

void msg_mongo_json_read_items(msg_json_reader *r, msg_json_container *to) {
  const char close = to->is_array ? ']' : '}';
  r->failed = r->failed || !msg_mongo_json_take(r, to->is_array ? '[' : '{');
  if (r->failed || msg_mongo_json_take(r, close))
    return;
  if (to->depth > DEPTH_MAX) {
    msg_mongo_json_refuse(r, "more than 80 levels of nesting");
    return;
  }
  do
    r->read_item(r, to);
  while (!r->failed && msg_mongo_json_take(r, ','));
  r->failed = r->failed || !msg_mongo_json_take(r, close);
}

static void read_text(msg_json_reader *r, bson_t *doc, const char *key, int len) {
  msg_json_string text = {0};
  read_string(r, &text);
  if (!r->failed)
    bson_append_utf8(doc, key, len, text.s, text.n);
  msg_str_clear(&text.unescaped);
}

static void read_word(msg_json_reader *r, bson_t *doc, const char *key, int len) {
  if (msg_mongo_json_take_word(r, "true"))
    bson_append_bool(doc, key, len, true);
  else if (msg_mongo_json_take_word(r, "false"))
    bson_append_bool(doc, key, len, false);
  else if (msg_mongo_json_take_word(r, "null"))
    bson_append_null(doc, key, len);
  else
    read_number(r, doc, key, len);
}

void msg_mongo_json_read_value(msg_json_reader *r, msg_json_container *to,
                               const msg_json_string *key) {
  bson_t child;
  const char next = msg_mongo_json_peek(r);
  if (next == '{') {
    bson_append_document_begin(to->doc, key->s, key->n, &child);
    msg_mongo_json_read_items(r, &(msg_json_container){&child, false, 0, to->depth + 1});
    bson_append_document_end(to->doc, &child);
  } else if (next == '[') {
    bson_append_array_begin(to->doc, key->s, key->n, &child);
    msg_mongo_json_read_items(r, &(msg_json_container){&child, true, 0, to->depth + 1});
    bson_append_array_end(to->doc, &child);
  } else if (next == '"') {
    read_text(r, to->doc, key->s, key->n);
  } else {
    read_word(r, to->doc, key->s, key->n);
  }
}

/* ---- BSON to text ---- */

typedef struct writer {
  msg_str *out;
  bool is_exact;               /* It writes for msg_mongo_json_append_exact. */
  msg_mongo_form_test is_form; /* This may be NULL. */
  bool has_loss; /* With `is_form`: msg_mongo_json_append would give the text other types. */
} writer;

static void write_value(writer *w, const bson_iter_t *it);

/* A byte that is not UTF-8 becomes U+FFFD. The exact text keeps it in an unpaired surrogate, so
 * that a copy is refused. */
static void write_string(writer *w, const char *s, size_t n) {
  msg_str *out = w->out;
  size_t from = 0;
  msg_str_append(out, "\"");
  for (size_t i = 0; i < n; i++) {
    unsigned char c = (unsigned char)s[i];
    size_t len = c < 0x80 ? 1 : msg_utf8_sequence(s + i, n - i);
    if (len > 0 && c >= 0x20 && c != '"' && c != '\\') {
      i += len - 1;
      continue;
    }
    msg_str_appendn(out, s + from, i - from);
    from = i + 1;
    w->has_loss |= len == 0;
    static const char letters[] = "btn?fr"; /* 8 to 13 */
    if (c == '"' || c == '\\')
      msg_str_appendf(out, "\\%c", c);
    else if (c >= 8 && c <= 13 && c != 11)
      msg_str_appendf(out, "\\%c", letters[c - 8]);
    else
      msg_str_appendf(out, "\\u%04x", len ? c : w->is_exact ? 0xDC00U + c : 0xFFFDU);
  }
  msg_str_appendn(out, s + from, n - from);
  msg_str_append(out, "\"");
}

/* Append `prefix` as it is, then `s` as a JSON string. */
static void write_member(writer *w, const char *prefix, const char *s, size_t n) {
  msg_str_append(w->out, prefix);
  write_string(w, s ? s : "", n);
}

static void write_double(writer *w, double d) {
  msg_real_text text = msg_real_format(d);
  w->has_loss |= __builtin_isnan(d) != 0;
  msg_str_append(w->out, __builtin_isnan(d) ? "{\"$numberDouble\":\"NaN\"}" : text.s);
}

static void write_long(writer *w, int64_t i) {
  w->has_loss |= i >= INT32_MIN && i <= INT32_MAX;
  msg_str_appendf(w->out, w->is_exact ? "{\"$numberLong\":\"%lld\"}" : "%lld", (long long)i);
}

static void write_key(writer *w, const bson_iter_t *it) {
  write_string(w, bson_iter_key(it), bson_iter_key_len(it));
  msg_str_append(w->out, ":");
}

/* `it` is NULL for a document that cannot be read. */
static void write_children(writer *w, bson_iter_t *it, bool keys) {
  msg_str_append(w->out, keys ? "{" : "[");
  for (bool first = true; it && bson_iter_next(it); first = false) {
    msg_str_append(w->out, first ? "" : ",");
    if (keys)
      write_key(w, it);
    write_value(w, it);
  }
  msg_str_append(w->out, keys ? "}" : "]");
}

static void write_container(writer *w, const bson_iter_t *it) {
  bson_iter_t child;
  write_children(w, bson_iter_recurse(it, &child) ? &child : NULL, BSON_ITER_HOLDS_DOCUMENT(it));
}

bool msg_mongo_json_has_dollar_key(const bson_iter_t *document) {
  uint32_t n = 0;
  const uint8_t *bytes = NULL;
  bson_iter_document(document, &n, &bytes);
  return n > 5 && bytes[5] == '$'; /* The key follows the document's size and a type. */
}

/* Writes a document that could be taken for a form. */
static void write_dollar_document(writer *w, const bson_iter_t *it) {
  if (w->is_form && !w->has_loss)
    w->has_loss = w->is_form(it, &w->out->nomem);
  msg_str_append(w->out, w->is_exact ? "{\"$document\":" : "");
  write_container(w, it);
  msg_str_append(w->out, w->is_exact ? "}" : "");
}

static void write_binary(msg_str *out, const void *bytes, size_t n, bson_subtype_t subtype) {
  msg_str_append(out, "{\"$binary\":\"");
  msg_str_append_base64(out, bytes, n);
  if (subtype != BSON_SUBTYPE_BINARY)
    msg_str_appendf(out, "\",\"$type\":\"%02x", (unsigned)subtype);
  msg_str_append(out, "\"}");
}

static void write_decimal(writer *w, const bson_iter_t *it) {
  char text[BSON_DECIMAL128_STRING];
  bson_decimal128_t decimal;
  bson_iter_decimal128(it, &decimal);
  bson_decimal128_to_string(&decimal, text);
  const bool is_finite = !strpbrk(text, "NI"); /* NaN or Infinity */
  w->has_loss |= is_finite;
  msg_str_appendf(w->out, is_finite && !w->is_exact ? "%s" : "{\"$numberDecimal\":\"%s\"}", text);
}

/* Write a type that JSON lacks as an object of Extended JSON. */
static void write_tagged(writer *w, const bson_iter_t *it) {
  msg_str *out = w->out;
  char hex[25];
  const char *s, *options;
  const uint8_t *scope;
  const bson_oid_t *oid;
  uint32_t n, scope_bytes, seconds, increment;
  bson_iter_t child;
  w->has_loss |= !BSON_ITER_HOLDS_OID(it) && !BSON_ITER_HOLDS_DATE_TIME(it);
  msg_str_append(out, "{");
  switch (bson_iter_type(it)) {
  case BSON_TYPE_OID:
    bson_oid_to_string(bson_iter_oid(it), hex);
    msg_str_appendf(out, "\"$oid\":\"%s\"", hex);
    break;
  case BSON_TYPE_DATE_TIME:
    msg_str_appendf(out, "\"$date\":%lld", (long long)bson_iter_date_time(it));
    break;
  case BSON_TYPE_TIMESTAMP:
    bson_iter_timestamp(it, &seconds, &increment);
    msg_str_appendf(out, "\"$timestamp\":{\"t\":%u,\"i\":%u}", seconds, increment);
    break;
  case BSON_TYPE_REGEX:
    s = bson_iter_regex(it, &options);
    write_member(w, "\"$regularExpression\":{\"pattern\":", s, strlen(s));
    write_member(w, ",\"options\":", options, strlen(options));
    msg_str_append(out, "}");
    break;
  case BSON_TYPE_SYMBOL:
    s = bson_iter_symbol(it, &n);
    write_member(w, "\"$symbol\":", s, n);
    break;
  case BSON_TYPE_CODE:
    s = bson_iter_code(it, &n);
    write_member(w, "\"$code\":", s, n);
    break;
  case BSON_TYPE_CODEWSCOPE:
    s = bson_iter_codewscope(it, &n, &scope_bytes, &scope);
    write_member(w, "\"$code\":", s, n);
    msg_str_append(out, ",\"$scope\":");
    write_children(w, bson_iter_init_from_data(&child, scope, scope_bytes) ? &child : NULL, true);
    break;
  case BSON_TYPE_DBPOINTER:
    bson_iter_dbpointer(it, &n, &s, &oid);
    bson_oid_to_string(oid, hex);
    write_member(w, "\"$dbPointer\":{\"$ref\":", s, n);
    msg_str_appendf(out, ",\"$id\":{\"$oid\":\"%s\"}}", hex);
    break;
  case BSON_TYPE_MINKEY: msg_str_append(out, "\"$minKey\":1"); break;
  case BSON_TYPE_MAXKEY: msg_str_append(out, "\"$maxKey\":1"); break;
  default: msg_str_append(out, "\"$undefined\":true"); break;
  }
  msg_str_append(out, "}");
}

static void write_value(writer *w, const bson_iter_t *it) {
  msg_str *out = w->out;
  uint32_t n;
  const char *s;
  const uint8_t *bytes;
  bson_subtype_t subtype;
  switch (bson_iter_type(it)) {
  case BSON_TYPE_UTF8:
    s = bson_iter_utf8(it, &n);
    if (w->is_exact || is_bson_string(s, n)) {
      write_string(w, s, n);
    } else {
      w->has_loss = true;
      write_binary(out, s, n, BSON_SUBTYPE_BINARY);
    }
    break;
  case BSON_TYPE_BINARY:
    bson_iter_binary(it, &subtype, &n, &bytes);
    write_binary(out, bytes, n, subtype);
    break;
  case BSON_TYPE_DOCUMENT:
    (msg_mongo_json_has_dollar_key(it) ? write_dollar_document : write_container)(w, it);
    break;
  case BSON_TYPE_ARRAY: write_container(w, it); break;
  case BSON_TYPE_DECIMAL128: write_decimal(w, it); break;
  case BSON_TYPE_BOOL: msg_str_append(out, bson_iter_bool(it) ? "true" : "false"); break;
  case BSON_TYPE_INT32: msg_str_appendf(out, "%d", (int)bson_iter_int32(it)); break;
  case BSON_TYPE_INT64: write_long(w, bson_iter_int64(it)); break;
  case BSON_TYPE_DOUBLE: write_double(w, bson_iter_double(it)); break;
  case BSON_TYPE_NULL: msg_str_append(out, "null"); break;
  default: write_tagged(w, it); break;
  }
}

void msg_mongo_json_value(msg_str *out, const bson_iter_t *it) {
  write_value(&(writer){.out = out}, it);
}

bool msg_mongo_json_content(msg_str *out, const bson_iter_t *it, msg_mongo_form_test is_form) {
  writer w = {.out = out, .is_form = is_form};
  (BSON_ITER_HOLDS_DOCUMENT(it) ? write_container : write_value)(&w, it);
  return w.has_loss;
}

void msg_mongo_json_exact_member(msg_str *out, const bson_iter_t *it) {
  writer w = {.out = out, .is_exact = true};
  write_key(&w, it);
  write_value(&w, it);
}
