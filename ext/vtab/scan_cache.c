#include "ext/vtab/scan_cache.h"

#include "base/mem.h"
#include "engine/outbox/overlay.h"
#include "ext/connection/state.h"

enum {
  BYTES_MAX = 64 << 20,
  /* MongoDB closes a cursor that is idle for ten minutes, so an old scan is not continued. */
  CONTINUE_MAX_MS = 60000
};

static void close_find(msg_scan_cache *s) {
  if (s->find)
    s->find->ops->find_close(s->find);
  s->find = NULL;
}

static void drop_rows(msg_scan_cache *s) {
  msg_list_clear(&s->rows);
  s->bytes = s->next = 0;
  s->keeps_rows = false;
}

void msg_scan_cache_stop(msg_scan_cache *s) {
  msg_message_clear(&s->unkept);
  if (!s->keeps_rows)
    close_find(s);
}

void msg_scan_cache_clear(msg_scan_cache *s) {
  drop_rows(s);
  msg_scan_cache_stop(s);
  for (size_t i = 0; i < s->filter.search.n; i++)
    msg_free((char *)s->filter.search.at[i].text);
  msg_filter_clear(&s->filter);
  if (s->opened)
    s->opened->readers--;
  *s = (msg_scan_cache){0};
}

static bool is_repetition(const msg_scan_cache *s, const msg_opened *o, const msg_filter *f) {
  return s->opened == o && msg_filter_equals(&s->filter, f);
}

bool msg_scan_cache_rewind(msg_scan_cache *s, const msg_connection *c, const msg_opened *o,
                           const msg_filter *f) {
  s->next = 0;
  return s->keeps_rows && s->changes == c->changes && is_repetition(s, o, f) &&
         (!s->find || msg_clock_mono_ms() - s->began_ms <= CONTINUE_MAX_MS);
}

static int take_filter(msg_scan_cache *s, msg_filter *f) {
  msg_search *search = &s->filter.search;
  int rc = MSG_OK;
  s->filter = *f;
  msg_filter_init(f);
  for (size_t i = 0; i < search->n; i++)
    if (!(search->at[i].text = msg_strdup(search->at[i].text)))
      rc = MSG_NOMEM;
  return rc;
}

int msg_scan_cache_find(msg_scan_cache *s, const msg_connection *c, msg_opened *o,
                        const msg_call *call, msg_filter *f, msg_err *err) {
  const bool repeats = is_repetition(s, o, f), is_too_large = repeats && s->is_too_large;
  msg_scan_cache_clear(s);
  const int rc = take_filter(s, f) == MSG_OK ? msg_overlay_find(call, &s->filter, &s->find, err)
                                             : msg_err_nomem(err);
  if (rc != MSG_OK)
    return rc;
  s->opened = o;
  o->readers++;
  s->changes = c->changes;
  s->began_ms = msg_clock_mono_ms();
  s->is_too_large = is_too_large;
  s->keeps_rows = repeats && !is_too_large;
  return MSG_OK;
}

/* If the row does not fit, this scan and its repetitions go on without keeping any. */
static void keep_row(msg_scan_cache *s) {
  s->bytes += msg_message_bytes(&s->unkept);
  msg_message *row = s->bytes <= BYTES_MAX ? msg_list_add(&s->rows) : NULL;
  if (row) {
    *row = s->unkept;
    msg_message_init(&s->unkept);
  } else {
    drop_rows(s);
    s->is_too_large = true;
  }
}

int msg_scan_cache_next(msg_scan_cache *s, msg_message *out, msg_err *err) {
  if (s->next == s->rows.n) {
    msg_message row;
    msg_message_clear(&s->unkept);
    const int rc = s->find ? s->find->ops->find_next(s->find, &row, err) : MSG_NOTFOUND;
    if (rc == MSG_NOTFOUND)
      close_find(s);
    if (rc != MSG_OK)
      return rc;
    s->unkept = row;
    if (s->keeps_rows)
      keep_row(s);
  }
  *out = s->keeps_rows ? s->rows.at[s->next++] : s->unkept;
  return MSG_OK;
}
