#include "store/mongo/format/moved_query.h"

#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"
#include "store/moved_id.h"

bson_t *msg_mongo_ids_or_moved(const msg_oid *ids, size_t n) {
  msg_oid *moved = bson_malloc(n * sizeof *moved);
  for (size_t i = 0; i < n; i++)
    moved[i] = msg_moved_id(&ids[i]);
  bson_t *condition = MSG_BSON({"$in": [...ObjectIds(ids, n), ...ObjectIds(moved, n)]});
  bson_free(moved);
  return condition;
}

size_t msg_mongo_moved_index(const msg_oid *ids, size_t n, const bson_t *doc) {
  msg_oid id;
  bson_iter_t it, origin;
  const size_t i = msg_mongo_get_oid(doc, "_id", &id) ? msg_oid_index(ids, n, &id) : n;
  if (i < n || !bson_iter_init(&it, doc) || !bson_iter_find_descendant(&it, "sq.origin", &origin) ||
      !BSON_ITER_HOLDS_OID(&origin))
    return i;
  memcpy(id.b, bson_iter_oid(&origin)->bytes, sizeof id.b);
  return msg_oid_index(ids, n, &id);
}
