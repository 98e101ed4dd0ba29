#include "store/mongo/admin/update_content.h"

#include "store/mongo/format/document.h"
#include "store/mongo/format/document_extra.h"
#include "store/mongo/format/document_types.h"
#include "store/mongo/format/query.h"

/* The old and the new content of a larger job might not fit into one command. The guard then
 * relies on sq.edit alone, which only this extension changes. */
enum { COMPARED_BYTES_MAX = 32 << 10 };

/* A server refuses a new shard key with one of these codes, depending on its version. */
enum { IMMUTABLE_FIELD = 66, INVALID_OPTIONS = 72, SHARD_KEY_NOT_IN_QUERY = 31025 };

static void append_same(bson_t *filter, const bson_t *doc, const char *name) {
  bson_iter_t it;
  bson_t same = BSON_INITIALIZER;
  if (bson_iter_init_find(&it, doc, name) && !BSON_ITER_HOLDS_UNDEFINED(&it) &&
      bson_append_iter(&same, "$eq", -1, &it) && same.len <= COMPARED_BYTES_MAX)
    BSON_APPEND_DOCUMENT(filter, name, &same);
  bson_destroy(&same);
}

bson_t *msg_mongo_content_guard(const bson_t *doc, unsigned fields) {
  bson_t *filter = MSG_BSON({"sq.edit": Text(msg_mongo_get_text(doc, "sq.edit"))});
  if (fields & MSG_FIELD_BIT(TOPIC))
    append_same(filter, doc, "topic");
  if (fields & MSG_FIELD_BIT(VALUE))
    append_same(filter, doc, "value");
  if (fields & MSG_FIELD_BIT(MAP))
    append_same(filter, doc, "map_value");
  return filter;
}

bson_t *msg_mongo_content_types(const bson_t *doc, unsigned fields) {
  bson_iter_t it;
  if (!(fields & MSG_FIELD_BIT(MAP)) || !bson_iter_init_find(&it, doc, "map_value"))
    return NULL;
  bson_t *types = bson_new();
  bson_append_iter(types, NULL, 0, &it);
  return types;
}

static int refuse_topic(const char *reason, msg_err *err) {
  return msg_err_set(err, MSG_UNSUPPORTED,
                     "update: the topic of a job cannot change, because %s: insert a copy with the "
                     "new topic, and then delete the job",
                     reason);
}

int msg_mongo_content_check(const msg_mongo_session *s, const msg_message *m, const msg_update *u,
                            msg_err *err) {
  if (u->content_fields & MSG_FIELD_BIT(TOPIC) && s->queue->layout->topics)
    return refuse_topic("the layout 'multi' has a collection for each topic", err);
  if (m->state == MSG_STATE_CLAIMED || m->state == MSG_STATE_PROCESSED)
    return msg_content_refuse_claimed(&m->id, err);
  if (u->content_fields == MSG_FIELD_BIT(TOPIC))
    return MSG_OK;
  /* JSON that stays is never written again, so only its size counts. A Java node may have sent JSON
   * that we could not write. */
  msg_str kept = MSG_STR_INIT;
  const bool has_map = u->content_fields & MSG_FIELD_BIT(MAP);
  msg_str_append(&kept, m->msg);
  msg_str_append(&kept, m->additional);
  msg_str_append(&kept, has_map ? NULL : m->map);
  msg_message changed = *m;
  changed.msg = kept.s;
  changed.additional = changed.extra = NULL;
  changed.map = has_map ? u->content->map : NULL;
  if (u->content_fields & MSG_FIELD_BIT(VALUE))
    changed.value = u->content->value;
  /* The old types admit a long Decimal128. The rest of `extra` stays, so only its size counts. */
  msg_auto_bson *doc = bson_new(), *types = bson_new();
  if (m->extra && msg_mongo_json_append_exact(types, m->extra, NULL) == MSG_NOMEM)
    kept.nomem = true;
  msg_mongo_extra_append(doc, types);
  const int rc =
      kept.nomem ? msg_err_nomem(err)
                 : msg_mongo_document(&changed, &(msg_mongo_standing){.types = types}, doc, err);
  msg_str_clear(&kept);
  return rc;
}

bson_t *msg_mongo_content_stage(const msg_update *u, const bson_t *types) {
  const msg_message *content = u->content;
  const char *type = msg_mongo_value_type(&content->value);
  msg_auto_bson *value = bson_new(), *map = bson_new(), *literal = bson_new();
  if (msg_mongo_append_value(value, "$literal", &content->value, NULL) != MSG_OK ||
      (content->map &&
       msg_mongo_json_append(map, "map_value", content->map, types, NULL) != MSG_OK))
    return NULL;
  bson_iter_t it;
  if (bson_iter_init_find(&it, map, "map_value"))
    bson_append_iter(literal, "$literal", -1, &it);
  return MSG_BSON({"$set": {
    If(u->content_fields & MSG_FIELD_BIT(TOPIC))
      ...{"topic": Literal(content->topic), "name": Literal(content->topic)},
    If(u->content_fields & MSG_FIELD_BIT(VALUE))
      ...{"value": Doc(value), "sq.type": Name(type ? type : "$$REMOVE")},
    If(u->content_fields & MSG_FIELD_BIT(MAP))
      ...{If(content->map) "map_value": Doc(literal), If(!content->map) "map_value": null}}});
}

int msg_mongo_content_explain(const msg_mongo_store *store, const msg_update *u, int rc,
                              msg_err *err) {
  const bool is_refused = rc != MSG_OK && rc != MSG_NOTFOUND && err &&
                          (err->native == IMMUTABLE_FIELD || err->native == INVALID_OPTIONS ||
                           err->native == SHARD_KEY_NOT_IN_QUERY);
  return is_refused && store->sharded && u->content_fields & MSG_FIELD_BIT(TOPIC)
             ? refuse_topic("the topic is the collection's shard key", err)
             : rc;
}
