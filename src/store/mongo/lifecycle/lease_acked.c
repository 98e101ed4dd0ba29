#include "store/mongo/lifecycle/lease_acked.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "store/mongo/client/read.h"
#include "store/mongo/format/query.h"

static int note_acked(void *arg, const bson_t *doc, msg_err *err) {
  const char *token = msg_mongo_get_text(doc, "_id");
  return token && msg_texts_add(arg, token) != MSG_OK ? msg_err_nomem(err) : MSG_OK;
}

static int by_text(const void *a, const void *b) {
  return strcmp(*(char *const *)a, *(char *const *)b);
}

/* token NULL: of all. */
static int acked_read(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_acked *acked,
                      const char *token, msg_err *err) {
  msg_auto_bson *filter = MSG_BSON({"done": true, If(token) "_id": Text(token)});
  msg_auto_bson *opts = MSG_BSON({"projection": {"_id": 1}});
  msg_texts_clear(&acked->tokens);
  int rc = msg_mongo_each(u, s->queue->names.leases, "look at leases", filter, opts, note_acked,
                          &acked->tokens, err);
  if (acked->tokens.n > 1)
    qsort(acked->tokens.at, acked->tokens.n, sizeof *acked->tokens.at, by_text);
  return rc;
}

/* The first is asked for alone: most looks meet no other. */
static int learn(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_acked *acked,
                 const char *token, msg_err *err) {
  if (acked->known || strcmp(acked->first, token) == 0)
    return MSG_OK;
  acked->known = acked->first[0] != 0;
  if (!acked->known)
    snprintf(acked->first, sizeof acked->first, "%s", token);
  return acked_read(s, u, acked, acked->known ? NULL : token, err);
}

/* Who empties processed_by by hand wants it to be handed out again. */
static bool is_leased(const bson_t *doc) {
  const char *state = msg_mongo_get_text(doc, "sq.state");
  bson_iter_t field, it;
  return state && strcmp(state, "claimed") == 0 && msg_mongo_get_int(doc, "sq.lease", 0) != 0 &&
         bson_iter_init_find(&field, doc, "processed_by") && BSON_ITER_HOLDS_ARRAY(&field) &&
         bson_iter_recurse(&field, &it) && bson_iter_next(&it);
}

int msg_mongo_is_acked(const msg_mongo_session *s, msg_mongo_use *u, msg_mongo_acked *acked,
                       const bson_t *doc, bool *out, msg_err *err) {
  const char *token = msg_mongo_get_text(doc, "sq.token");
  *out = false;
  if (!token || !is_leased(doc))
    return MSG_OK;
  int rc = learn(s, u, acked, token, err);
  *out = rc == MSG_OK && acked->tokens.n &&
         bsearch(&token, acked->tokens.at, acked->tokens.n, sizeof *acked->tokens.at, by_text);
  return rc;
}

void msg_mongo_acked_clear(msg_mongo_acked *acked) {
  msg_texts_clear(&acked->tokens);
  *acked = (msg_mongo_acked){0};
}
