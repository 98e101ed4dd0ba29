#include "store/mongo/admin/sets.h"

#include "base/mem.h"
#include "base/sort.h"
#include "store/hold.h"
#include "store/mongo/catalog/set_catalog.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/work.h"
#include "store/mongo/format/set_query.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/sets.h"

/* Each count and each hold adds a row. The rows of one set are summed at the end. */
struct listing {
  const char *name; /* NULL lists all sets. */
  msg_set weights;  /* The running query counts the member that is 1 here. */
  msg_texts names;
  msg_set *rows; /* They borrow their names from `names`, which has as many entries. */
  size_t cap;
};

static int add_row(struct listing *l, const char *name, int64_t n, msg_err *err) {
  const msg_set *w = &l->weights;
  size_t i = l->names.n;
  if (!name || (l->name && strcmp(name, l->name) != 0))
    return MSG_OK;
  if (msg_grow(&l->rows, &l->cap, i + 1, sizeof *l->rows) != MSG_OK ||
      msg_texts_add(&l->names, name) != MSG_OK)
    return msg_err_nomem(err);
  l->rows[i] =
      (msg_set){l->names.at[i], n * w->unfinished, n * w->dead, n * w->waiting, n * w->holds};
  return MSG_OK;
}

static int add_count(void *arg, const bson_t *doc, msg_err *err) {
  return add_row(arg, msg_mongo_get_text(doc, "_id"), msg_mongo_get_int(doc, "n", 0), err);
}

static int add_hold(void *arg, const bson_t *doc, msg_err *err) {
  const char *body = msg_mongo_get_text(doc, "body");
  char set[MSG_KEY_MAX + 1];
  int rc = MSG_OK;
  while (rc == MSG_OK && body && msg_hold_next(&body, set))
    rc = add_row(arg, set, 1, err);
  return rc;
}

static int count_at(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_place *place,
                    struct listing *l, msg_err *err) {
  const msg_texts one = {(char **)&l->name, 1, 1}, *sets = l->name ? &one : NULL;
  msg_mongo_ids locks = {0};
  int rc = msg_mongo_locked_ids(s, u, place, &locks, err);
  const struct {
    bson_t *filter;
    msg_set weights;
  } counts[] = {{msg_mongo_unfinished_members(sets), {.unfinished = 1}},
                {msg_mongo_locked_members(sets, &locks), {.unfinished = 1}},
                {msg_mongo_dead_members(sets), {.dead = 1}},
                {msg_mongo_waiting_jobs(sets, msg_mongo_now_ms(s->store)), {.waiting = 1}}};
  for (size_t i = 0; i < sizeof counts / sizeof counts[0]; i++) {
    l->weights = counts[i].weights;
    const char *set = l->weights.waiting ? "$sq.wait_for" : "$sq.part_of";
    msg_auto_bson *pipeline = MSG_BSON([{"$match": Take(counts[i].filter)},
                                        {"$group": {"_id": Name(set), "n": {"$sum": 1}}}]);
    if (rc == MSG_OK)
      rc = msg_mongo_each(u, place->at.messages, "count", pipeline, NULL, add_count, l, err);
  }
  msg_mongo_ids_clear(&locks);
  return rc;
}

static int read_rows(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  struct listing *l = arg;
  msg_mongo_places places = {0};
  msg_texts_clear(&l->names);
  l->weights = (msg_set){.holds = 1};
  int rc = msg_mongo_holds_each(s, u, add_hold, l, err);
  if (rc == MSG_AUTH) /* A user who may not read records still sees the members. */
    rc = MSG_OK;
  if (rc == MSG_OK && s->queue->uses_sets)
    rc = msg_mongo_set_places(s, u, &places, err);
  for (size_t i = 0; rc == MSG_OK && i < places.n; i++)
    rc = count_at(s, u, places.at[i], l, err);
  msg_mongo_places_clear(&places);
  return rc;
}

static int compare_names(const void *a, const void *b) {
  return strcmp(((const msg_set *)a)->name, ((const msg_set *)b)->name);
}

int msg_mongo_sets(msg_session *base, const char *name, msg_set_fn fn, void *arg, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  struct listing l = {.name = name};
  msg_mongo_use u;
  if (name && !msg_utf8_valid(name, strlen(name)))
    return MSG_OK;
  int rc = msg_mongo_take_for_call(s, "count", &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_sets_detect(s, &u, err);
  if (rc == MSG_OK)
    rc = msg_mongo_alone(s, &u, read_rows, &l, err);
  msg_mongo_give(&u);
  msg_sort(l.rows, l.names.n, sizeof *l.rows, compare_names);
  for (size_t i = 0; rc == MSG_OK && i < l.names.n;) {
    msg_set sum = {.name = l.rows[i].name};
    for (; i < l.names.n && compare_names(&sum, &l.rows[i]) == 0; i++) {
      sum.unfinished += l.rows[i].unfinished;
      sum.dead += l.rows[i].dead;
      sum.waiting += l.rows[i].waiting;
      sum.holds += l.rows[i].holds;
    }
    rc = fn(arg, &sum);
  }
  msg_free(l.rows);
  msg_texts_clear(&l.names);
  return rc;
}

struct report {
  const char *collection;
  msg_describe_fn fn;
  void *arg;
};

static int describe_hold(void *arg, const bson_t *doc, msg_err *err) {
  const struct report *r = arg;
  const char *body = msg_mongo_get_text(doc, "body");
  char set[MSG_KEY_MAX + 1];
  (void)err;
  if (!body || !msg_hold_next(&body, set))
    return MSG_OK;
  char *value = bson_strdup_printf("%s%s", set, *body ? " and others" : "");
  char *advice = bson_strdup_printf(
      "more members wait in the outbox of a sender: call msg_flush() there, or delete them from "
      "its msg_pending; if that file is lost, delete the document '%s' from the collection '%s'",
      msg_mongo_get_text(doc, "_id"), r->collection);
  int rc = r->fn(r->arg, "held set", value, advice);
  bson_free(advice);
  bson_free(value);
  return rc;
}

int msg_mongo_holds_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn, void *arg,
                             msg_err *err) {
  int rc =
      msg_mongo_holds_each(s, u, describe_hold, &(struct report){s->queue->records, fn, arg}, err);
  return rc == MSG_AUTH ? MSG_OK : rc; /* A user may lack the right to read records. */
}
