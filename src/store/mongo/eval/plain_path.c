#include "store/mongo/eval/plain_path.h"

struct change {
  const bson_iter_t *value; /* NULL: the field goes */
  bool makes;
};

static void rebuild(const bson_iter_t *fields, const char *path, const struct change *c,
                    bson_t *out);

static void append(const char *head, const char *rest, const bson_iter_t *old,
                   const struct change *c, bson_t *out) {
  bson_iter_t in;
  bson_t sub;
  if (!rest) {
    if (c->value)
      bson_append_iter(out, head, -1, c->value);
    return;
  }
  bool there = old && BSON_ITER_HOLDS_DOCUMENT(old) && bson_iter_recurse(old, &in);
  if (!there && !c->makes) {
    if (old)
      bson_append_iter(out, head, -1, old);
    return;
  }
  BSON_APPEND_DOCUMENT_BEGIN(out, head, &sub);
  rebuild(there ? &in : NULL, rest, c, &sub);
  bson_append_document_end(out, &sub);
}

static void rebuild(const bson_iter_t *fields, const char *path, const struct change *c,
                    bson_t *out) {
  const char *dot = strchr(path, '.');
  char *head = bson_strndup(path, dot ? (size_t)(dot - path) : strlen(path));
  const char *rest = dot ? dot + 1 : NULL;
  bson_iter_t it;
  bool found = false;
  if (fields)
    it = *fields;
  while (fields && bson_iter_next(&it)) {
    if (strcmp(bson_iter_key(&it), head) != 0) {
      bson_append_iter(out, NULL, 0, &it);
      continue;
    }
    found = true;
    append(head, rest, &it, c, out);
  }
  if (!found)
    append(head, rest, NULL, c, out);
  bson_free(head);
}

static void change(bson_t *doc, const char *path, const struct change *c) {
  bson_t out = BSON_INITIALIZER;
  bson_iter_t it;
  bson_iter_init(&it, doc);
  rebuild(&it, path, c, &out);
  bson_reinit(doc);
  bson_concat(doc, &out);
  bson_destroy(&out);
}

void msg_mongo_path_set(bson_t *doc, const char *path, const bson_iter_t *value) {
  change(doc, path, &(struct change){value, true});
}

void msg_mongo_path_unset(bson_t *doc, const char *path) {
  change(doc, path, &(struct change){NULL, false});
}

const bson_iter_t *msg_mongo_path_get(const bson_t *doc, const char *path, bson_iter_t *it) {
  bson_iter_t top;
  return bson_iter_init(&top, doc) && bson_iter_find_descendant(&top, path, it) ? it : NULL;
}
