#include "store/mongo/format/document_extra.h"

#include <string.h>

#include "store/mongo/format/document_json.h"
#include "store/mongo/format/document_types.h"

/* Our pipelines add fields with the prefix "sq_" to the documents that they read. */
static bool is_reserved(const char *name) {
  static const char *const NAMES[] = {"_id",
                                      "topic",
                                      "name",
                                      "msg",
                                      "value",
                                      "sender",
                                      "sender_host",
                                      "recipients",
                                      "in_answer_to",
                                      "processed_by",
                                      "exclusive",
                                      "priority",
                                      "timestamp",
                                      "ttl",
                                      "timing_out",
                                      "delete_at",
                                      "delete_after_processing",
                                      "delete_after_processing_time",
                                      "sq"};
  for (size_t i = 0; i < sizeof NAMES / sizeof *NAMES; i++)
    if (strcmp(name, NAMES[i]) == 0)
      return true;
  return strncmp(name, "sq_", 3) == 0;
}

static const char *problem_of(const bson_iter_t *field) {
  const char *name = bson_iter_key(field);
  uint32_t n;
  if (is_reserved(name))
    return "belongs to the message itself: use its column or option, or choose another name";
  if (name[0] == '$' || strchr(name, '.'))
    return "MongoDB would take for an operator or a path: use a name without '.' or a leading '$'";
  if (strcmp(name, "class_name") == 0 &&
      (!BSON_ITER_HOLDS_UTF8(field) || strlen(bson_iter_utf8(field, &n)) != n || n == 0))
    return "must name a Java class: give it as text, or leave it out";
  return NULL;
}

int msg_mongo_extra_parse(const char *extra, bson_t *fields, msg_err *err) {
  bson_iter_t it;
  const int rc = msg_mongo_json_append_exact(fields, extra, err);
  if (rc != MSG_OK || !bson_iter_init(&it, fields))
    return rc;
  while (bson_iter_next(&it)) {
    const char *problem = problem_of(&it);
    if (problem)
      return msg_err_set(err, MSG_INVALID, "extra has the field '%s', which %s",
                         msg_show(bson_iter_key(&it)).s, problem);
  }
  return MSG_OK;
}

void msg_mongo_extra_append(bson_t *doc, const bson_t *fields) {
  bson_copy_to_excluding_noinit(fields, doc, "class_name", "map_value", "additional", NULL);
}

void msg_mongo_extra_add(msg_str *extra, const bson_iter_t *field) {
  if (is_reserved(bson_iter_key(field)))
    return;
  msg_str_append(extra, extra->n ? "," : "{");
  msg_mongo_json_exact_member(extra, field);
}
