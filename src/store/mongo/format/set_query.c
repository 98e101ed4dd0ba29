#include "store/mongo/format/set_query.h"

static bson_t *new_filter(const char *field, const msg_texts *sets) {
  if (!sets)
    return BCON_NEW(field, "{", "$gt", "", "}");
  bson_t *filter = bson_new();
  msg_mongo_append_texts(filter, field, "$in", sets->at, sets->n, false);
  return filter;
}

bson_t *msg_mongo_unfinished_members(const msg_texts *sets) {
  bson_t *ready = new_filter("sq.part_of", sets), *busy = bson_copy(ready);
  /* A job that is done becomes ready again if somebody empties its processed_by. */
  BCON_APPEND(ready, "sq.state", "{", "$in", "[", BCON_NULL, "done", "]", "}");
  msg_mongo_append_untaken(ready);
  BCON_APPEND(busy, "sq.state", "{", "$in", "[", "claimed", "delayed", "blocked", "]", "}");
  bson_t *filter = BCON_NEW("$or", "[", BCON_DOCUMENT(ready), BCON_DOCUMENT(busy), "]");
  bson_destroy(busy);
  bson_destroy(ready);
  return filter;
}

bson_t *msg_mongo_locked_members(const msg_texts *sets, const msg_mongo_ids *locks) {
  bson_t *filter = new_filter("sq.part_of", sets);
  msg_mongo_append_ids(filter, "_id", "$in", locks->at, locks->n);
  BCON_APPEND(filter, "sq.state", BCON_NULL, "processed_by.0", "{", "$exists", BCON_BOOL(true),
              "}");
  return filter;
}

bson_t *msg_mongo_dead_members(const msg_texts *sets) {
  bson_t *filter = new_filter("sq.part_of", sets);
  BSON_APPEND_UTF8(filter, "sq.state", "dead");
  return filter;
}

bson_t *msg_mongo_waiting_jobs(const msg_texts *sets, int64_t now_ms) {
  bson_t *filter = new_filter("sq.wait_for", sets);
  BCON_APPEND(filter, "sq.state", "{", "$in", "[", "delayed", "blocked", "]", "}", "sq.deliver_at",
              "{", "$exists", BCON_BOOL(true), "}");
  msg_mongo_append_alive(filter, now_ms);
  return filter;
}
