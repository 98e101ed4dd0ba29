#include "store/mongo/producer/put_combine.h"

#include <string.h>

#include "base/clock.h"
#include "base/mem.h"
#include "store/mongo/catalog/indexes.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/catalog/place_topics.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/statement.h"
#include "store/mongo/format/query.h"

#define AT_ONCE    2  /* batches under way, */
#define SECOND_MIN 32 /* the second of so many at least: a batch costs the servers as much as 30 */
#define GATHER_MS  2  /* how long the senders of the last batch are waited for */
#define BATCH_ROWS 256
#define BATCH_SIZE (8u << 20) /* bytes */
#define LATE_PART  5          /* so much of its time a send must have left for its batch */
#define LOOK_MS    100

/* One message of one thread, on its stack. */
struct msg_mongo_waiting {
  struct msg_mongo_waiting *next;
  const msg_message *message;
  const bson_t *doc;
  const msg_mongo_session *session;
  int64_t timeout_ms; /* the write_timeout_ms of its session */
  int64_t until_ms;   /* monotonic: its end */
  /* guarded by the store's mtx until taken, then the inserting thread's until done */
  int rc;
  msg_err err;
  bool taken, done;
};

typedef struct msg_mongo_waiting waiting;

int msg_mongo_taken(const msg_oid *id, msg_err *err) {
  return msg_err_set(err, MSG_EXISTS,
                     "send: a message with id %s exists already: leave the id out, or choose "
                     "another",
                     msg_oid_text(id).s);
}

/* ---- one batch ---- */

struct batch {
  msg_mongo_session *s;
  msg_mongo_use *u;
  waiting *at[BATCH_ROWS];
  const bson_t *docs[BATCH_ROWS];
  size_t n;
  int64_t until_ms; /* monotonic: the end of the first whose time ends */
  /* This is NULL or the `setup_ms` of the queue that the batch comes from. */
  _Atomic int64_t *setup_ms;
};

static void fail_all(struct batch *b, int rc, const msg_err *err) {
  for (size_t i = 0; i < b->n; i++) {
    b->at[i]->rc = rc;
    b->at[i]->err = *err;
  }
}

static int note_ours(void *arg, const bson_t *doc, msg_err *err) {
  struct batch *b = arg;
  const char *sender = msg_mongo_get_text(doc, "sender");
  msg_oid id;
  (void)err;
  if (!sender || !msg_mongo_get_oid(doc, "_id", &id))
    return MSG_OK;
  for (size_t i = 0; i < b->n; i++)
    if (b->at[i]->rc == MSG_EXISTS && msg_oid_cmp(&b->at[i]->message->id, &id) == 0 &&
        strcmp(b->at[i]->message->sender, sender) == 0)
      b->at[i]->rc = MSG_OK;
  return MSG_OK;
}

/* After a try whose outcome was unknown: what is there from the same sender is ours. */
static void forgive_ours(struct batch *b) {
  msg_mongo_ids ids = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < b->n; i++)
    if (b->at[i]->rc == MSG_EXISTS)
      rc = msg_mongo_ids_add(&ids, &b->at[i]->message->id);
  msg_auto_bson *filter = MSG_BSON({"_id": {"$in": ObjectIds(ids.at, ids.n)}});
  msg_auto_bson *opts = MSG_BSON({"projection": {"sender": 1}});
  if (rc == MSG_OK && ids.n)
    msg_mongo_each(b->u, b->s->names.messages, "send", filter, opts, note_ours, b, NULL);
  msg_mongo_ids_clear(&ids);
}

/* Gives each error to its sender. Returns false if *error concerns the whole batch. So does a time
 * limit, because the server need not list the documents that it did not get to. */
static bool share_errors(struct batch *b, const bson_t *reply, bson_error_t *error) {
  enum { MAX_TIME_EXPIRED = 50 };
  bson_iter_t element;
  if (!msg_mongo_write_errors(reply, &element))
    return false;
  bool any = false;
  bson_error_t one;
  for (int64_t index; msg_mongo_next_write_error(&element, &index, &one); any = true) {
    if (one.code == MAX_TIME_EXPIRED) {
      *error = one;
      return false;
    }
    if (index < 0 || index >= (int64_t)b->n)
      continue;
    waiting *w = b->at[index];
    w->rc = msg_mongo_duplicate_of(&element) == MSG_MONGO_DUPLICATE_ID
                ? msg_mongo_taken(&w->message->id, &w->err)
                : msg_mongo_fail(b->s->store, "send", &one, reply, &w->err);
  }
  return any && !bson_has_field(reply, "writeConcernErrors");
}

/* Only this insert takes the senders' write concern. The client keeps the majority. */
static void set_write_concern(mongoc_collection_t *c, const msg_mongo_session *sender) {
  if (sender->send_w == MSG_WRITE_MAJORITY && !sender->send_unjournaled)
    return;
  mongoc_write_concern_t *concern =
      mongoc_write_concern_copy(mongoc_collection_get_write_concern(c));
  if (sender->send_w != MSG_WRITE_MAJORITY)
    mongoc_write_concern_set_w(concern, sender->send_w);
  if (sender->send_unjournaled)
    mongoc_write_concern_set_journal(concern, false);
  mongoc_collection_set_write_concern(c, concern);
  mongoc_write_concern_destroy(concern);
}

static void insert(struct batch *b) {
  mongoc_collection_t *c = msg_mongo_collection(b->u, b->s->names.messages);
  bson_t *opts = BCON_NEW("ordered", BCON_BOOL(false));
  const msg_mongo_retry retry = msg_mongo_retry_begin(&b->u->timeout);
  bool again = false;
  set_write_concern(c, b->at[0]->session);
  for (;;) {
    bson_error_t error = {0};
    bson_t reply;
    msg_err err = MSG_ERR_INIT;
    fail_all(b, MSG_OK, &err);
    bool ok = mongoc_collection_insert_many(c, b->docs, b->n, msg_mongo_write_opts(b->u, opts),
                                            &reply, &error);
    bool shared = ok || share_errors(b, &reply, &error);
    const enum msg_mongo_repeat repeat = msg_mongo_classify(&error, &reply, MSG_MONGO_WRITE).repeat;
    if (!shared)
      fail_all(b, msg_mongo_fail(b->s->store, "send", &error, &reply, &err), &err);
    bson_destroy(&reply);
    if (shared && again)
      forgive_ours(b);
    if (shared || repeat != MSG_MONGO_REPEAT_COMMAND ||
        !msg_mongo_retry_after(&retry, MSG_MONGO_RETRY_MS))
      break;
    again = true;
  }
  bson_destroy(opts);
  mongoc_collection_destroy(c);
}

static void run(struct batch *b) {
  msg_err err = MSG_ERR_INIT;
  msg_mongo_use u;
  int rc = msg_mongo_take_bounded(b->s, "send", &u, &err);
  if (rc == MSG_OK) {
    b->u = &u;
    u.timeout.progress_ms = b->until_ms - u.timeout.ms; /* The wait for this batch counts. */
    u.timeout.shared_progress_ms = b->setup_ms;
    rc = msg_mongo_indexes(b->s, &u, &err);
    if (rc == MSG_OK)
      rc = msg_mongo_place_admit(b->s, &u, b->at[0]->message->topic, &err);
    u.timeout.shared_progress_ms = NULL;
    if (rc == MSG_OK)
      insert(b);
  }
  if (rc != MSG_OK)
    fail_all(b, rc, &err);
  msg_mongo_give(&u);
}

/* ---- who goes with whom ---- */

/* The single sends that wait for one collection. Guarded by the store's mtx. */
typedef struct msg_mongo_send_queue {
  struct msg_mongo_waiting *first, *last; /* single sends to go out */
  size_t waiting;                         /* how many these are */
  int inserting;                          /* batches of them under way */
  size_t senders;                         /* sends in the last batch and behind it, */
  int64_t served_at_ms;                   /* when it was done, monotonic */
  msg_cond *inserted;                     /* immutable; with the store's mtx */
  /* A batch has last made progress in setting up the collection at this monotonic time. Its thread
   * writes this without the mutex. */
  _Atomic int64_t setup_ms;
} send_queue;

/* Returns NULL when memory is out. */
static send_queue *send_queue_locked(msg_mongo_place *place) {
  if (!place->send_queue)
    place->send_queue = msg_zalloc(sizeof *place->send_queue);
  send_queue *queue = place->send_queue;
  if (queue && !queue->inserted)
    queue->inserted = msg_cond_new();
  return queue && queue->inserted ? queue : NULL;
}

void msg_mongo_send_queue_free(msg_mongo_place *place) {
  if (place->send_queue)
    msg_cond_free(place->send_queue->inserted);
  msg_free(place->send_queue);
}

static waiting *take_first_locked(send_queue *p) {
  waiting *w = p->first;
  p->first = w->next;
  if (!p->first)
    p->last = NULL;
  p->waiting--;
  return w;
}

/* Who is in a hurry ends nobody else's time, and a topic may be refused its collection. */
static bool goes_with(const msg_mongo_place *p, const waiting *first, const waiting *w) {
  return first->timeout_ms == w->timeout_ms && first->session->send_w == w->session->send_w &&
         first->session->send_unjournaled == w->session->send_unjournaled &&
         (p->kind != MSG_MONGO_TOPIC || strcmp(first->message->topic, w->message->topic) == 0);
}

/* The timeout of a waiting send starts again whenever the setup of its collection makes progress,
 * as it would if that send created the indexes itself. */
static int64_t send_deadline(const send_queue *p, const waiting *w) {
  const int64_t after_setup_ms = p->setup_ms + w->timeout_ms;
  return BSON_MAX(w->until_ms, after_setup_ms);
}

static void take_batch_locked(send_queue *p, struct batch *b) {
  size_t bytes = 0;
  while (p->first && b->n < BATCH_ROWS &&
         (b->n == 0 || (bytes + p->first->doc->len <= BATCH_SIZE &&
                        goes_with(b->s->place, b->at[0], p->first)))) {
    waiting *w = take_first_locked(p);
    w->taken = true;
    const int64_t until_ms = send_deadline(p, w);
    b->until_ms = BSON_MIN(until_ms, b->until_ms);
    bytes += w->doc->len;
    b->docs[b->n] = w->doc;
    b->at[b->n++] = w;
  }
}

/* Behind a batch that hangs, until too little of its time is left for another. */
static void give_up_locked(msg_mongo_session *s, send_queue *p, waiting *w) {
  waiting **at = &p->first, *before = NULL;
  while (*at != w) {
    before = *at;
    at = &before->next;
  }
  *at = w->next;
  if (p->last == w)
    p->last = before;
  p->waiting--;
  w->done = true;
  w->rc =
      msg_err_set(&w->err, MSG_UNAVAILABLE,
                  "send: those before it took too much of write_timeout_ms, %lld ms (MongoDB at "
                  "%s)",
                  (long long)w->timeout_ms, s->store->hosts);
}

static void append_locked(send_queue *p, waiting *w) {
  if (p->last)
    p->last->next = w;
  else
    p->first = w;
  p->last = w;
  if (++p->waiting == p->senders && p->inserting)
    msg_cond_broadcast(p->inserted); /* the leader may be gathering */
}

/* A batch costs the servers much, a row in it little; those whose last batch is just done are
 * about to send again. They are waited for on top of those who came meanwhile, or the senders would
 * stay two groups that take turns. Who sends alone waits for nobody. */
static void gather_locked(msg_mongo_session *s, send_queue *p) {
  int64_t deadline_ms = p->served_at_ms + GATHER_MS;
  while (p->waiting < p->senders && msg_clock_mono_ms() < deadline_ms)
    msg_cond_wait_until(p->inserted, s->store->mtx, deadline_ms);
}

static bool may_lead_locked(const send_queue *p, const waiting *w) {
  return p->first && p->first->timeout_ms == w->timeout_ms &&
         (p->inserting == 0 || (p->inserting < AT_ONCE && p->waiting >= SECOND_MIN));
}

/* Thread: holds the lock at begin and end. While one gathers, a second may lead with all of
 * them. */
static void lead(msg_mongo_session *s, send_queue *p, const waiting *w) {
  struct batch b = {.s = s, .until_ms = send_deadline(p, w), .setup_ms = &p->setup_ms};
  if (p->inserting++ == 0)
    gather_locked(s, p);
  take_batch_locked(p, &b);
  if (b.n > 0) {
    msg_mutex_unlock(s->store->mtx);
    run(&b);
    msg_mutex_lock(s->store->mtx);
    p->senders = b.n + p->waiting;
    p->served_at_ms = msg_clock_mono_ms();
  }
  p->inserting--;
  for (size_t i = 0; i < b.n; i++)
    b.at[i]->done = true;
  msg_cond_broadcast(p->inserted);
}

int msg_mongo_combine(msg_mongo_session *s, const msg_message *m, const bson_t *doc, msg_err *err) {
  int64_t begin_ms = msg_clock_mono_ms(), timeout_ms = s->write_timeout_ms;
  waiting w = {.message = m,
               .doc = doc,
               .session = s,
               .timeout_ms = timeout_ms,
               .until_ms = begin_ms + timeout_ms};
  /* On a slow link, the sends behind a large one would time out while they wait for it. */
  if (doc->len >= MSG_MONGO_LARGE_BYTES) {
    run(&(struct batch){.s = s, .at = {&w}, .docs = {doc}, .n = 1, .until_ms = w.until_ms});
    goto done;
  }
  msg_mutex_lock(s->store->mtx);
  send_queue *p = send_queue_locked(s->place);
  if (!p) {
    msg_mutex_unlock(s->store->mtx);
    return msg_err_nomem(err);
  }
  append_locked(p, &w);
  while (!w.done) {
    int64_t now_ms = msg_clock_mono_ms();
    if (!w.taken && now_ms >= send_deadline(p, &w) - timeout_ms / LATE_PART)
      give_up_locked(s, p, &w);
    else if (may_lead_locked(p, &w))
      lead(s, p, &w);
    else
      msg_cond_wait_until(p->inserted, s->store->mtx, now_ms + LOOK_MS);
  }
  msg_mutex_unlock(s->store->mtx);
done:
  if (w.rc != MSG_OK && err)
    *err = w.err;
  return w.rc;
}
