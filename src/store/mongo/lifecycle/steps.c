#include "store/mongo/lifecycle/steps.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"

#define WHAT "msg_steps"

enum {
  PAGE = 1000,
  PAGE_PAUSE_MS = 1000, /* The sweep waits this long after a page with little to remove, */
  SHARE = 20,           /* or this many times as long as the page took, */
  PASS_PAUSE_MS = 10000 /* and this long after the last page. */
};

/* --- documents ----------------------------------------------------------------------------- */

/* This follows the job's id in a key. Versions without signals sweep both kinds of documents, but
 * list only those with a token. */
static char separator(bool is_signal) {
  return is_signal ? ':' : '/';
}

static bson_t *filter_of(const msg_oid *id, int64_t sent_ms, const char *name, bool is_signal) {
  char hex[MSG_OID_HEX + 1];
  msg_oid_hex(id, hex);
  char *key =
      bson_strdup_printf("%s%c%lld/%s", hex, separator(is_signal), (long long)sent_ms, name);
  bson_t *filter = BCON_NEW("_id", BCON_UTF8(key));
  bson_free(key);
  return filter;
}

/* The server builds the same key as filter_of. */
bson_t *msg_mongo_steps_exclude(const msg_mongo_session *s, const char *name) {
  return MSG_BSON([
    {"$addFields": {"step": {"$concat": [
      {"$toString": "$_id"}, "/",
      {"$toString": {"$convert": {"input": {"$ifNull": ["$sq.sent", "$timestamp"]}, "to": "long",
                                  "onError": null}}},
      "/", Literal(name)]}}},
    {"$lookup": {"from": Name(s->queue->steps), "localField": "step", "foreignField": "_id",
                 "as": "steps"}},
    {"$match": {"step": {"$ne": null}, "steps": []}}]);
}

/* Reads the members that identify a step. Returns false if the document is no step. */
static bool read_key(const bson_t *doc, msg_step *out) {
  const char *key = msg_mongo_get_text(doc, "_id");
  char hex[MSG_OID_HEX + 1] = "", *end;
  if (!key || strlen(key) <= MSG_OID_HEX)
    return false;
  memcpy(hex, key, MSG_OID_HEX);
  out->sent_ms = strtoll(key + MSG_OID_HEX + 1, &end, 10);
  out->name = end + 1;
  out->is_signal = key[MSG_OID_HEX] == separator(true);
  return *end == '/' && msg_oid_parse(hex, &out->id);
}

typedef struct listing {
  msg_mongo_queue *queue;
  bool signals;
  msg_step_fn fn;
  void *arg;
} listing;

static int pass_document(void *arg, const bson_t *doc, msg_err *err) {
  const listing *l = arg;
  const char *token = msg_mongo_get_text(doc, "token");
  msg_step step = {.recorded_ms = msg_mongo_get_int(doc, "recorded_at", 0)};
  bson_iter_t result;
  if (!token || !read_key(doc, &step) || step.is_signal != l->signals || (!*token && !l->signals))
    return MSG_OK;
  l->queue->uses_steps = true;
  (void)snprintf(step.token, sizeof step.token, "%s", token);
  if (bson_iter_init_find(&result, doc, "result") &&
      !msg_mongo_read_value(&result, msg_mongo_get_text(doc, "result_type"), &step.result))
    return msg_err_nomem(err);
  int rc = l->fn(l->arg, &step, err);
  msg_value_clear(&step.result);
  return rc;
}

int msg_mongo_steps_list(msg_session *base, const msg_step_filter *filter, msg_step_fn fn,
                         void *arg, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  int rc = msg_mongo_take_for_call(s, WHAT, &u, err);
  if (rc != MSG_OK)
    return rc;
  bson_t opts = BSON_INITIALIZER;
  bson_t *query = filter->id && filter->name
                      ? filter_of(filter->id, filter->sent_ms, filter->name, filter->signals)
                      : bson_new();
  if (filter->id && !filter->name) {
    char hex[MSG_OID_HEX + 1], first[MSG_OID_HEX + 2], end[MSG_OID_HEX + 3];
    msg_oid_hex(filter->id, hex);
    (void)snprintf(first, sizeof first, "%s%c", hex, separator(filter->signals));
    (void)snprintf(end, sizeof end, "%s~", first);
    BCON_APPEND(query, "_id", "{", "$gt", BCON_UTF8(first), "$lt", BCON_UTF8(end), "}");
  }
  if (filter->omits_results)
    BCON_APPEND(&opts, "projection", "{", "token", BCON_INT32(1), "recorded_at", BCON_INT32(1),
                "}");
  rc = msg_mongo_each(&u, s->queue->steps, WHAT, query, &opts, pass_document,
                      &(listing){s->queue, filter->signals, fn, arg}, err);
  bson_destroy(query);
  bson_destroy(&opts);
  msg_mongo_give(&u);
  return rc;
}

/* --- writing ------------------------------------------------------------------------------- */

static int add_step(const msg_mongo_session *s, msg_mongo_bulk *bulk, const msg_step *step,
                    msg_err *err) {
  const char *type = msg_mongo_value_type(&step->result);
  bson_t *doc = BCON_NEW("layout", BCON_UTF8(s->queue->layout->name), "token",
                         BCON_UTF8(step->token), "recorded_at", BCON_DATE_TIME(step->recorded_ms));
  int rc = msg_mongo_append_value(doc, "result", &step->result, err);
  if (type)
    BSON_APPEND_UTF8(doc, "result_type", type);
  bson_t *filter = filter_of(&step->id, step->sent_ms, step->name, step->is_signal);
  bson_t *change = BCON_NEW("$setOnInsert", BCON_DOCUMENT(doc));
  if (rc == MSG_OK)
    msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_UPSERT);
  bson_destroy(change);
  bson_destroy(filter);
  bson_destroy(doc);
  return rc;
}

int msg_mongo_steps_add(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const msg_unit *unit = arg;
  int rc = MSG_OK;
  s->queue->uses_steps = true;
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, s->queue->steps, WHAT);
  for (size_t i = 0; rc == MSG_OK && i < unit->step_count; i++)
    rc = add_step(s, &bulk, &unit->steps[i], err);
  int finished = msg_mongo_bulk_finish(&bulk, rc == MSG_OK ? err : NULL);
  return rc == MSG_OK ? finished : rc;
}

int msg_mongo_steps_undo(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const msg_unit *unit = arg;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->step_count; i++) {
    bson_t *filter =
        filter_of(&unit->steps[i].id, unit->steps[i].sent_ms, unit->steps[i].name, false);
    BSON_APPEND_UTF8(filter, "token", unit->steps[i].token);
    rc = msg_mongo_update(u, s->queue->steps, WHAT, filter, NULL, NULL, err);
    bson_destroy(filter);
  }
  return rc;
}

/* The placeholder has no token, so no listing shows it, and no job, so the sweep removes it. */
int msg_mongo_steps_create(msg_mongo_session *s, msg_mongo_use *u, void *unused, msg_err *err) {
  (void)unused;
  return msg_mongo_steps_add(s, u, &(msg_unit){.steps = &(msg_step){.name = ""}, .step_count = 1},
                             err);
}

/* --- the sweep ----------------------------------------------------------------------------- */

/* The steps of one page, in the order of their jobs' ids. */
typedef struct page {
  const char *layout;
  msg_mongo_step_sweep *sweep;
  size_t documents, n;
  msg_oid ids[PAGE];
  int64_t sent_ms[PAGE];
  char *keys[PAGE]; /* A key becomes NULL when its job is found. */
  bson_t jobs;      /* This filter selects their jobs. */
} page;

/* A node of another layout would not find the job, so it leaves the step alone. */
static int note_step(void *arg, const bson_t *doc, msg_err *err) {
  page *p = arg;
  const char *key = msg_mongo_get_text(doc, "_id"), *layout = msg_mongo_get_text(doc, "layout");
  msg_step step;
  p->documents++;
  if (!read_key(doc, &step) || p->n == PAGE)
    return MSG_OK;
  (void)snprintf(p->sweep->last_id, sizeof p->sweep->last_id, "%s", key);
  if (!layout || strcmp(layout, p->layout) != 0)
    return MSG_OK;
  p->ids[p->n] = step.id;
  p->sent_ms[p->n] = step.sent_ms;
  p->keys[p->n] = msg_strdup(key);
  return p->keys[p->n++] ? MSG_OK : msg_err_nomem(err);
}

static int note_job(void *arg, const bson_t *doc, msg_err *err) {
  page *p = arg;
  msg_message job;
  int rc = msg_mongo_message(doc, 0, true, &job, err);
  for (size_t i = 0; rc == MSG_OK && i < p->n; i++) {
    if (p->sent_ms[i] == job.timestamp_ms && msg_oid_cmp(&p->ids[i], &job.id) == 0) {
      msg_free(p->keys[i]);
      p->keys[i] = NULL;
    }
  }
  msg_message_clear(&job);
  return rc;
}

static int find_jobs(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  page *p = arg;
  bson_t *opts = BCON_NEW("projection", "{", "timestamp", BCON_INT32(1), "sq", BCON_INT32(1), "}");
  int rc = msg_mongo_each(u, at->names.messages, WHAT, &p->jobs, opts, note_job, p, err);
  bson_destroy(opts);
  return rc;
}

/* An acknowledgement can be undone while its document exists, so the steps stay that long too.
 * Returns the number of steps that were removed. */
static size_t sweep_page(msg_mongo_session *s, msg_mongo_use *u, page *p) {
  bson_t *next = BCON_NEW("_id", "{", "$gt", BCON_UTF8(p->sweep->last_id), "}");
  bson_t *opts = BCON_NEW("sort", "{", "_id", BCON_INT32(1), "}", "projection", "{", "layout",
                          BCON_INT32(1), "}");
  bson_t gone = BSON_INITIALIZER;
  size_t n = 0;
  msg_mongo_append_limit(opts, PAGE);
  int rc = msg_mongo_each(u, s->queue->steps, WHAT, next, opts, note_step, p, NULL);
  bson_init(&p->jobs);
  msg_mongo_append_ids(&p->jobs, "_id", "$in", p->ids, p->n);
  if (rc == MSG_OK && p->n > 0)
    rc = msg_mongo_wherever(s, u, &p->jobs, find_jobs, p, NULL);
  for (size_t i = 0; i < p->n; i++)
    if (p->keys[i])
      p->keys[n++] = p->keys[i];
  msg_mongo_append_texts(&gone, "_id", "$in", p->keys, n, false);
  if (rc == MSG_OK && n > 0)
    rc = msg_mongo_update(u, s->queue->steps, WHAT, &gone, NULL, NULL, NULL);
  for (size_t i = 0; i < n; i++)
    msg_free(p->keys[i]);
  bson_destroy(&gone);
  bson_destroy(&p->jobs);
  bson_destroy(opts);
  bson_destroy(next);
  return rc == MSG_OK ? n : 0;
}

void msg_mongo_steps_sweep(msg_mongo_session *s, msg_mongo_step_sweep *sweep) {
  int64_t start_ms = msg_clock_mono_ms();
  if (!s->queue->uses_steps || start_ms < sweep->due_ms)
    return;
  page *p = bson_malloc0(sizeof *p);
  msg_mongo_use u;
  size_t removed = 0;
  p->layout = s->queue->layout->name;
  p->sweep = sweep;
  if (msg_mongo_take_bounded(s, WHAT, &u, NULL) == MSG_OK)
    removed = sweep_page(s, &u, p);
  msg_mongo_give(&u);
  int64_t now_ms = msg_clock_mono_ms(), pause_ms = SHARE * (now_ms - start_ms);
  if (p->documents < PAGE) {
    sweep->last_id[0] = '\0';
    pause_ms = PASS_PAUSE_MS;
  } else if (removed >= PAGE / 4) {
    pause_ms = 0;
  } else if (pause_ms < PAGE_PAUSE_MS) {
    pause_ms = PAGE_PAUSE_MS;
  }
  sweep->due_ms = now_ms + pause_ms;
  bson_free(p);
}
