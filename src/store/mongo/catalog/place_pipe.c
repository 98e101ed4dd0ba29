#include "store/mongo/catalog/place_pipe.h"

#include <string.h>

#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"

#define TAG          "at"
#define UNIONS_MAX   100        /* in one pipeline, of which the server takes 1,000 stages */
#define REPEATED_MAX (4u << 20) /* bytes of a filter at all places; a command may have 16 MiB */

static void append_stage(bson_t *stages, uint32_t *n, const char *name, const bson_t *what) {
  bson_t stage;
  char buffer[16];
  const char *key;
  bson_uint32_to_string((*n)++, &key, buffer, sizeof buffer);
  BSON_APPEND_DOCUMENT_BEGIN(stages, key, &stage);
  BSON_APPEND_DOCUMENT(&stage, name, what);
  bson_append_document_end(stages, &stage);
}

static void append_each(bson_t *stages, uint32_t *n, const bson_t *each, bool limits) {
  bson_iter_t it;
  for (bool any = each && bson_iter_init(&it, each); any && bson_iter_next(&it);)
    if (limits || strcmp(bson_iter_key(&it), "$limit") != 0)
      msg_mongo_append_item(stages, n, BCON_NEW(bson_iter_key(&it), BCON_ITER(&it)));
}

/* Those of place number i. */
static void append_part(const msg_mongo_pipe *p, bson_t *stages, uint32_t *n, size_t i,
                        const bson_t *match, const bson_t *project) {
  const msg_mongo_places *places = p->places;
  if (match)
    append_stage(stages, n, "$match", match);
  append_each(stages, n, match ? p->each : NULL, true);
  if (p->one)
    msg_mongo_append_item(stages, n, BCON_NEW("$limit", BCON_INT32(1)));
  if (project)
    append_stage(stages, n, "$project", project);
  if (places->n > 1 || places->at[i]->kind == MSG_MONGO_LANES) {
    bson_t *tag = BCON_NEW(TAG, "{", "$literal", BCON_INT32((int32_t)i), "}", "lane", "{",
                           "$literal", BCON_BOOL(places->at[i]->kind == MSG_MONGO_LANES), "}");
    append_stage(stages, n, "$addFields", tag);
    bson_destroy(tag);
  }
}

static const char *collection(const msg_mongo_pipe *p, size_t i) {
  const msg_mongo_at *at = &p->places->at[i]->at;
  return p->locks ? at->locks : at->messages;
}

/* Places may share their locks. */
static bool is_first(const msg_mongo_pipe *p, size_t i) {
  for (size_t k = 0; p->locks && k < i; k++)
    if (strcmp(collection(p, k), collection(p, i)) == 0)
      return false;
  return true;
}

/* Those of the places from..to - 1, in a pipeline that runs at the first of them. Where they are
 * many, each union has unions of its own. */
static void append_parts(const msg_mongo_pipe *p, bson_t *stages, uint32_t *n, size_t from,
                         size_t to, const bson_t *match, const bson_t *project) {
  size_t each = (to - from) / UNIONS_MAX + 1;
  append_part(p, stages, n, from, match, project);
  for (size_t i = from + 1, end; i < to; i = end) {
    end = i + 1;
    if (!is_first(p, i))
      continue;
    bson_t with = BSON_INITIALIZER, inner;
    uint32_t inner_n = 0;
    end = i + each < to ? i + each : to;
    BSON_APPEND_UTF8(&with, "coll", collection(p, i));
    BSON_APPEND_ARRAY_BEGIN(&with, "pipeline", &inner);
    append_parts(p, &inner, &inner_n, i, end, match, project);
    bson_append_array_end(&with, &inner);
    append_stage(stages, n, "$unionWith", &with);
    bson_destroy(&with);
  }
}

/* A long filter stands once, behind the unions. The server moves it into each of them. */
static void append_filtered_once(msg_mongo_pipe *p, const bson_t *match, const bson_t *project) {
  append_parts(p, &p->stages, &p->n, 0, p->places->n, NULL, NULL);
  msg_mongo_pipe_add(p, "$match", match);
  append_each(&p->stages, &p->n, p->each, false);
  if (!project)
    return;
  bson_t *tagged = BCON_NEW(TAG, BCON_INT32(1), "lane", BCON_INT32(1));
  bson_concat(tagged, project);
  msg_mongo_pipe_add(p, "$project", tagged);
  bson_destroy(tagged);
}

static void begin(msg_mongo_pipe *p, const bson_t *match, const bson_t *project) {
  bson_init(&p->doc);
  BSON_APPEND_ARRAY_BEGIN(&p->doc, "pipeline", &p->stages);
  if (!p->one && match->len > REPEATED_MAX / p->places->n)
    append_filtered_once(p, match, project);
  else
    append_parts(p, &p->stages, &p->n, 0, p->places->n, match, project);
}

void msg_mongo_pipe_begin(msg_mongo_pipe *p, const msg_mongo_places *places, const bson_t *match,
                          const bson_t *project) {
  *p = (msg_mongo_pipe){.places = places};
  begin(p, match, project);
}

void msg_mongo_pipe_begin_each(msg_mongo_pipe *p, const msg_mongo_places *places,
                               const bson_t *match, const bson_t *each) {
  *p = (msg_mongo_pipe){.places = places, .each = each};
  begin(p, match, NULL);
}

void msg_mongo_pipe_begin_locks(msg_mongo_pipe *p, const msg_mongo_places *places,
                                const bson_t *match) {
  *p = (msg_mongo_pipe){.places = places, .locks = true};
  begin(p, match, NULL);
}

void msg_mongo_pipe_begin_one(msg_mongo_pipe *p, const msg_mongo_places *places,
                              const bson_t *match, const bson_t *project) {
  *p = (msg_mongo_pipe){.places = places, .one = true};
  begin(p, match, project);
}

void msg_mongo_pipe_add(msg_mongo_pipe *p, const char *name, const bson_t *what) {
  append_stage(&p->stages, &p->n, name, what);
}

int msg_mongo_pipe_run(msg_mongo_pipe *p, msg_mongo_use *u, const char *what, const bson_t *opts,
                       mongoc_cursor_t **cursor, const bson_t **first, msg_err *err) {
  bson_append_array_end(&p->doc, &p->stages);
  int rc = msg_mongo_query(u, collection(p, 0), what, &p->doc, opts, cursor, first, err);
  bson_destroy(&p->doc);
  return rc;
}

int msg_mongo_pipe_each(msg_mongo_pipe *p, msg_mongo_use *u, const char *what, msg_mongo_row_fn row,
                        void *arg, msg_err *err) {
  bson_append_array_end(&p->doc, &p->stages);
  const msg_mongo_attempt work = msg_mongo_suspend(u);
  int rc = msg_mongo_each(u, collection(p, 0), what, &p->doc, NULL, row, arg, err);
  u->attempt = work;
  bson_destroy(&p->doc);
  return rc;
}

msg_mongo_place *msg_mongo_pipe_place(const msg_mongo_places *places, const bson_t *doc) {
  int64_t i = places->n > 1 ? msg_mongo_get_int(doc, TAG, -1) : 0;
  return i >= 0 && i < (int64_t)places->n ? places->at[i] : NULL;
}
