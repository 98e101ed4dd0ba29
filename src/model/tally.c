#include "model/tally.h"

#include <string.h>

#include "base/mem.h"
#include "model/topic.h"

enum { EXACT_MS = 8, DIGITS_MAX = 18 };

static bool locate(const msg_tally *t, const char *topic, size_t *position) {
  size_t lo = 0, hi = t->n;
  while (lo < hi) {
    size_t mid = lo + (hi - lo) / 2;
    if (strcmp(t->rows[mid]->topic, topic) < 0)
      lo = mid + 1;
    else
      hi = mid;
  }
  *position = lo;
  return lo < t->n && strcmp(t->rows[lo]->topic, topic) == 0;
}

const msg_tally_row *msg_tally_find(const msg_tally *t, const char *topic) {
  size_t i;
  return locate(t, topic, &i) ? t->rows[i] : NULL;
}

msg_tally_row *msg_tally_row_of(msg_tally *t, const char *topic) {
  size_t i;
  if (locate(t, topic, &i))
    return t->rows[i];
  size_t named = t->n - (msg_tally_find(t, MSG_TALLY_OTHERS) != NULL);
  size_t length = strlen(topic);
  if (named >= MSG_TALLY_TOPICS || !msg_utf8_valid(topic, length) || length > MSG_TOPIC_MAX) {
    topic = MSG_TALLY_OTHERS;
    if (locate(t, topic, &i))
      return t->rows[i];
  }
  msg_tally_row *row = msg_zalloc(sizeof *row + strlen(topic) + 1);
  if (!row || msg_grow(&t->rows, &t->cap, t->n + 1, sizeof(msg_tally_row *)) != MSG_OK) {
    msg_free(row);
    t->nomem = true;
    return NULL;
  }
  memcpy(row->topic, topic, strlen(topic) + 1);
  memmove(&t->rows[i + 1], &t->rows[i], (t->n++ - i) * sizeof(msg_tally_row *));
  return t->rows[i] = row;
}

void msg_tally_add(msg_tally *t, const char *topic, int figure, int64_t n) {
  msg_tally_row *row = n ? msg_tally_row_of(t, topic) : NULL;
  if (row)
    row->figure[figure] += n;
}

void msg_tally_merge(msg_tally *t, const msg_tally *other) {
  for (size_t i = 0; i < other->n; i++)
    for (int figure = 0; figure < MSG_FIGURE_COUNT; figure++)
      msg_tally_add(t, other->rows[i]->topic, figure, other->rows[i]->figure[figure]);
}

void msg_tally_add_waits(msg_tally *t, const msg_list *claimed, size_t from) {
  for (size_t i = from; i < claimed->n; i++) {
    const msg_message *m = &claimed->at[i];
    int64_t due_ms = m->deliver_at_ms > m->timestamp_ms ? m->deliver_at_ms : m->timestamp_ms;
    msg_tally_row *row = m->attempts == 1 && due_ms > 0 ? msg_tally_row_of(t, m->topic) : NULL;
    if (!row)
      continue;
    int64_t wait_ms = m->since_ms > due_ms ? m->since_ms - due_ms : 0;
    row->figure[MSG_FIGURE_WAIT_SUM_MS] += wait_ms;
    row->figure[MSG_FIGURE_BUCKET_0 + msg_wait_bucket(wait_ms)]++;
  }
}

void msg_tally_clear(msg_tally *t) {
  for (size_t i = 0; i < t->n; i++)
    msg_free(t->rows[i]);
  msg_free(t->rows);
  *t = (msg_tally){0};
}

int64_t msg_tally_folds(const msg_tally *t) {
  const msg_tally_row *others = msg_tally_find(t, MSG_TALLY_OTHERS);
  return others ? others->figure[MSG_FIGURE_FOLDS] : 0;
}

/* Returns whether the row `from` has anything left. */
static bool move_amounts(msg_tally_row *from, msg_tally_row *to, const msg_tally_row *amounts) {
  bool has_rest = false;
  for (int figure = 0; figure < MSG_FIGURE_COUNT; figure++) {
    int64_t held = from->figure[figure], wanted = amounts->figure[figure];
    int64_t moved = wanted < held ? wanted : held;
    from->figure[figure] -= moved;
    to->figure[figure] += moved;
    has_rest |= moved < held;
  }
  return has_rest;
}

bool msg_tally_fold(msg_tally *t, const msg_tally *idle) {
  if (idle->n == 0 || msg_tally_folds(t) != msg_tally_folds(idle))
    return false;
  msg_tally_row *others = msg_tally_row_of(t, MSG_TALLY_OTHERS);
  if (!others)
    return false;
  size_t kept = 0;
  for (size_t i = 0; i < t->n; i++) {
    msg_tally_row *row = t->rows[i];
    const msg_tally_row *amounts = row == others ? NULL : msg_tally_find(idle, row->topic);
    if (!amounts || move_amounts(row, others, amounts))
      t->rows[kept++] = row;
    else
      msg_free(row);
  }
  t->n = kept;
  others->figure[MSG_FIGURE_FOLDS]++;
  return true;
}

void msg_tally_write(const msg_tally *t, msg_str *out) {
  for (size_t i = 0; i < t->n; i++) {
    const msg_tally_row *row = t->rows[i];
    msg_str_appendf(out, "%zu:%s", strlen(row->topic), row->topic);
    for (int figure = 0; figure < MSG_FIGURE_COUNT; figure++)
      if (row->figure[figure] > 0)
        msg_str_appendf(out, " %d=%lld", figure, (long long)row->figure[figure]);
    msg_str_append(out, "\n");
  }
  msg_str_append(out, "\n");
  out->nomem = out->nomem || t->nomem;
}

bool msg_tally_read_number(const char **text, int64_t *out) {
  size_t digits = strspn(*text, "0123456789");
  if (digits == 0 || digits > DIGITS_MAX)
    return false;
  for (*out = 0; digits > 0; digits--)
    *out = *out * 10 + (*(*text)++ - '0');
  return true;
}

int msg_tally_corrupt(msg_err *err) {
  return msg_err_set(err, MSG_CORRUPT,
                     "the queue's monitoring data is damaged: discard it with msg_monitor(0, 0)");
}

int msg_tally_read(msg_tally *t, const char **text, msg_err *err) {
  const char *p = *text;
  while (*p != '\n') {
    int64_t length, figure, value;
    char topic[MSG_TOPIC_MAX + 1] = "";
    if (!msg_tally_read_number(&p, &length) || *p++ != ':' || length > MSG_TOPIC_MAX ||
        strnlen(p, (size_t)length) < (size_t)length)
      return msg_tally_corrupt(err);
    memcpy(topic, p, (size_t)length);
    msg_tally_row *row = msg_tally_row_of(t, topic);
    if (!row)
      return msg_err_nomem(err);
    for (p += length; *p != '\n';) {
      if (*p++ != ' ' || !msg_tally_read_number(&p, &figure) || *p++ != '=' ||
          !msg_tally_read_number(&p, &value))
        return msg_tally_corrupt(err);
      if (figure < MSG_FIGURE_COUNT)
        row->figure[figure] = value;
    }
    p++;
  }
  *text = p + 1;
  return MSG_OK;
}

int msg_wait_bucket(int64_t wait_ms) {
  if (wait_ms <= EXACT_MS)
    return (int)wait_ms;
  int bucket = 1;
  int64_t rest = wait_ms - 1;
  for (; rest >= EXACT_MS; rest /= 2)
    bucket += 4;
  bucket += (int)rest;
  return bucket < MSG_WAIT_BUCKETS ? bucket : MSG_WAIT_BUCKETS - 1;
}

int64_t msg_wait_bucket_limit_ms(int bucket) {
  if (bucket <= EXACT_MS)
    return bucket;
  unsigned step = (unsigned)bucket - 1;
  return (int64_t)((uint64_t)(5 + step % 4) << (step / 4 - 1));
}

int64_t msg_wait_percentile_ms(const int64_t *buckets, int64_t waits, int percent) {
  int64_t rank = (waits * percent + 99) / 100;
  int bucket = 0;
  while (bucket < MSG_WAIT_BUCKETS - 1 && (rank -= buckets[bucket]) > 0)
    bucket++;
  return msg_wait_bucket_limit_ms(bucket);
}
