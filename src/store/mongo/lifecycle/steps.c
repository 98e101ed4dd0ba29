#include "store/mongo/lifecycle/steps.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/write.h"
#include "store/mongo/format/change.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"
#include "store/mongo/lifecycle/transaction.h"

#define WHAT "msg_steps"

enum {
  PAGE = 1000,
  PAGE_PAUSE_MS = 1000, /* The sweep waits this long after a page with little to remove, */
  SHARE = 20,           /* or this many times as long as the page took, */
  PASS_PAUSE_MS = 10000 /* and this long after the last page. */
};

/* --- documents ----------------------------------------------------------------------------- */

/* This follows the job's id in a key, and keeps a signal apart from a step of the same name. */
static char separator(bool is_signal) {
  return is_signal ? ':' : '/';
}

/* The caller frees the key with bson_free. */
static char *key_of(const msg_oid *id, int64_t sent_ms, const char *name, bool is_signal) {
  return bson_strdup_printf("%s%c%lld/%s", msg_oid_text(id).s, separator(is_signal),
                            (long long)sent_ms, name);
}

static bson_t *filter_of(const msg_oid *id, int64_t sent_ms, const char *name, bool is_signal) {
  char *key = key_of(id, sent_ms, name, is_signal);
  bson_t *filter = MSG_BSON({"_id": Text(key)});
  bson_free(key);
  return filter;
}

/* The server builds the same key as key_of. */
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
  msg_auto_bson *query = filter->id && filter->name
                             ? filter_of(filter->id, filter->sent_ms, filter->name, filter->signals)
                             : bson_new();
  if (filter->id && !filter->name) {
    char first[MSG_OID_HEX + 2], end[MSG_OID_HEX + 3];
    (void)snprintf(first, sizeof first, "%s%c", msg_oid_text(filter->id).s,
                   separator(filter->signals));
    (void)snprintf(end, sizeof end, "%s~", first);
    MSG_BSON_APPEND(query, {"_id": {"$gt": Text(first), "$lt": Text(end)}});
  }
  msg_auto_bson *opts =
      MSG_BSON({If(filter->omits_results) "projection": {"token": 1, "recorded_at": 1}});
  rc = msg_mongo_each(&u, s->queue->steps, WHAT, query, opts, pass_document,
                      &(listing){s->queue, filter->signals, fn, arg}, err);
  msg_mongo_give(&u);
  return rc;
}

/* --- writing ------------------------------------------------------------------------------- */

static int add_step(const msg_mongo_session *s, msg_mongo_bulk *bulk, const msg_step *step,
                    msg_err *err) {
  const char *type = msg_mongo_value_type(&step->result);
  msg_auto_bson *result = bson_new();
  int rc = msg_mongo_append_value(result, "result", &step->result, err);
  if (rc != MSG_OK)
    return rc;
  msg_auto_bson *filter = filter_of(&step->id, step->sent_ms, step->name, step->is_signal);
  msg_auto_bson *change = MSG_BSON({"$setOnInsert": {
    "layout": Name(s->queue->layout->name), "token": Text(step->token),
    "recorded_at": Date(step->recorded_ms), ...Doc(result), If(type) "result_type": Name(type)}});
  msg_mongo_bulk_add(bulk, filter, change, MSG_MONGO_UPSERT);
  return MSG_OK;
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
    msg_auto_bson *filter =
        filter_of(&unit->steps[i].id, unit->steps[i].sent_ms, unit->steps[i].name, false);
    BSON_APPEND_UTF8(filter, "token", unit->steps[i].token);
    rc = msg_mongo_update(u, s->queue->steps, WHAT, filter, NULL, NULL, err);
  }
  return rc;
}

/* The placeholder has no token, so no listing shows it, and no job, so the sweep removes it. */
int msg_mongo_steps_create(msg_mongo_session *s, msg_mongo_use *u, void *unused, msg_err *err) {
  (void)unused;
  return msg_mongo_steps_add(s, u, &(msg_unit){.steps = &(msg_step){.name = ""}, .step_count = 1},
                             err);
}

/* --- removing those of dead letters -------------------------------------------------------- */

typedef struct removal {
  const msg_step *steps;
  size_t n;
} removal;

/* Up to PAGE steps of a removal. */
typedef struct removal_page {
  removal part;
  const bson_t *jobs;   /* This filter selects those of their jobs that are dead. */
  msg_mongo_bulk *bulk; /* This changes the jobs in the collection that is being read. */
  bool is_dead[PAGE];
} removal_page;

static int change_dead_job(void *arg, const bson_t *doc, msg_err *err) {
  removal_page *p = arg;
  msg_oid id;
  (void)err;
  if (!msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  int64_t sent_ms = msg_mongo_get_int(doc, "sq.sent", msg_mongo_get_int(doc, "timestamp", 0));
  msg_auto_bson *filter = MSG_BSON({"_id": ObjectId(&id)});
  for (size_t i = 0; i < p->part.n; i++) {
    const msg_step *step = &p->part.steps[i];
    if (step->sent_ms != sent_ms || msg_oid_cmp(&step->id, &id) != 0)
      continue;
    msg_auto_bson *change = msg_mongo_change_remove_step(step->is_signal ? step->name : NULL);
    msg_mongo_bulk_add(p->bulk, filter, change, MSG_MONGO_WRITE_MANY);
    p->is_dead[i] = true;
  }
  return MSG_OK;
}

static int change_dead_jobs(msg_mongo_session *at, msg_mongo_use *u, void *arg, msg_err *err) {
  removal_page *p = arg;
  msg_auto_bson *opts = MSG_BSON({"projection": {"timestamp": 1, "sq.sent": 1}});
  msg_mongo_bulk bulk = msg_mongo_bulk_begin(u, at->names.messages, WHAT);
  p->bulk = &bulk;
  int rc = msg_mongo_each(u, at->names.messages, WHAT, p->jobs, opts, change_dead_job, p, err);
  p->bulk = NULL;
  if (rc == MSG_OK)
    return msg_mongo_bulk_finish(&bulk, err);
  msg_mongo_bulk_discard(&bulk);
  return rc;
}

static int remove_page(msg_mongo_session *s, msg_mongo_use *u, removal part, msg_err *err) {
  msg_oid ids[PAGE];
  char *keys[PAGE];
  for (size_t i = 0; i < part.n; i++) {
    const msg_step *step = &part.steps[i];
    ids[i] = step->id;
    keys[i] = key_of(&step->id, step->sent_ms, step->name, step->is_signal);
  }
  msg_auto_bson *jobs = MSG_BSON({"_id": {"$in": ObjectIds(ids, part.n)}, "sq.state": "dead"});
  msg_auto_bson *steps = MSG_BSON({"_id": {"$in": Texts(keys, part.n)}});
  removal_page p = {.part = part, .jobs = jobs};
  int rc = msg_mongo_wherever(s, u, jobs, change_dead_jobs, &p, err);
  for (size_t i = 0; i < part.n; i++) {
    if (rc == MSG_OK && !p.is_dead[i])
      rc = msg_step_refuse_removal(&part.steps[i], err);
    bson_free(keys[i]);
  }
  return rc == MSG_OK ? msg_mongo_update(u, s->queue->steps, WHAT, steps, NULL, NULL, err) : rc;
}

static int remove_work(msg_mongo_session *s, msg_mongo_use *u, void *arg, msg_err *err) {
  const removal *r = arg;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < r->n; i += PAGE)
    rc = remove_page(s, u, (removal){r->steps + i, r->n - i < PAGE ? r->n - i : PAGE}, err);
  return rc;
}

int msg_mongo_steps_remove(msg_session *base, const msg_step *steps, size_t n, msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_use u;
  int rc = msg_mongo_take_for_call(s, WHAT, &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_transact(s, &u, WHAT, remove_work, &(removal){steps, n}, err);
  msg_mongo_give(&u);
  return rc;
}

/* --- the sweep ----------------------------------------------------------------------------- */

/* The steps of one page, in the order of their jobs' ids. */
typedef struct page {
  const char *layout;
  msg_mongo_step_sweep *sweep;
  size_t documents, n;
  msg_oid ids[PAGE];
  int64_t sent_ms[PAGE];
  char *keys[PAGE];   /* A key becomes NULL when its job is found. */
  const bson_t *jobs; /* This filter selects their jobs. */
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
  msg_auto_bson *opts = MSG_BSON({"projection": {"timestamp": 1, "sq": 1}});
  return msg_mongo_each(u, at->names.messages, WHAT, p->jobs, opts, note_job, p, err);
}

/* An acknowledgement can be undone while its document exists, so the steps stay that long too.
 * Returns the number of steps that were removed. */
static size_t sweep_page(msg_mongo_session *s, msg_mongo_use *u, page *p) {
  msg_auto_bson *next = MSG_BSON({"_id": {"$gt": Text(p->sweep->last_id)}});
  msg_auto_bson *opts = MSG_BSON({"sort": {"_id": 1}, "projection": {"layout": 1}});
  size_t n = 0;
  msg_mongo_append_limit(opts, PAGE);
  int rc = msg_mongo_each(u, s->queue->steps, WHAT, next, opts, note_step, p, NULL);
  msg_auto_bson *jobs = MSG_BSON({"_id": {"$in": ObjectIds(p->ids, p->n)}});
  p->jobs = jobs;
  if (rc == MSG_OK && p->n > 0)
    rc = msg_mongo_wherever(s, u, jobs, find_jobs, p, NULL);
  for (size_t i = 0; i < p->n; i++)
    if (p->keys[i])
      p->keys[n++] = p->keys[i];
  msg_auto_bson *gone = MSG_BSON({"_id": {"$in": Texts(p->keys, n)}});
  if (rc == MSG_OK && n > 0)
    rc = msg_mongo_update(u, s->queue->steps, WHAT, gone, NULL, NULL, NULL);
  for (size_t i = 0; i < n; i++)
    msg_free(p->keys[i]);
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
