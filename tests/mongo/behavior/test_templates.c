#include "store/mongo/format/template.h"

#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "store/mongo/format/change.h"
#include "store/mongo/format/document_types.h"
#include "store/mongo/format/poppydb_query.h"
#include "support/cmocka_compat.h"
#include "support/fail_alloc.h"

#define USERS_TEXT "$a user's text"

/* Compares every byte, so the types, the order and the keys of arrays count too. */
static void assert_bson(bson_t *actual, bson_t *expected) {
  if (!bson_equal(actual, expected))
    fail_msg("%s\nis not\n%s", bson_as_canonical_extended_json(actual, NULL),
             bson_as_canonical_extended_json(expected, NULL));
  bson_destroy(actual);
  bson_destroy(expected);
}

static void values_keep_their_types(void **state) {
  const msg_oid ids[] = {{{1}}, {{2}}};
  const bson_oid_t first = {{1}}, second = {{2}};
  char *const texts[] = {"a", "$b"};
  (void)state;
  assert_bson(MSG_BSON({"a": 1, "b": 5000000000, "c": Int32(-1), "d": Long(1), "e": Date(7),
                        "f": Bool(2 > 1), "g": Text(NULL), "h": [null, false]}),
                                                      BCON_NEW("a", BCON_INT32(1), "b",
                                                               BCON_INT64(5000000000), "c",
                                                               BCON_INT32(-1), "d", BCON_INT64(1),
                                                               "e", BCON_DATE_TIME(7), "f",
                                                               BCON_BOOL(true), "g", BCON_NULL, "h",
                                                               "[", BCON_NULL, BCON_BOOL(false),
                                                               "]"));
  assert_bson(MSG_BSON({Name("_id"): ObjectId(ids), "a": ObjectIds(ids, 2), "b": Texts(texts, 2),
                        "c": ObjectIds(NULL, 0), "d": Now(5)}),
                                      BCON_NEW("_id", BCON_OID(&first), "a", "[", BCON_OID(&first),
                                               BCON_OID(&second), "]", "b", "[", "a", "$b", "]",
                                               "c", "[", "]", "d", "{", "$add", "[", "$$NOW",
                                               BCON_INT64(5), "]", "}"));
}

static void a_time_is_bound_but_no_data_of_a_user(void **) {
  msg_auto_bson *data = MSG_BSON({"a": Now(1)});
  msg_auto_bson *command = MSG_BSON({"updates": [
    {"q": {"key": {"$in": [Text("$$NOW")]}, "$expr": {"$gt": ["$a", Now(5)]}},
     "u": [{"$set": {"a": Now(6), "b": {"$literal": Doc(data)}}}]},
    {"q": {"$or": [{"map": {"$eq": {"$expr": Doc(data)}}}]}, "u": {"$set": Doc(data)}}]});
  assert_bson(msg_mongo_poppydb_query(command, false, 100),
              MSG_BSON({"updates": [
    {"q": {"key": {"$in": [Text("$$NOW")]},
           "$expr": {"$gt": ["$a", {"$add": [Date(100), Long(5)]}]}},
     "u": [{"$set": {"a": {"$add": [Date(100), Long(6)]}, "b": {"$literal": Doc(data)}}}]},
    {"q": {"$or": [{"map": {"$eq": {"$expr": Doc(data)}}}]}, "u": {"$set": Doc(data)}}]}));
  msg_auto_bson *by_id = MSG_BSON({"_id": 1, "$nor": [{"a": 1}]});
  assert_bson(msg_mongo_poppydb_query(by_id, true, 100), MSG_BSON({...Doc(by_id), "$and": [{}]}));
}

static void no_key_has_a_special_meaning(void **state) {
  (void)state;
  assert_bson(MSG_BSON({"a": {"$type": "$x"}, "b": {"$date": 1}, "c": {"$regex": "x"}}),
                              BCON_NEW("a", "{", "$type", "$x", "}", "b", "{", "$date",
                                       BCON_INT32(1), "}", "c", "{", "$regex", "x", "}"));
}

static void a_value_is_not_parsed(void **state) {
  const char *text = "\"}, \"$where\": Text(x) \\ ...If(1)";
  (void)state;
  assert_bson(MSG_BSON({"a": Text(text), "b": Literal(text), "c": Text(")\"("), "d": Int32(')')}),
                                                      BCON_NEW("a", BCON_UTF8(text), "b", "{",
                                                               "$literal", BCON_UTF8(text), "}",
                                                               "c", ")\"(", "d", BCON_INT32(')')));
}

static void a_map_has_no_placeholders(void **state) {
  static const char *const texts[] = {"{\"a\": Text(x)}", "[If(1) 2]", "[...[1]]", "{Name(a): 1}"};
  (void)state;
  for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
    msg_auto_bson *doc = bson_new();
    assert_int_equal(msg_mongo_json_append(doc, "map_value", texts[i], NULL, NULL), MSG_INVALID);
  }
}

static void elements_are_numbered_without_gaps(void **state) {
  msg_auto_bson *more = MSG_BSON(["c", "d"]);
  bson_t *all = MSG_BSON(["a", If(false) "x", If(true) "b", ...Doc(more), ...Doc(NULL), ...["e"]]);
  (void)state;
  assert_bson(MSG_BSON_APPEND(all, ["f"]),
                              BCON_NEW("0", "a", "1", "b", "2", "c", "3", "d", "4", "e", "5", "f"));
}

static void a_condition_leaves_out_one_item(void **state) {
  (void)state;
  assert_bson(MSG_BSON({If(false) Name(NULL): [ObjectId(NULL), If(true) Doc(NULL), Long(1)],
                        If(false) ...{"x": Take(MSG_BSON({"y": 1}))},
                        If(true) ...{"a": Int32(2), If(false) "x": 1},
                        ...Take(MSG_BSON({"b": Int32(3)}))}),
                                              BCON_NEW("a", BCON_INT32(2), "b", BCON_INT32(3)));
}

static void assert_malformed(bson_t *doc) {
  assert_true(bson_has_field(doc, "$malformedTemplate"));
  assert_int_equal(bson_count_keys(doc), 1);
  bson_destroy(doc);
}

static void a_malformed_template_leaves_no_usable_part(void **state) {
  (void)state;
  assert_malformed(MSG_BSON({"a": 1, "b" 2}));
  assert_malformed(MSG_BSON({"a": Txet(x), "b": Text("y")}));
  assert_malformed(MSG_BSON({"a": 1, "b": Doc(NULL)}));
  assert_malformed(MSG_BSON({"a": 1, Text("b"): 2}));
  assert_malformed(MSG_BSON([1, ...{"a": 1}]));
  assert_malformed(MSG_BSON({"a": 1}, {"b": 2}));
}

static void a_redrive_from_apart_numbers_its_last_stage(void **state) {
  msg_auto_bson *pipeline = msg_mongo_change_redrive(true);
  (void)state;
  assert_true(bson_has_field(pipeline, "5.$set"));
  assert_true(bson_has_field(pipeline, "6.$set"));
}

/* --- the adapter's templates ----------------------------------------------------------------- */

/* Returns the position after the string or character constant that begins at `at`. */
static const char *skip_quoted(const char *at) {
  const char quote = *at++;
  while (*at != quote)
    at += *at == '\\' ? 2 : 1;
  return at + 1;
}

/* Returns the position of the first of the characters `ends` outside of parentheses and strings. */
static const char *find_end(const char *at, const char *ends) {
  while (!strchr(ends, *at))
    at = *at == '"' || *at == '\'' ? skip_quoted(at)
         : *at == '('              ? find_end(at + 1, ")") + 1
                                   : at + 1;
  return at;
}

static void blank_comments(char *source) {
  for (char *at = source; *at;) {
    if (strncmp(at, "/*", 2) == 0)
      memset(at, ' ', (size_t)(strstr(at, "*/") + 2 - at));
    at = *at == '"' || *at == '\'' ? (char *)skip_quoted(at) : at + 1;
  }
}

/* Gives each placeholder of the template a value of its type. All conditions hold. */
static void bind_samples(const char *text, msg_template_value *out, size_t max) {
  static const msg_oid id;
  static char *const texts[] = {USERS_TEXT};
  static bson_t empty = BSON_INITIALIZER;
  const struct {
    const char *name;
    msg_template_value value;
  } samples[] = {{"Text(", {MSG_TEMPLATE_TEXT, .text = USERS_TEXT}},
                 {"Literal(", {MSG_TEMPLATE_LITERAL, .text = USERS_TEXT}},
                 {"Name(", {MSG_TEMPLATE_NAME, .text = "name"}},
                 {"Int32(", {.kind = MSG_TEMPLATE_INT32}},
                 {"Long(", {.kind = MSG_TEMPLATE_LONG}},
                 {"Bool(", {.kind = MSG_TEMPLATE_BOOL}},
                 {"Date(", {.kind = MSG_TEMPLATE_DATE}},
                 {"Now(", {.kind = MSG_TEMPLATE_NOW}},
                 {"ObjectId(", {MSG_TEMPLATE_ID, .ids = &id}},
                 {"ObjectIds(", {MSG_TEMPLATE_IDS, 1, .ids = &id}},
                 {"Texts(", {MSG_TEMPLATE_TEXTS, 1, .texts = texts}},
                 {"Doc(", {MSG_TEMPLATE_DOC, .doc = &empty}},
                 {"Take(", {.kind = MSG_TEMPLATE_TAKE}},
                 {"If(", {MSG_TEMPLATE_IF, .flag = true}}};
  size_t n = 0;
  for (const char *at = text; *at; at = *at == '"' ? skip_quoted(at) : at + 1) {
    for (size_t i = 0; i < sizeof samples / sizeof *samples; i++) {
      if (strncmp(at, samples[i].name, strlen(samples[i].name)) != 0)
        continue;
      assert_true(n + 1 < max);
      out[n] = samples[i].value;
      if (out[n].kind == MSG_TEMPLATE_TAKE)
        out[n].taken = bson_new();
      n++;
      at = find_end(at + strlen(samples[i].name), ")");
    }
  }
  out[n] = (msg_template_value){0};
}

static bool is_one_of(const char *key, const char *keys) {
  char word[64];
  (void)snprintf(word, sizeof word, " %s ", key);
  return strstr(keys, word) != NULL;
}

/* An expression begins at $expr, at a stage that computes, and at an operator that no filter has.
 * The stage $set differs from the update operator of that name only by standing in an array. */
static bool has_text_in_expression(bson_iter_t *it, bool in_expression, bool is_element) {
  while (bson_iter_next(it)) {
    const char *key = bson_iter_key(it);
    bson_iter_t child;
    if (strcmp(key, "$literal") == 0)
      continue;
    const bool computes =
        in_expression || (is_element && strcmp(key, "$set") == 0) ||
        is_one_of(key, " $expr $addFields $project $group $replaceWith $cond $ifNull $switch case "
                       "$concat $concatArrays $filter $map $let $mergeObjects $setUnion ");
    if (BSON_ITER_HOLDS_UTF8(it) && computes && strcmp(bson_iter_utf8(it, NULL), USERS_TEXT) == 0)
      return true;
    if (bson_iter_recurse(it, &child) &&
        has_text_in_expression(&child, computes, key[0] >= '0' && key[0] <= '9'))
      return true;
  }
  return false;
}

/* Returns what is wrong with a template, or NULL. */
static const char *fault_of(const char *text) {
  msg_template_value values[100];
  bson_iter_t it;
  bind_samples(text, values, sizeof values / sizeof *values);
  fail_alloc_arm(1, true); /* The callers of a template do not expect it to fail. */
  msg_auto_bson *doc = msg_mongo_template(bson_new(), text, values);
  if (fail_alloc_disarm() || bson_has_field(doc, "$malformedTemplate"))
    return "is malformed, or has an escape";
  assert_true(bson_iter_init(&it, doc));
  return has_text_in_expression(&it, false, false) ? "needs Literal for a Text" : NULL;
}

static size_t check_file(const char *path) {
  static char source[1 << 17], text[1 << 13];
  FILE *file = fopen(path, "rb");
  assert_non_null(file);
  const size_t size = fread(source, 1, sizeof source, file);
  assert_int_equal(fclose(file), 0);
  assert_true(size < sizeof source);
  source[size] = '\0';
  blank_comments(source);
  size_t count = 0;
  for (const char *at = source; (at = strstr(at, "MSG_BSON")); count++) {
    const bool appends = at[strlen("MSG_BSON")] == '_';
    at = strchr(at, '(') + 1;
    const char *start = appends ? find_end(at, ",") + 1 : at;
    start += strspn(start, " \r\n");
    (void)snprintf(text, sizeof text, "%.*s", (int)(find_end(start, ")") - start), start);
    const char *fault = fault_of(text);
    if (fault)
      fail_msg("%s: this template %s: %s", path, fault, text);
  }
  return count;
}

static size_t check_folder(const char *folder) {
  DIR *dir = opendir(folder);
  size_t count = 0;
  assert_non_null(dir);
  for (const struct dirent *entry; dir && (entry = readdir(dir));) {
    char *path = bson_strdup_printf("%s/%s", folder, entry->d_name);
    const char *suffix = strrchr(entry->d_name, '.');
    if (!suffix)
      count += check_folder(path);
    else if (is_one_of(suffix, " .c .h ") && strcmp(entry->d_name, "template.h") != 0)
      count += check_file(path);
    bson_free(path);
  }
  if (dir)
    closedir(dir);
  return count;
}

static void the_check_finds_faults(void **state) {
  (void)state;
  assert_null(fault_of("{\"$set\": {\"a\": Text(f(x, \")\"))}}"));
  assert_null(fault_of("[{\"$match\": {\"a\": Text(x)}}, {\"$set\": {\"a\": Literal(x)}}]"));
  assert_non_null(fault_of("[{\"$set\": {\"a\": Text(x)}}]"));
  assert_non_null(fault_of("{\"$expr\": {\"$in\": [\"$a\", Texts(at, n)]}}"));
  assert_non_null(fault_of("{\"a\": Txet(x)}"));
  assert_non_null(fault_of("{\"a\": [1}"));
  assert_non_null(fault_of("{\"a\": \"\\n\"}"));
}

static void every_template_of_the_adapter_is_sound(void **state) {
  const char *root = getenv("MSG_SOURCE");
  char *folder = bson_strdup_printf("%s/src/store/mongo", root ? root : ".");
  (void)state;
  assert_true(check_folder(folder) > 400);
  bson_free(folder);
}

int main(void) {
  static const struct CMUnitTest tests[] = {
      cmocka_unit_test(values_keep_their_types),
      cmocka_unit_test(no_key_has_a_special_meaning),
      cmocka_unit_test(a_value_is_not_parsed),
      cmocka_unit_test(a_map_has_no_placeholders),
      cmocka_unit_test(elements_are_numbered_without_gaps),
      cmocka_unit_test(a_condition_leaves_out_one_item),
      cmocka_unit_test(a_malformed_template_leaves_no_usable_part),
      cmocka_unit_test(a_redrive_from_apart_numbers_its_last_stage),
      cmocka_unit_test(a_time_is_bound_but_no_data_of_a_user),
      cmocka_unit_test(the_check_finds_faults),
      cmocka_unit_test(every_template_of_the_adapter_is_sound),
  };
  fail_alloc_install();
  return cmocka_run_group_tests(tests, NULL, NULL);
}
