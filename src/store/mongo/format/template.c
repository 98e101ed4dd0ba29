#include "store/mongo/format/template.h"

#include "base/clock.h"
#include "store/mongo/format/json_reader.h"

static const char *const PLACEHOLDERS[] = {
    [MSG_TEMPLATE_TEXT] = "Text(",   [MSG_TEMPLATE_LITERAL] = "Literal(",
    [MSG_TEMPLATE_NAME] = "Name(",   [MSG_TEMPLATE_INT32] = "Int32(",
    [MSG_TEMPLATE_LONG] = "Long(",   [MSG_TEMPLATE_BOOL] = "Bool(",
    [MSG_TEMPLATE_DATE] = "Date(",   [MSG_TEMPLATE_NOW] = "Now(",
    [MSG_TEMPLATE_ID] = "ObjectId(", [MSG_TEMPLATE_IDS] = "ObjectIds(",
    [MSG_TEMPLATE_TEXTS] = "Texts(", [MSG_TEMPLATE_DOC] = "Doc(",
    [MSG_TEMPLATE_TAKE] = "Take(",   [MSG_TEMPLATE_IF] = "If("};

typedef struct reader {
  msg_json_reader json;
  const msg_template_value *next;
  bool skips; /* An If leaves out the item that is being read. */
} reader;

/* The compiler has checked the argument, so its parentheses and quotes are balanced. */
static const char *skip_argument(const char *at) {
  char quote = 0;
  for (int depth = 1; depth > 0 && *at; at++) {
    if (quote && *at == '\\')
      at++;
    else if (quote ? *at == quote : *at == '"' || *at == '\'')
      quote = quote ? 0 : *at;
    else if (!quote)
      depth += (*at == '(') - (*at == ')');
  }
  return at;
}

/* Returns the next value if the template has reached its placeholder, and otherwise NULL. */
static const msg_template_value *take_placeholder(reader *r) {
  const msg_template_value *value = r->next;
  const char *name = PLACEHOLDERS[value->kind];
  if (!name || msg_mongo_json_peek(&r->json) != *name || !msg_mongo_json_take_word(&r->json, name))
    return NULL;
  r->json.at = skip_argument(r->json.at);
  r->next = value + 1;
  return value;
}

static void append_id(bson_t *doc, const msg_json_string *key, const msg_oid *id) {
  bson_oid_t oid;
  bson_oid_init_from_data(&oid, id->b);
  bson_append_oid(doc, key->s, key->n, &oid);
}

static void append_items(reader *r, msg_json_container *to, const msg_template_value *v) {
  msg_json_string key = {0};
  bson_iter_t it;
  if (v->kind == MSG_TEMPLATE_DOC || v->kind == MSG_TEMPLATE_TAKE) {
    for (bool any = v->doc && bson_iter_init(&it, v->doc); any && bson_iter_next(&it);) {
      if (to->is_array)
        msg_mongo_json_read_key(&r->json, to, &key);
      bson_append_iter(to->doc, key.s, key.n, &it); /* Without a key, a member keeps its own. */
    }
  } else if (to->is_array && (v->kind == MSG_TEMPLATE_IDS || v->kind == MSG_TEMPLATE_TEXTS)) {
    for (size_t i = 0; i < v->n; i++) {
      msg_mongo_json_read_key(&r->json, to, &key);
      if (v->kind == MSG_TEMPLATE_IDS)
        append_id(to->doc, &key, &v->ids[i]);
      else
        bson_append_utf8(to->doc, key.s, key.n, v->texts[i], -1);
    }
  } else {
    r->json.failed = true;
  }
}

static void append_value(reader *r, bson_t *doc, const msg_json_string *key,
                         const msg_template_value *v) {
  bson_t child, terms;
  switch (v->kind) {
  case MSG_TEMPLATE_TEXT:
  case MSG_TEMPLATE_NAME: bson_append_utf8(doc, key->s, key->n, v->text, -1); break;
  case MSG_TEMPLATE_INT32: bson_append_int32(doc, key->s, key->n, v->int32); break;
  case MSG_TEMPLATE_LONG: bson_append_int64(doc, key->s, key->n, v->int64); break;
  case MSG_TEMPLATE_BOOL: bson_append_bool(doc, key->s, key->n, v->flag); break;
  case MSG_TEMPLATE_DATE: bson_append_date_time(doc, key->s, key->n, v->int64); break;
  case MSG_TEMPLATE_ID: append_id(doc, key, v->ids); break;
  case MSG_TEMPLATE_LITERAL:
    bson_append_document_begin(doc, key->s, key->n, &child);
    bson_append_utf8(&child, "$literal", -1, v->text, -1);
    bson_append_document_end(doc, &child);
    break;
  case MSG_TEMPLATE_NOW:
    bson_append_document_begin(doc, key->s, key->n, &child);
    BSON_APPEND_ARRAY_BEGIN(&child, "$add", &terms);
    BSON_APPEND_UTF8(&terms, "0", "$$NOW");
    BSON_APPEND_INT64(&terms, "1", v->int64 + msg_clock_shifted());
    bson_append_array_end(&child, &terms);
    bson_append_document_end(doc, &child);
    break;
  case MSG_TEMPLATE_IDS:
  case MSG_TEMPLATE_TEXTS:
    bson_append_array_begin(doc, key->s, key->n, &child);
    append_items(r, &(msg_json_container){.doc = &child, .is_array = true}, v);
    bson_append_array_end(doc, &child);
    break;
  case MSG_TEMPLATE_DOC:
  case MSG_TEMPLATE_TAKE:
    r->json.failed = !v->doc || !bson_append_document(doc, key->s, key->n, v->doc);
    break;
  default: r->json.failed = true;
  }
}

static void read_spread(reader *r, msg_json_container *to) {
  const msg_template_value *v = take_placeholder(r);
  if (!v)
    msg_mongo_json_read_items(&r->json, to);
  else if (!r->skips)
    append_items(r, to, v);
}

static void read_key_and_value(reader *r, msg_json_container *to) {
  msg_json_string key = {0};
  const msg_template_value *v = to->is_array ? NULL : take_placeholder(r);
  if (v) {
    key = (msg_json_string){.s = r->skips ? "skipped" : v->text, .n = -1};
    r->json.failed = v->kind != MSG_TEMPLATE_NAME || !msg_mongo_json_take(&r->json, ':');
  } else {
    msg_mongo_json_read_key(&r->json, to, &key);
  }
  if (!r->json.failed && !(v = take_placeholder(r)))
    msg_mongo_json_read_value(&r->json, to, &key);
  else if (!r->json.failed && !r->skips)
    append_value(r, to->doc, &key, v);
  if (key.unescaped.s)
    msg_str_clear(&key.unescaped);
}

static void read_item(msg_json_reader *json, msg_json_container *to) {
  reader *r = (reader *)json;
  const msg_template_value *condition =
      r->next->kind == MSG_TEMPLATE_IF ? take_placeholder(r) : NULL;
  if (condition && !condition->flag) {
    bson_t dropped = BSON_INITIALIZER;
    const bool skipped = r->skips;
    r->skips = true;
    read_item(json, &(msg_json_container){.doc = &dropped, .is_array = to->is_array});
    r->skips = skipped;
    bson_destroy(&dropped);
  } else if (msg_mongo_json_peek(json) == '.' && msg_mongo_json_take_word(json, "...")) {
    read_spread(r, to);
  } else {
    read_key_and_value(r, to);
  }
}

bson_t *msg_mongo_template(bson_t *doc, const char *text, const msg_template_value *values) {
  reader r = {.json = {.at = text, .read_item = read_item}, .next = values};
  msg_json_container root = {.doc = doc, .is_array = *text == '['};
  root.n = root.is_array ? bson_count_keys(doc) : 0;
  msg_mongo_json_read_items(&r.json, &root);
  if (r.json.failed || *r.json.at) {
    bson_reinit(doc);
    BSON_APPEND_UTF8(doc, "$malformedTemplate", r.json.at);
  }
  for (; values->kind != MSG_TEMPLATE_END; values++)
    if (values->kind == MSG_TEMPLATE_TAKE)
      bson_destroy(values->taken);
  return doc;
}
