#include "model/filter.h"

#include <string.h>

#include "base/mem.h"
#include "base/sort.h"

void msg_filter_init(msg_filter *f) {
  *f = (msg_filter){.seq = {INT64_MIN, INT64_MAX}, .limit = -1};
}

static void free_texts(char **at, size_t n) {
  for (size_t i = 0; i < n; i++)
    msg_free(at[i]);
  msg_free(at);
}

void msg_filter_clear(msg_filter *f) {
  free_texts(f->topics, f->topic_count);
  for (size_t i = 0; i < f->term_count; i++)
    msg_term_clear(&f->terms[i]);
  msg_free(f->terms);
  msg_free(f->part_of);
  msg_free(f->wait_for);
  msg_free(f->ids);
  msg_filter_init(f);
}

/* Room for one element more in an array that only these functions fill: full at 0, 8, 16, 32,
 * ... */
static int make_room(void *array, size_t count, size_t size) {
  size_t cap = count;
  if (count != 0 && (count < 8 || (count & (count - 1)) != 0))
    return MSG_OK;
  return msg_grow(array, &cap, count + 1, size);
}

int msg_filter_add_topic(msg_filter *f, const char *topic) {
  char *copy = msg_strdup(topic);
  if (!copy || make_room(&f->topics, f->topic_count, sizeof *f->topics) != MSG_OK) {
    msg_free(copy);
    return MSG_NOMEM;
  }
  f->topics[f->topic_count++] = copy;
  return MSG_OK;
}

int msg_filter_add_term(msg_filter *f, const msg_term *term) {
  msg_term copy = {.field = term->field, .op = term->op};
  int rc = make_room(&f->terms, f->term_count, sizeof *f->terms);
  for (size_t i = 0; rc == MSG_OK && i < term->n; i++)
    rc = msg_term_add(&copy, term->values[i]);
  msg_term_sort(&copy);
  if (rc == MSG_OK)
    f->terms[f->term_count++] = copy;
  else
    msg_term_clear(&copy);
  return rc;
}

int msg_filter_compare(msg_filter *f, enum msg_field field, enum msg_term_op op, msg_value v) {
  return msg_filter_add_term(f, &(msg_term){.field = field, .op = op, .values = &v, .n = 1});
}

int msg_filter_add_id(msg_filter *f, const msg_oid *id) {
  if (make_room(&f->ids, f->id_count, sizeof *f->ids) != MSG_OK)
    return MSG_NOMEM;
  f->ids[f->id_count++] = *id;
  return MSG_OK;
}

int msg_filter_copy(msg_filter *out, const msg_filter *f) {
  *out = *f;
  out->topics = NULL;
  out->terms = NULL;
  out->ids = NULL;
  out->topic_count = out->term_count = out->id_count = 0;
  out->part_of = msg_strdup(f->part_of);
  out->wait_for = msg_strdup(f->wait_for);
  int rc = (f->part_of && !out->part_of) || (f->wait_for && !out->wait_for) ? MSG_NOMEM : MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < f->topic_count; i++)
    rc = msg_filter_add_topic(out, f->topics[i]);
  for (size_t i = 0; rc == MSG_OK && i < f->term_count; i++)
    rc = msg_filter_add_term(out, &f->terms[i]);
  for (size_t i = 0; rc == MSG_OK && i < f->id_count; i++)
    rc = msg_filter_add_id(out, &f->ids[i]);
  return rc;
}

bool msg_filter_names_keys(const msg_filter *f) {
  for (size_t i = 0; f->topics && i < f->term_count; i++)
    if (f->terms[i].field == MSG_FIELD_KEY && f->terms[i].op == MSG_TERM_IN)
      return true;
  return false;
}

void msg_filter_cut_ids(msg_filter *f, const msg_oid *lo, const msg_oid *hi) {
  if (lo && (!f->has_id_lo || msg_oid_cmp(lo, &f->id_lo) > 0))
    f->id_lo = *lo;
  if (hi && (!f->has_id_hi || msg_oid_cmp(hi, &f->id_hi) < 0))
    f->id_hi = *hi;
  f->has_id_lo = f->has_id_lo || lo;
  f->has_id_hi = f->has_id_hi || hi;
}

void msg_range_cut(msg_range *r, int64_t lo, int64_t hi) {
  if (lo > r->lo)
    r->lo = lo;
  if (hi < r->hi)
    r->hi = hi;
}

static bool in_range(const msg_range *r, int64_t i) {
  return i >= r->lo && i <= r->hi;
}

/* A field the store did not give (NULL) matches no wish. */
static bool in_texts(char *const *at, size_t n, const char *text) {
  if (!at)
    return true;
  for (size_t i = 0; text && i < n; i++)
    if (strcmp(at[i], text) == 0)
      return true;
  return false;
}

/* Linear: the lists come from IN (...), and stores with an index never ask. */
static bool id_ok(const msg_filter *f, const msg_oid *id) {
  if (f->has_id_lo && msg_oid_cmp(id, &f->id_lo) < 0)
    return false;
  if (f->has_id_hi && msg_oid_cmp(id, &f->id_hi) > 0)
    return false;
  return !f->ids || msg_oid_index(f->ids, f->id_count, id) < f->id_count;
}

bool msg_filter_match(const msg_filter *f, const msg_message *m) {
  for (size_t i = 0; i < f->term_count; i++)
    if (!msg_term_admits(&f->terms[i], msg_message_field(m, f->terms[i].field)))
      return false;
  if (f->jobs &&
      (!m->exclusive || m->state == MSG_STATE_PROCESSED || m->state == MSG_STATE_EXPIRED))
    return false;
  const bool has_id = id_ok(f, &m->id) || (f->follows_moves && id_ok(f, &m->origin));
  return !f->none && has_id && (f->states == 0 || (f->states >> m->state & 1) != 0) &&
         in_range(&f->seq, m->seq) && (!f->part_of || in_texts(&f->part_of, 1, m->part_of)) &&
         (!f->wait_for || in_texts(&f->wait_for, 1, m->wait_for)) &&
         in_texts(f->topics, f->topic_count, m->topic);
}

/* --- order --------------------------------------------------------------------------------- */

static int by_seq(const void *left, const void *right) {
  const msg_message *a = left, *b = right;
  return a->seq == b->seq ? msg_oid_cmp(&a->id, &b->id) : a->seq < b->seq ? -1 : 1;
}

static int by_number(int64_t left, int64_t right, const msg_message *a, const msg_message *b) {
  return left == right ? by_seq(a, b) : left < right ? -1 : 1;
}

static int by_timestamp(const void *left, const void *right) {
  const msg_message *a = left, *b = right;
  return by_number(a->timestamp_ms, b->timestamp_ms, a, b);
}

static int by_attempts(const void *left, const void *right) {
  const msg_message *a = left, *b = right;
  return by_number(a->attempts, b->attempts, a, b);
}

static int by_deliver_at(const void *left, const void *right) {
  const msg_message *a = left, *b = right;
  return by_number(a->deliver_at_ms, b->deliver_at_ms, a, b);
}

static int by_delivery(const void *left, const void *right) {
  return msg_message_cmp(left, right);
}

static int (*const ORDERS[])(const void *, const void *) = {
    [MSG_ORDER_ANY] = msg_oid_order,    [MSG_ORDER_ID] = msg_oid_order,
    [MSG_ORDER_SEQ] = by_seq,           [MSG_ORDER_TIMESTAMP] = by_timestamp,
    [MSG_ORDER_ATTEMPTS] = by_attempts, [MSG_ORDER_DELIVER_AT] = by_deliver_at,
    [MSG_ORDER_DELIVERY] = by_delivery,
};

enum msg_field msg_order_field(enum msg_order order) {
  return order == MSG_ORDER_TIMESTAMP  ? MSG_FIELD_TIMESTAMP
         : order == MSG_ORDER_ATTEMPTS ? MSG_FIELD_ATTEMPTS
         : order > MSG_ORDER_SEQ       ? MSG_FIELD_DELIVER_AT
                                       : MSG_FIELD_ID;
}

bool msg_filter_precedes(const msg_filter *f, const msg_message *a, const msg_message *b) {
  return (f->descending ? ORDERS[f->order](b, a) : ORDERS[f->order](a, b)) < 0;
}

void msg_filter_sort(const msg_filter *f, msg_list *list) {
  msg_sort(list->at, list->n, sizeof *list->at, ORDERS[f->order]);
  for (size_t i = 0; f->descending && i < list->n / 2; i++) {
    msg_message m = list->at[i];
    list->at[i] = list->at[list->n - 1 - i];
    list->at[list->n - 1 - i] = m;
  }
}
