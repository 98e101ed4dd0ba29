#include "engine/outbox/overlay.h"

#include <stdlib.h>

#include "base/clock.h"
#include "base/mem.h"
#include "base/sort.h"
#include "engine/outbox/duplicates.h"

enum { IDS_PER_QUERY = 1000 };

/* A scan merges the transaction's own rows into those of the store. */
typedef struct overlay {
  msg_find base;
  const msg_channel *channel;
  msg_filter order;  /* Only the order of the scan's filter is set. */
  msg_find *stored;  /* This is NULL once the store has no more rows. */
  msg_message ahead; /* The store's next row is here if `has_ahead` is set. */
  bool has_ahead;
  msg_oid *hidden; /* The store's rows with these sorted ids are outdated. */
  size_t hidden_count, hidden_cap;
  bool replaces; /* A send of the transaction replaces other messages. */
  msg_list own;
  size_t next_own;
} overlay;

/* --- the transaction's own rows -------------------------------------------------------------- */

msg_message msg_overlay_view(const msg_write *w, int64_t now_ms) {
  if (w->record.kind == MSG_RECORD_EDIT) {
    const msg_edit edit = msg_record_edit(&w->record);
    msg_message m = msg_update_result(&edit.update, w->scanned, w->record.edited_ms);
    if (m.state == MSG_STATE_DELAYED && m.deliver_at_ms <= now_ms)
      m.state = MSG_STATE_READY;
    return m;
  }
  msg_message m = w->record.message;
  m.is_unsent = true;
  m.seq = msg_oid_seq(&m.id);
  m.processed_by = m.processed_by ? m.processed_by : "[]";
  if (m.state == MSG_STATE_DEAD)
    return m;
  m.waiting = m.wait_for != NULL;
  m.state = m.waiting                  ? MSG_STATE_BLOCKED
            : m.deliver_at_ms > now_ms ? MSG_STATE_DELAYED
                                       : MSG_STATE_READY;
  return m;
}

bool msg_overlay_is_replaced(const msg_channel *channel, const msg_message *m,
                             const msg_write *send) {
  if (m->state != MSG_STATE_DELAYED && m->state != MSG_STATE_BLOCKED &&
      (m->state != MSG_STATE_READY || !m->exclusive))
    return false;
  const msg_buffer *buffer = &channel->txn->buffer;
  const msg_write *later = msg_buffer_find_key(buffer, channel->store, m, NULL);
  while (later && later != send && !later->record.message.replaces)
    later = msg_buffer_find_key(buffer, channel->store, m, later);
  return later && later != send && !later->applied;
}

static int add_write(overlay *o, const msg_filter *filter, const msg_write *w, int64_t now_ms) {
  if (!w || !msg_write_belongs(w, o->channel->store, false))
    return MSG_OK;
  const msg_record *r = &w->record;
  const bool sends = r->kind == MSG_RECORD_SEND;
  if (r->kind == MSG_RECORD_EDIT ||
      (msg_record_kind_settles(r->kind) && r->how.verb == MSG_SETTLE_ACK)) {
    if (msg_grow(&o->hidden, &o->hidden_cap, o->hidden_count + 1, sizeof *o->hidden) != MSG_OK)
      return MSG_NOMEM;
    o->hidden[o->hidden_count++] = r->message.id;
  }
  o->replaces |= sends && r->message.replaces;
  if (sends ? !msg_oid_is_zero(&w->duplicate_of) : r->kind != MSG_RECORD_EDIT || r->edit.removes)
    return MSG_OK;
  const msg_message view = msg_overlay_view(w, now_ms);
  if (!msg_filter_match(filter, &view) ||
      msg_overlay_is_replaced(o->channel, &view, sends ? w : NULL))
    return MSG_OK;
  const msg_write *settle = msg_buffer_find_id(&o->channel->txn->buffer, w->store, &view.id, true);
  if (!sends && settle && settle->record.how.verb == MSG_SETTLE_ACK)
    return MSG_OK;
  msg_message *row = msg_list_add(&o->own);
  return row ? msg_message_copy(row, &view) : MSG_NOMEM;
}

/* A lookup by one id uses the buffer's index, because programs make one for each of many jobs. */
static int collect(overlay *o, const msg_filter *filter) {
  const msg_buffer *buffer = &o->channel->txn->buffer;
  const int64_t now_ms = msg_clock_now_ms();
  int rc = MSG_OK;
  if (filter->id_count == 1) {
    static const enum msg_record_kind KINDS[] = {MSG_RECORD_SETTLE, MSG_RECORD_EDIT,
                                                 MSG_RECORD_SEND};
    for (size_t i = 0; rc == MSG_OK && i < sizeof KINDS / sizeof *KINDS; i++)
      rc = add_write(o, filter,
                     msg_buffer_find_unapplied(buffer, o->channel->store, filter->ids, KINDS[i]),
                     now_ms);
  }
  for (size_t i = 0; rc == MSG_OK && filter->id_count != 1 && i < buffer->n; i++)
    rc = add_write(o, filter, buffer->at[i], now_ms);
  msg_sort(o->hidden, o->hidden_count, sizeof *o->hidden, msg_oid_order);
  msg_filter_sort(filter, &o->own);
  if (filter->limit >= 0)
    msg_list_truncate(&o->own, (size_t)filter->limit);
  return rc;
}

/* The buffer does not keep the stored value of a message that it updates. */
static bool lacks_value(const msg_channel *channel, const msg_oid *id) {
  const msg_buffer *buffer = &channel->txn->buffer;
  const msg_write *w = msg_buffer_find_unapplied(buffer, channel->store, id, MSG_RECORD_EDIT);
  return w && !w->record.edit.removes &&
         !(w->record.edit.update.content_fields & MSG_FIELD_BIT(VALUE));
}

static bool has_value(void *is_missing, size_t i, const msg_message *m) {
  (void)m;
  return !((const bool *)is_missing)[i];
}

/* A row whose message has left the store meanwhile is dropped. */
static int read_values(overlay *o, msg_err *err) {
  msg_session *session = o->channel->session;
  bool *is_missing = msg_zalloc(o->own.n);
  int rc = is_missing ? MSG_OK : msg_err_nomem(err);
  for (size_t next = 0; is_missing && rc == MSG_OK && next < o->own.n;) {
    msg_oid ids[IDS_PER_QUERY];
    size_t rows[IDS_PER_QUERY];
    msg_filter filter;
    msg_filter_init(&filter);
    filter.ids = ids;
    filter.bare = filter.ignores_locks = true;
    filter.unused = MSG_FIELDS_ALL & ~MSG_FIELD_BIT(VALUE);
    for (; next < o->own.n && filter.id_count < IDS_PER_QUERY; next++) {
      if ((is_missing[next] = lacks_value(o->channel, &o->own.at[next].id))) {
        rows[filter.id_count] = next;
        ids[filter.id_count++] = o->own.at[next].id;
      }
    }
    msg_find *find;
    if (filter.id_count == 0 ||
        (rc = session->ops->admin.find(session, &filter, &find, err)) != MSG_OK)
      break;
    for (msg_message m; (rc = find->ops->find_next(find, &m, err)) == MSG_OK;
         msg_message_clear(&m)) {
      const size_t i = msg_oid_index(ids, filter.id_count, &m.id);
      if (i < filter.id_count && is_missing[rows[i]]) {
        o->own.at[rows[i]].value = m.value;
        m.value = (msg_value){0};
        is_missing[rows[i]] = false;
      }
    }
    find->ops->find_close(find);
    rc = rc == MSG_NOTFOUND ? MSG_OK : rc;
  }
  if (rc == MSG_OK)
    msg_list_keep(&o->own, has_value, is_missing);
  msg_free(is_missing);
  return rc;
}

/* --- merging --------------------------------------------------------------------------------- */

static bool is_hidden(const overlay *o, const msg_message *m) {
  return (o->hidden_count > 0 &&
          bsearch(&m->id, o->hidden, o->hidden_count, sizeof *o->hidden, msg_oid_order)) ||
         msg_overlay_is_replaced(o->channel, m, NULL);
}

static int read_ahead(overlay *o, msg_err *err) {
  while (o->stored && !o->has_ahead) {
    const int rc = o->stored->ops->find_next(o->stored, &o->ahead, err);
    if (rc == MSG_NOTFOUND) {
      o->stored->ops->find_close(o->stored);
      o->stored = NULL;
    } else if (rc != MSG_OK) {
      return rc;
    } else if (!(o->has_ahead = !is_hidden(o, &o->ahead))) {
      msg_message_clear(&o->ahead);
    }
  }
  return MSG_OK;
}

static int overlay_next(msg_find *base, msg_message *out, msg_err *err) {
  overlay *o = (overlay *)base;
  const int rc = read_ahead(o, err);
  if (rc != MSG_OK)
    return rc;
  msg_message *own = o->next_own < o->own.n ? &o->own.at[o->next_own] : NULL;
  if (own && (!o->has_ahead || msg_filter_precedes(&o->order, own, &o->ahead))) {
    *out = *own;
    msg_message_init(own);
    o->next_own++;
    return MSG_OK;
  }
  if (!o->has_ahead)
    return MSG_NOTFOUND;
  *out = o->ahead;
  o->has_ahead = false;
  return MSG_OK;
}

static void overlay_close(msg_find *base) {
  overlay *o = (overlay *)base;
  if (o->stored)
    o->stored->ops->find_close(o->stored);
  if (o->has_ahead)
    msg_message_clear(&o->ahead);
  msg_list_clear(&o->own);
  msg_free(o->hidden);
  msg_free(o);
}

static int start(overlay *o, const msg_call *call, const msg_filter *filter, msg_err *err) {
  int rc = msg_channel_resolve_keys(call->channel, call, err);
  if (rc != MSG_OK)
    return rc;
  if (collect(o, filter) != MSG_OK)
    return msg_err_nomem(err);
  if (o->own.n > 0 && !(filter->unused & MSG_FIELD_BIT(VALUE)) &&
      (rc = read_values(o, err)) != MSG_OK)
    return rc;
  if (filter->id_count == 1 && o->own.n + o->hidden_count > 0)
    return MSG_OK;
  /* The store's rows need their topics and keys for a replacement, and the limit must count only
   * those that are shown. */
  msg_filter wider = *filter;
  wider.unused &= ~(MSG_FIELD_BIT(TOPIC) | MSG_FIELD_BIT(KEY));
  if (wider.limit > 0)
    wider.limit = o->replaces ? -1 : msg_clock_add(wider.limit, (int64_t)o->hidden_count);
  return call->session->ops->admin.find(call->session, &wider, &o->stored, err);
}

int msg_overlay_find(const msg_call *call, const msg_filter *filter, msg_find **out, msg_err *err) {
  static const struct msg_find_ops OPS = {overlay_next, overlay_close};
  if (!call->channel || call->channel->txn->buffer.n == 0)
    return call->session->ops->admin.find(call->session, filter, out, err);
  overlay *o = msg_zalloc(sizeof *o);
  if (!o)
    return msg_err_nomem(err);
  o->base.ops = &OPS;
  o->channel = call->channel;
  o->order = (msg_filter){.order = filter->order, .descending = filter->descending};
  const int rc = start(o, call, filter, err);
  if (rc == MSG_OK)
    *out = &o->base;
  else
    overlay_close(&o->base);
  return rc;
}

int msg_overlay_get(const msg_call *call, msg_filter filter, const msg_oid *id, msg_message *out,
                    msg_err *err) {
  msg_find *find = NULL;
  filter.ids = (msg_oid[]){*id};
  filter.id_count = 1;
  const int rc = msg_overlay_find(call, &filter, &find, err);
  return find ? msg_find_take_first(find, out, err) : rc;
}

msg_filter msg_overlay_state_filter(bool durable) {
  msg_filter filter;
  msg_filter_init(&filter);
  filter.bare = true;
  filter.durable = durable;
  filter.unused = MSG_FIELDS_PAYLOAD;
  return filter;
}
