#include "store/mongo/format/document_types.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "store/mongo/format/document_json.h"
#include "store/mongo/format/json_reader.h"

/* --- forms ----------------------------------------------------------------------------------- */

/* A form is an object, such as {"$date": 5}, that stands for a value of another type. The functions
 * of this section get it as a document. */

static const msg_json_string ONLY_KEY = {.s = "v", .n = 1};

/* Returns false unless the `n` bytes of `text` are a number that this type holds exactly. */
static bool append_number(bson_t *doc, const msg_json_string *key, bson_type_t type,
                          const char *text, size_t n) {
  char digits[128], *end;
  bson_decimal128_t decimal;
  if ((type != BSON_TYPE_INT64 && type != BSON_TYPE_DECIMAL128) || n == 0 || n >= sizeof digits ||
      memchr(text, 0, n))
    return false;
  memcpy(digits, text, n);
  digits[n] = '\0';
  if (type == BSON_TYPE_DECIMAL128) /* libbson would let a long exponent overflow. */
    return n - strcspn(digits, "eE") < 10 && bson_decimal128_from_string(digits, &decimal) &&
           bson_append_decimal128(doc, key->s, key->n, &decimal);
  errno = 0;
  const int64_t i = strtoll(digits, &end, 10);
  return !*end && errno != ERANGE && bson_append_int64(doc, key->s, key->n, i);
}

static bool find_member(const bson_iter_t *document, const char *path, bson_iter_t *out) {
  bson_iter_t it;
  return bson_iter_recurse(document, &it) && bson_iter_find_descendant(&it, path, out);
}

static const char *text_at(const bson_iter_t *form, const char *path) {
  bson_iter_t it;
  return find_member(form, path, &it) && BSON_ITER_HOLDS_UTF8(&it) ? bson_iter_utf8(&it, NULL) : "";
}

static int64_t int_at(const bson_iter_t *form, const char *path) {
  bson_iter_t it;
  return find_member(form, path, &it) && BSON_ITER_HOLDS_INT(&it) ? bson_iter_as_int64(&it) : 0;
}

static void append_binary(bson_t *out, const bson_iter_t *form) {
  const char *text = text_at(form, "$binary");
  char *bytes = bson_malloc(strlen(text) + 1);
  const size_t n = msg_base64_decode(text, strlen(text), bytes);
  const uint8_t subtype = (uint8_t)strtoul(text_at(form, "$type"), NULL, 16);
  BSON_APPEND_BINARY(out, ONLY_KEY.s, (bson_subtype_t)subtype, (uint8_t *)bytes, (uint32_t)n);
  bson_free(bytes);
}

/* These two append what a form of this name would stand for, without checking its members.
 * libbson's JSON parser cannot do that, because it refuses our form of binary. */
static void append_common(bson_t *out, const char *name, const bson_iter_t *form) {
  const char *text = text_at(form, name);
  bson_oid_t oid;
  if (strcmp(name, "$oid") == 0 && bson_oid_is_valid(text, strlen(text))) {
    bson_oid_init_from_string(&oid, text);
    BSON_APPEND_OID(out, ONLY_KEY.s, &oid);
  } else if (strcmp(name, "$date") == 0) {
    BSON_APPEND_DATE_TIME(out, ONLY_KEY.s, int_at(form, name));
  } else if (strcmp(name, "$binary") == 0) {
    append_binary(out, form);
  }
}

static void append_special(bson_t *out, const char *name, const bson_iter_t *form) {
  const char *key = ONLY_KEY.s;
  if (strcmp(name, "$numberDouble") == 0)
    BSON_APPEND_DOUBLE(out, key, __builtin_nan(""));
  else if (strcmp(name, "$timestamp") == 0)
    BSON_APPEND_TIMESTAMP(out, key, (uint32_t)int_at(form, "$timestamp.t"),
                          (uint32_t)int_at(form, "$timestamp.i"));
  else if (strcmp(name, "$regularExpression") == 0)
    BSON_APPEND_REGEX(out, key, text_at(form, "$regularExpression.pattern"),
                      text_at(form, "$regularExpression.options"));
  else if (strcmp(name, "$symbol") == 0)
    BSON_APPEND_SYMBOL(out, key, text_at(form, name));
  else if (strcmp(name, "$code") == 0)
    BSON_APPEND_CODE(out, key, text_at(form, name));
  else if (strcmp(name, "$minKey") == 0)
    BSON_APPEND_MINKEY(out, key);
  else if (strcmp(name, "$maxKey") == 0)
    BSON_APPEND_MAXKEY(out, key);
  else if (strcmp(name, "$undefined") == 0)
    BSON_APPEND_UNDEFINED(out, key);
}

static bool read_alike(const bson_iter_t *a, const bson_iter_t *b, bool *nomem) {
  msg_str x = MSG_STR_INIT, y = MSG_STR_INIT;
  msg_mongo_json_value(&x, a);
  msg_mongo_json_value(&y, b);
  *nomem |= x.nomem || y.nomem;
  const bool is_same = !*nomem && strcmp(x.s, y.s) == 0;
  msg_str_clear(&x);
  msg_str_clear(&y);
  return is_same;
}

/* If the document is a form, this puts its value into the empty `out`. Except for numbers, which
 * read without one, a form is exactly what its value reads as. */
static bool convert(const bson_iter_t *form, bool takes_special, bson_t *out, bool *nomem) {
  bson_iter_t it;
  if (!bson_iter_recurse(form, &it) || !bson_iter_next(&it))
    return false;
  const char *name = bson_iter_key(&it);
  const bool is_long = strcmp(name, "$numberLong") == 0;
  if (is_long || strcmp(name, "$numberDecimal") == 0) {
    uint32_t n = 0;
    const char *text = BSON_ITER_HOLDS_UTF8(&it) ? bson_iter_utf8(&it, &n) : "";
    return !bson_iter_next(&it) &&
           append_number(out, &ONLY_KEY, is_long ? BSON_TYPE_INT64 : BSON_TYPE_DECIMAL128, text, n);
  }
  append_common(out, name, form);
  if (takes_special)
    append_special(out, name, form);
  return bson_iter_init_find(&it, out, ONLY_KEY.s) && read_alike(&it, form, nomem);
}

bool msg_mongo_json_is_form(const bson_iter_t *document, bool *nomem) {
  bson_t value = BSON_INITIALIZER;
  const bool is_form = convert(document, false, &value, nomem);
  bson_destroy(&value);
  return is_form;
}

/* --- reading --------------------------------------------------------------------------------- */

typedef struct reader {
  msg_json_reader json;
  bool is_exact;
} reader;

/* An object or array that is being filled, and the earlier one at the same path. */
typedef struct container {
  msg_json_container json;
  const bson_iter_t *old; /* This is NULL if there is none. */
  bson_iter_t last;       /* Keys usually keep their order, so a search of `old` begins here. */
} container;

static bool find_old(container *c, const msg_json_string *key, bson_iter_t *out) {
  *out = c->last;
  if (!bson_iter_find_w_len(out, key->s, key->n) &&
      (c->json.is_array || !bson_iter_recurse(c->old, out) ||
       !bson_iter_find_w_len(out, key->s, key->n)))
    return false;
  c->last = *out;
  return true;
}

static void read_container(reader *r, msg_json_container *to, const msg_json_string *key,
                           const bson_iter_t *old) {
  bson_t child;
  const bool is_array = msg_mongo_json_peek(&r->json) == '[';
  container c;
  c.json = (msg_json_container){&child, is_array, 0, to->depth + 1};
  c.old = old && bson_iter_type(old) == (is_array ? BSON_TYPE_ARRAY : BSON_TYPE_DOCUMENT) &&
                  bson_iter_recurse(old, &c.last)
              ? old
              : NULL;
  (is_array ? bson_append_array_begin : bson_append_document_begin)(to->doc, key->s, key->n,
                                                                    &child);
  msg_mongo_json_read_items(&r->json, &c.json);
  (is_array ? bson_append_array_end : bson_append_document_end)(to->doc, &child);
}

/* Reads the rest of {"$document": {...}}, which protects an object from being taken for a form. */
static void read_wrapped(reader *r, msg_json_container *to, const msg_json_string *key) {
  r->json.failed = !msg_mongo_json_take(&r->json, ':') || msg_mongo_json_peek(&r->json) != '{';
  if (!r->json.failed)
    read_container(r, to, key, NULL);
  r->json.failed = r->json.failed || !msg_mongo_json_take(&r->json, '}');
}

/* Appends what an object that may be a form stands for. An old string that reads as binary is not
 * kept, because the driver would refuse to write it. */
static void append_converted(reader *r, bson_t *doc, const msg_json_string *key,
                             const bson_iter_t *object, const bson_iter_t *old) {
  bson_t value = BSON_INITIALIZER;
  bson_iter_t it;
  if (old && !BSON_ITER_HOLDS_UTF8(old) && read_alike(old, object, &r->json.nomem))
    object = old;
  else if (convert(object, r->is_exact, &value, &r->json.nomem) &&
           bson_iter_init_find(&it, &value, ONLY_KEY.s))
    object = &it;
  else if (r->is_exact && msg_mongo_json_has_dollar_key(object))
    msg_mongo_json_refuse(&r->json, "an operator, or a form with \"$\" that cannot be converted");
  r->json.failed |= r->json.nomem;
  bson_append_iter(doc, key->s, key->n, object);
  bson_destroy(&value);
}

static void read_object(reader *r, msg_json_container *to, const msg_json_string *key,
                        const bson_iter_t *old) {
  msg_json_reader ahead = {.at = r->json.at + 1};
  if (msg_mongo_json_peek(&ahead) != '"' || (ahead.at[1] != '$' && ahead.at[1] != '\\')) {
    read_container(r, to, key, old);
  } else if (r->is_exact && msg_mongo_json_take_word(&ahead, "\"$document\"")) {
    r->json.at = ahead.at;
    read_wrapped(r, to, key);
  } else {
    bson_t holder = BSON_INITIALIZER;
    bson_iter_t object;
    read_container(r, &(msg_json_container){.doc = &holder, .depth = to->depth}, &ONLY_KEY, old);
    if (!r->json.failed && bson_iter_init_find(&object, &holder, ONLY_KEY.s))
      append_converted(r, to->doc, key, &object, old);
    bson_destroy(&holder);
  }
}

static void read_value(reader *r, msg_json_container *to, const msg_json_string *key,
                       const bson_iter_t *old) {
  const char next = msg_mongo_json_peek(&r->json);
  const size_t n = old ? strspn(r->json.at, "+-0123456789.eE") : 0;
  if (next == '{')
    read_object(r, to, key, old);
  else if (next == '[')
    read_container(r, to, key, old);
  else if (n > 0 && append_number(to->doc, key, bson_iter_type(old), r->json.at, n))
    r->json.at += n;
  else
    msg_mongo_json_read_value(&r->json, to, key);
}

static void read_item(msg_json_reader *json, msg_json_container *to) {
  container *c = (container *)to;
  msg_json_string key = {0};
  bson_iter_t old;
  msg_mongo_json_read_key(json, to, &key);
  if (!json->failed)
    read_value((reader *)json, to, &key, c->old && find_old(c, &key, &old) ? &old : NULL);
  if (key.unescaped.s)
    msg_str_clear(&key.unescaped);
}

static int finish(msg_json_reader *r, const char *column, const char *text, msg_err *err) {
  if (r->nomem)
    return msg_err_nomem(err);
  if (r->problem)
    return msg_err_set(err, MSG_INVALID,
                       "%s has %s, which MongoDB cannot keep: change it, or send this JSON as the "
                       "value: %s",
                       column, r->problem, msg_show(text).s);
  if (r->failed || msg_mongo_json_peek(r))
    return msg_err_set(err, MSG_INVALID, "%s is no JSON object or array that MongoDB can keep: %s",
                       column, msg_show(text).s);
  return MSG_OK;
}

int msg_mongo_json_append(bson_t *doc, const char *key, const char *text, const bson_t *types,
                          msg_err *err) {
  reader r = {.json = {.at = text, .read_item = read_item}};
  bson_iter_t old;
  r.json.failed = msg_mongo_json_peek(&r.json) != '{' && *r.json.at != '[';
  if (!r.json.failed)
    read_container(&r, &(msg_json_container){.doc = doc}, &(msg_json_string){.s = key, .n = -1},
                   types && bson_iter_init_find(&old, types, key) ? &old : NULL);
  return finish(&r.json, strcmp(key, "map_value") == 0 ? "map" : key, text, err);
}

int msg_mongo_json_append_exact(bson_t *doc, const char *text, msg_err *err) {
  reader r = {.json = {.at = text, .read_item = read_item}, .is_exact = true};
  container root = {.json.doc = doc};
  msg_mongo_json_read_items(&r.json, &root.json);
  return finish(&r.json, "extra", text, err);
}
