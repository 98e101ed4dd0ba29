#include "store/mongo/catalog/place_pipe.h"

#include <string.h>

#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"

#define REPEATED_MAX (4u << 20) /* bytes of a filter at all places; a command may have 16 MiB */

static const char *collection(const msg_mongo_pipe *p, size_t i) {
  const msg_mongo_at *at = &p->places->at[i]->at;
  return p->locks ? at->locks : at->messages;
}

static msg_mongo_source read_place(const void *pipe, size_t i) {
  const msg_mongo_pipe *p = pipe;
  for (size_t k = 0; p->locks && k < i; k++) /* Places may share their locks. */
    if (strcmp(collection(p, k), collection(p, i)) == 0)
      return (msg_mongo_source){0};
  const bool lane = p->places->at[i]->kind == MSG_MONGO_LANES;
  bson_t *stages = MSG_BSON([
    If(p->match) {"$match": Doc(p->match)},
    ...Doc(p->each),
    If(p->joins_lock) {"$lookup": {"from": Name(p->places->at[i]->at.locks), "localField": "_id",
                                   "foreignField": "_id", "as": "sq_lock"}},
    If(p->one) {"$limit": 1},
    If(p->project) {"$project": Doc(p->project)},
    If(p->places->n > 1 || lane) {"$addFields": {"sq_at": {"$literal": Int32((int32_t)i)},
                                                 "sq_lane": {"$literal": Bool(lane)}}}]);
  return (msg_mongo_source){collection(p, i), stages};
}

static bson_t *without_limits(const bson_t *stages) {
  bson_t *kept = bson_new(), stage;
  bson_iter_t it;
  for (bool any = stages && bson_iter_init(&it, stages); any && bson_iter_next(&it);) {
    const bson_value_t *v = bson_iter_value(&it);
    if (bson_init_static(&stage, v->value.v_doc.data, v->value.v_doc.data_len) &&
        !bson_has_field(&stage, "$limit"))
      MSG_BSON_APPEND(kept, [Doc(&stage)]);
  }
  return kept;
}

bson_t *msg_mongo_pipe_build(const msg_mongo_pipe *p) {
  const bool repeats = p->one || p->match->len <= REPEATED_MAX / p->places->n;
  const msg_mongo_pipe unfiltered = {.places = p->places, .locks = p->locks};
  bson_t *stages = msg_mongo_unite(read_place, repeats ? p : &unfiltered, 0, p->places->n).stages;
  if (!repeats) /* A long filter stands once, behind the unions. The server moves it into each. */
    MSG_BSON_APPEND(stages, [
      {"$match": Doc(p->match)}, ...Take(without_limits(p->each)),
      If(p->project) {"$project": {"sq_at": 1, "sq_lane": 1, ...Doc(p->project)}}]);
  return MSG_BSON_APPEND(stages, [...Doc(p->stages)]);
}

int msg_mongo_pipe_each(const msg_mongo_pipe *p, msg_mongo_use *u, const char *what,
                        msg_mongo_row_fn row, void *arg, msg_err *err) {
  msg_auto_bson *pipeline = msg_mongo_pipe_build(p);
  const msg_mongo_attempt work = msg_mongo_suspend(u);
  int rc = msg_mongo_each(u, collection(p, 0), what, pipeline, NULL, row, arg, err);
  u->attempt = work;
  return rc;
}

msg_mongo_place *msg_mongo_pipe_place(const msg_mongo_places *places, const bson_t *doc) {
  int64_t i = places->n > 1 ? msg_mongo_get_int(doc, "sq_at", -1) : 0;
  return i >= 0 && i < (int64_t)places->n ? places->at[i] : NULL;
}
