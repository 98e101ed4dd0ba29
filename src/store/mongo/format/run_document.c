#include "store/mongo/format/run_document.h"

#include <string.h>

#include "base/clock.h"
#include "store/mongo/format/document.h"

void msg_mongo_append_run_id(bson_t *doc, const char *name, const msg_oid *id, const char *key) {
  char *text = bson_strdup_printf("%s/%s", msg_oid_text(id).s, key);
  BSON_APPEND_UTF8(doc, name, text);
  bson_free(text);
}

bson_t *msg_mongo_run_ids(const msg_oid *id) {
  bson_t *range = bson_new();
  msg_mongo_append_run_id(range, "$gte", id, "");
  msg_mongo_append_run_id(range, "$lt", id, "~");
  return range;
}

/* An error and a detail are stored as values too, because they need not be valid UTF-8. */
static const struct {
  const char *name, *type;
  int (*cut)(msg_value *, size_t, msg_err *);
} VALUES[] = {{"value", "value_type", msg_run_truncate},
              {"result", "result_type", msg_run_truncate},
              {"error", "error_type", msg_run_truncate},
              {"detail", "detail_type", msg_run_truncate_middle}};
enum { VALUE_COUNT = sizeof VALUES / sizeof VALUES[0] };

int msg_mongo_run_document(const msg_run *run, int64_t keep_ms, size_t max_bytes, bson_t *doc,
                           msg_err *err) {
  BSON_APPEND_UTF8(doc, "topic", run->topic);
  BSON_APPEND_UTF8(doc, "outcome", msg_outcome_name(run->outcome));
  BSON_APPEND_INT32(doc, "attempt", run->attempt);
  BSON_APPEND_DATE_TIME(doc, "sent_at", run->sent_ms);
  BSON_APPEND_DATE_TIME(doc, "finished_at", run->finished_ms);
  BSON_APPEND_DATE_TIME(doc, "delete_at", msg_clock_add(run->finished_ms, keep_ms));
  if (run->node) {
    BSON_APPEND_UTF8(doc, "node", run->node);
    BSON_APPEND_DATE_TIME(doc, "started_at", run->started_ms);
  }
  msg_value values[VALUE_COUNT] = {run->value, run->result, msg_value_text(run->error),
                                   msg_value_text(run->detail)};
  for (size_t i = 0; i < VALUE_COUNT; i++) {
    msg_value *v = &values[i];
    v->owned = false;
    int rc = VALUES[i].cut(v, max_bytes, err);
    if (rc == MSG_OK && v->type != MSG_NULL)
      rc = msg_mongo_append_value(doc, VALUES[i].name, v, err);
    const char *type = msg_mongo_value_type(v);
    if (type)
      BSON_APPEND_UTF8(doc, VALUES[i].type, type);
    msg_value_clear(v);
    if (rc != MSG_OK)
      return rc;
  }
  return MSG_OK;
}

int msg_mongo_run_read(const bson_t *doc, msg_mongo_run *out, msg_err *err) {
  *out = (msg_mongo_run){.run = {.topic = msg_mongo_get_text(doc, "topic"),
                                 .node = msg_mongo_get_text(doc, "node"),
                                 .attempt = (int32_t)msg_mongo_get_int(doc, "attempt", 0),
                                 .outcome = msg_outcome_parse(msg_mongo_get_text(doc, "outcome")),
                                 .sent_ms = msg_mongo_get_int(doc, "sent_at", 0),
                                 .started_ms = msg_mongo_get_int(doc, "started_at", 0),
                                 .finished_ms = msg_mongo_get_int(doc, "finished_at", 0)}};
  msg_run *run = &out->run;
  const char *id = msg_mongo_get_text(doc, "_id"), *slash = id ? strchr(id, '/') : NULL;
  if (!slash || slash - id != MSG_OID_HEX)
    return MSG_CORRUPT;
  char hex[MSG_OID_HEX + 1] = "";
  memcpy(hex, id, MSG_OID_HEX);
  if (!msg_oid_parse(hex, &run->id) || !run->topic || run->outcome == MSG_OUTCOME_NONE)
    return MSG_CORRUPT;
  run->key = slash + 1;
  msg_value *values[VALUE_COUNT] = {&run->value, &run->result, &out->error, &out->detail};
  for (size_t i = 0; i < VALUE_COUNT; i++) {
    bson_iter_t it;
    if (bson_iter_init_find(&it, doc, VALUES[i].name) &&
        !msg_mongo_read_value(&it, msg_mongo_get_text(doc, VALUES[i].type), values[i]))
      return msg_err_nomem(err);
  }
  run->error = out->error.type == MSG_TEXT ? out->error.p : NULL;
  run->detail = out->detail.type == MSG_TEXT ? out->detail.p : NULL;
  return MSG_OK;
}

void msg_mongo_run_clear(msg_mongo_run *read) {
  msg_value_clear(&read->run.value);
  msg_value_clear(&read->run.result);
  msg_value_clear(&read->error);
  msg_value_clear(&read->detail);
}
