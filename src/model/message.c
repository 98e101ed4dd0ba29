#include "model/message.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "base/sort.h"

static const char *const STATES[MSG_STATE_COUNT] = {"ready",     "delayed", "claimed", "blocked",
                                                    "processed", "dead",    "expired"};

void msg_message_init(msg_message *m) {
  *m = (msg_message)MSG_MESSAGE_INIT;
}

static void free_texts(msg_message *m) {
  char *texts[] = {m->msg,      m->map,    m->additional, m->processed_by, m->key,
                   m->group,    m->reason, m->owner,      m->part_of,      m->wait_for,
                   m->progress, m->signal, m->sleep,      m->extra,        m->java_worker};
  for (size_t i = 0; i < sizeof texts / sizeof texts[0]; i++)
    if (texts[i])
      msg_free(texts[i]);
  if (m->lent)
    return;
  msg_free(m->topic);
  msg_free(m->sender);
  msg_free(m->sender_host);
}

void msg_message_clear(msg_message *m) {
  free_texts(m);
  msg_value_clear(&m->value);
  for (size_t i = 0; i < m->recipient_count; i++)
    msg_free(m->recipients[i]);
  msg_free(m->recipients);
  msg_message_init(m);
}

/* Replaces the text that *field borrows from the source by a copy. */
static bool own_text(char **field) {
  if (!*field)
    return true;
  *field = msg_strdup(*field);
  return *field != NULL;
}

/* Takes over every text; those after a failed one become NULL, so that clear frees no borrowed
 * text. */
static bool own_texts(msg_message *m) {
  char **fields[] = {&m->topic,        &m->msg,     &m->map,        &m->additional, &m->sender,
                     &m->sender_host,  &m->key,     &m->group,      &m->reason,     &m->owner,
                     &m->processed_by, &m->part_of, &m->wait_for,   &m->progress,   &m->signal,
                     &m->sleep,        &m->extra,   &m->java_worker};
  bool ok = true;
  for (size_t i = 0; i < sizeof fields / sizeof fields[0]; i++) {
    if (ok)
      ok = own_text(fields[i]);
    else
      *fields[i] = NULL;
  }
  return ok;
}

/* Starts as a flat copy, whose pointers are replaced one by one; *out is written at the end. */
int msg_message_copy(msg_message *out, const msg_message *m) {
  msg_message copy = *m;
  copy.value = (msg_value){0};
  copy.recipients = NULL;
  copy.recipient_count = 0;
  copy.lent = false;
  msg_message_init(out);
  if (!own_texts(&copy) || msg_value_copy(&copy.value, &m->value) != MSG_OK)
    goto nomem;
  for (size_t i = 0; i < m->recipient_count; i++)
    if (msg_message_add_recipient(&copy, m->recipients[i]) != MSG_OK)
      goto nomem;
  *out = copy;
  return MSG_OK;
nomem:
  msg_message_clear(&copy);
  return MSG_NOMEM;
}

msg_message *msg_message_new_without_value(const msg_message *m) {
  msg_message source = *m, *copy = msg_alloc(sizeof *copy);
  source.value = (msg_value){0};
  if (copy && msg_message_copy(copy, &source) == MSG_OK)
    return copy;
  msg_free(copy);
  return NULL;
}

void msg_message_free(msg_message *m) {
  if (m)
    msg_message_clear(m);
  msg_free(m);
}

int msg_message_add_recipient(msg_message *m, const char *node) {
  char *copy = msg_strdup(node);
  size_t cap = 1; /* Resizing to the same size costs nothing. */
  while (cap <= m->recipient_count)
    cap *= 2;
  char **grown = copy ? msg_resize(m->recipients, cap * sizeof *grown) : NULL;
  if (!grown) {
    msg_free(copy);
    return MSG_NOMEM;
  }
  m->recipients = grown;
  m->recipients[m->recipient_count++] = copy;
  return MSG_OK;
}

static int by_name_then_position(const void *a, const void *b) {
  char **x = *(char **const *)a, **y = *(char **const *)b;
  int order = strcmp(*x, *y);
  return order ? order : (x > y) - (x < y);
}

int msg_message_unique_recipients(msg_message *m) {
  const size_t n = m->recipient_count;
  if (n < 2)
    return MSG_OK;
  char ***sorted = msg_alloc(n * sizeof *sorted);
  if (!sorted)
    return MSG_NOMEM;
  for (size_t i = 0; i < n; i++)
    sorted[i] = &m->recipients[i];
  qsort(sorted, n, sizeof *sorted, by_name_then_position);
  for (size_t i = n - 1; i > 0; i--) {
    if (strcmp(*sorted[i], *sorted[i - 1]) == 0) {
      msg_free(*sorted[i]);
      *sorted[i] = NULL;
    }
  }
  msg_free(sorted);
  m->recipient_count = 0;
  for (size_t i = 0; i < n; i++)
    if (m->recipients[i])
      m->recipients[m->recipient_count++] = m->recipients[i];
  return MSG_OK;
}

bool msg_message_has_recipient(const msg_message *m, const char *node) {
  for (size_t i = 0; i < m->recipient_count; i++)
    if (strcmp(m->recipients[i], node) == 0)
      return true;
  return false;
}

static size_t text_bytes(const char *s) {
  return s ? strlen(s) + 1 : 0;
}

size_t msg_message_bytes(const msg_message *m) {
  size_t n = sizeof *m + m->value.n + text_bytes(m->topic) + text_bytes(m->msg) +
             text_bytes(m->map) + text_bytes(m->additional) + text_bytes(m->sender) +
             text_bytes(m->sender_host) + text_bytes(m->key) + text_bytes(m->group) +
             text_bytes(m->reason) + text_bytes(m->processed_by) + text_bytes(m->extra);
  for (size_t i = 0; i < m->recipient_count; i++)
    n += text_bytes(m->recipients[i]) + sizeof(char *);
  return n;
}

const char *msg_state_name(enum msg_state s) {
  return (unsigned)s < MSG_STATE_COUNT ? STATES[s] : "unknown";
}

/* --- lists --------------------------------------------------------------------------------- */

int msg_list_reserve(msg_list *l, size_t n) {
  return msg_grow(&l->at, &l->cap, l->n + n, sizeof *l->at);
}

msg_message *msg_list_add(msg_list *l) {
  if (msg_list_reserve(l, 1) != MSG_OK)
    return NULL;
  msg_message *m = &l->at[l->n++];
  msg_message_init(m);
  return m;
}

char *msg_list_lend(msg_list *l, const char *text) {
  return msg_texts_keep(&l->lends, text);
}

void msg_list_truncate(msg_list *l, size_t n) {
  while (l->n > n)
    msg_message_clear(&l->at[--l->n]);
}

void msg_list_clear(msg_list *l) {
  for (size_t i = 0; i < l->n; i++)
    msg_message_clear(&l->at[i]);
  msg_free(l->at);
  msg_texts_clear(&l->lends);
  *l = (msg_list)MSG_LIST_INIT;
}

void msg_list_keep(msg_list *l, bool (*keeps)(void *arg, size_t i, const msg_message *m),
                   void *arg) {
  size_t n = 0;
  for (size_t i = 0; i < l->n; i++) {
    if (keeps(arg, i, &l->at[i]))
      l->at[n++] = l->at[i];
    else
      msg_message_clear(&l->at[i]);
  }
  l->n = n;
}

/* By comparison: a difference of two times may overflow. */
static int cmp_i64(int64_t a, int64_t b) {
  return (a > b) - (a < b);
}

int64_t msg_message_correct_times(msg_message *m, int64_t ahead_ms, int64_t now_ms) {
  int64_t sent_ms = m->timestamp_ms;
  if (sent_ms - now_ms > ahead_ms)
    ahead_ms = sent_ms - now_ms;
  if (m->copied || ahead_ms == 0)
    return 0;
  m->timestamp_ms -= ahead_ms;
  /* The clock may have been right at the send and wrong only later, so `ahead_ms` could end a delay
   * early. Only a timestamp in the future proves that the send's own clock was ahead. */
  if (m->deliver_at_ms == sent_ms)
    m->deliver_at_ms = m->timestamp_ms;
  else if (m->delay_ms > 0 && sent_ms > now_ms)
    m->deliver_at_ms = msg_clock_add(now_ms, m->delay_ms);
  if (m->delete_at_ms != MSG_NEVER)
    m->delete_at_ms = msg_clock_add(
        m->deliver_at_ms > m->timestamp_ms ? m->deliver_at_ms : m->timestamp_ms, m->ttl_ms);
  return ahead_ms;
}

msg_rank msg_message_rank(const msg_message *m) {
  return (msg_rank){m->priority, m->deliver_at_ms, m->seq, m->id};
}

int msg_rank_cmp(const msg_rank *a, const msg_rank *b) {
  int c = cmp_i64(a->priority, b->priority);
  if (c == 0)
    c = cmp_i64(a->deliver_at_ms, b->deliver_at_ms);
  if (c == 0)
    c = cmp_i64(a->seq, b->seq);
  return c != 0 ? c : msg_oid_cmp(&a->id, &b->id);
}

int msg_message_cmp(const msg_message *a, const msg_message *b) {
  msg_rank x = msg_message_rank(a), y = msg_message_rank(b);
  return msg_rank_cmp(&x, &y);
}

bool msg_message_is_behind(const msg_message *m, const msg_rank *rank) {
  msg_rank own = msg_message_rank(m);
  return msg_rank_cmp(&own, rank) > 0;
}

static int cmp_delivery(const void *a, const void *b) {
  return msg_message_cmp(a, b);
}

void msg_list_sort(msg_list *l) {
  msg_sort(l->at, l->n, sizeof *l->at, cmp_delivery);
}

bool msg_list_has(const msg_list *l, size_t from, const msg_oid *id) {
  while (from < l->n && msg_oid_cmp(&l->at[from].id, id) != 0)
    from++;
  return from < l->n;
}
