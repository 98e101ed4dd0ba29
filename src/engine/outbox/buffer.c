#include "engine/outbox/buffer.h"

#include <string.h>

#include "base/hash.h"
#include "base/mem.h"

#define FIRST_CAPACITY 8

static msg_write **id_bucket(const msg_buffer *b, const msg_oid *id) {
  return &b->buckets[msg_hash_bytes(MSG_HASH_INIT, id, sizeof *id) % b->cap];
}

/* A send is listed by its topic and key, and a change by its kind and name. */
static msg_write **key_bucket(const msg_buffer *b, const char *scope, const char *key) {
  return &b->buckets[b->cap + msg_hash_text(msg_hash_text(MSG_HASH_INIT, scope), key) % b->cap];
}

static msg_write **step_bucket(const msg_buffer *b, const msg_oid *id, const char *name) {
  return key_bucket(b, msg_oid_text(id).s, name);
}

static msg_write **set_bucket(const msg_buffer *b, const char *set) {
  return &b->buckets[MSG_BY_AWAITED_SET * b->cap + msg_hash_text(MSG_HASH_INIT, set) % b->cap];
}

/* Returns NULL if the index does not list the write. */
static msg_write **bucket_of(const msg_buffer *b, const msg_write *w, int index) {
  const msg_message *m = &w->record.message;
  const msg_change *c = &w->record.change;
  const msg_step *step = &w->record.step;
  if (index == MSG_BY_AWAITED_SET)
    return m->wait_for ? set_bucket(b, m->wait_for) : NULL;
  if (step->name)
    return index == MSG_BY_KEY ? step_bucket(b, &step->id, step->name) : NULL;
  if (index == MSG_BY_ID)
    return w->discard_file || w->changed || c->kind ? NULL : id_bucket(b, &m->id);
  if (c->kind)
    return key_bucket(b, c->kind, c->name);
  return m->key ? key_bucket(b, m->topic, m->key) : NULL;
}

static bool equals(const char *text, const char *wanted) {
  return text && strcmp(text, wanted) == 0;
}

static void link_write(const msg_buffer *b, msg_write *w) {
  for (int index = 0; index < MSG_BUFFER_INDEXES; index++) {
    msg_write **bucket = bucket_of(b, w, index);
    if (bucket) {
      w->chain[index] = *bucket;
      *bucket = w;
    }
  }
}

static bool grow(msg_buffer *b) {
  size_t cap = b->cap ? 2 * b->cap : FIRST_CAPACITY;
  msg_write **buckets = msg_zalloc(MSG_BUFFER_INDEXES * cap * sizeof(msg_write *));
  msg_write **at = buckets ? msg_resize(b->at, cap * sizeof(msg_write *)) : NULL;
  if (!at) {
    msg_free(buckets);
    return false;
  }
  msg_free(b->buckets);
  b->buckets = buckets;
  b->at = at;
  b->cap = cap;
  for (size_t i = 0; i < b->n; i++)
    link_write(b, at[i]);
  return true;
}

static void clear_write(msg_write *w) {
  msg_record_clear(&w->record);
  msg_message_free(w->scanned);
}

int msg_buffer_add(msg_buffer *buffer, msg_write *write, msg_err *err) {
  msg_write *copy = buffer->n < buffer->cap || grow(buffer) ? msg_alloc(sizeof *copy) : NULL;
  if (!copy) {
    clear_write(write);
    return msg_err_nomem(err);
  }
  *copy = *write;
  copy->size = msg_record_encode(&copy->record, NULL);
  buffer->bytes += copy->size;
  buffer->replacing += copy->record.message.replaces;
  buffer->at[buffer->n++] = copy;
  link_write(buffer, copy);
  return MSG_OK;
}

static void swap_record(msg_buffer *buffer, msg_write *w, msg_record *other) {
  const msg_record own = w->record;
  w->record = *other;
  *other = own;
  buffer->bytes -= w->size;
  w->size = msg_record_encode(&w->record, NULL);
  buffer->bytes += w->size;
}

int msg_buffer_change(msg_buffer *buffer, msg_write *write, msg_record *record, msg_err *err) {
  msg_write undo = {.channel = write->channel, .is_obsolete = true, .changed = write};
  if ((record && !(undo.previous = msg_alloc(sizeof *record))) ||
      msg_buffer_add(buffer, &undo, err) != MSG_OK) {
    if (record)
      msg_record_clear(record);
    msg_free(undo.previous);
    return msg_err_nomem(err);
  }
  if (record) {
    *undo.previous = *record;
    swap_record(buffer, write, undo.previous);
  }
  write->is_obsolete = !record;
  return MSG_OK;
}

/* Returns the first write in the chain from `w` on that counts and concerns the message. */
static msg_write *next_with_id(msg_write *w, const msg_store *store, const msg_oid *id) {
  while (w && (w->store != store || w->is_obsolete || msg_oid_cmp(&w->record.message.id, id) != 0))
    w = w->chain[MSG_BY_ID];
  return w;
}

msg_write *msg_buffer_find_id(const msg_buffer *buffer, const msg_store *store, const msg_oid *id,
                              bool settles) {
  msg_write *w = next_with_id(buffer->cap ? *id_bucket(buffer, id) : NULL, store, id);
  while (w &&
         (settles ? !msg_record_kind_settles(w->record.kind) : w->record.kind != MSG_RECORD_SEND))
    w = next_with_id(w->chain[MSG_BY_ID], store, id);
  return w;
}

msg_write *msg_buffer_find_unapplied(const msg_buffer *buffer, const msg_store *store,
                                     const msg_oid *id, enum msg_record_kind kind) {
  msg_write *w = next_with_id(buffer->cap ? *id_bucket(buffer, id) : NULL, store, id);
  while (w && (w->applied || w->record.kind != kind))
    w = next_with_id(w->chain[MSG_BY_ID], store, id);
  return w;
}

bool msg_buffer_removes(const msg_buffer *buffer, const msg_store *store, const msg_oid *id) {
  const msg_write *w = msg_buffer_find_unapplied(buffer, store, id, MSG_RECORD_EDIT);
  return w && w->record.edit.removes;
}

static msg_write *find_keyed(const msg_buffer *buffer, const msg_store *store, const msg_message *m,
                             const msg_write *before, enum msg_record_kind kind) {
  if (!m->key || !m->topic || !buffer->cap)
    return NULL;
  msg_write *w = before ? before->chain[MSG_BY_KEY] : *key_bucket(buffer, m->topic, m->key);
  while (w &&
         (w->store != store || w->is_obsolete || w->record.kind != kind ||
          !equals(w->record.message.key, m->key) || !equals(w->record.message.topic, m->topic)))
    w = w->chain[MSG_BY_KEY];
  return w;
}

msg_write *msg_buffer_find_key(const msg_buffer *buffer, const msg_store *store,
                               const msg_message *m, const msg_write *before) {
  return find_keyed(buffer, store, m, before, MSG_RECORD_SEND);
}

const msg_write *msg_buffer_find_revival(const msg_buffer *buffer, const msg_store *store,
                                         const msg_message *m) {
  const msg_write *w = find_keyed(buffer, store, m, NULL, MSG_RECORD_EDIT);
  while (w && (!w->record.edit.update.makes_ready || w->scanned->state != MSG_STATE_DEAD))
    w = find_keyed(buffer, store, m, w, MSG_RECORD_EDIT);
  return w;
}

bool msg_buffer_awaits(const msg_buffer *buffer, const msg_store *store, const char *set) {
  const msg_write *w = buffer->cap ? *set_bucket(buffer, set) : NULL;
  while (w && (w->store != store || w->is_obsolete || !equals(w->record.message.wait_for, set)))
    w = w->chain[MSG_BY_AWAITED_SET];
  return w != NULL;
}

const msg_change *msg_buffer_find_change(const msg_buffer *buffer, const msg_store *store,
                                         const char *kind, const char *name) {
  const msg_write *w = buffer->cap ? *key_bucket(buffer, kind, name) : NULL;
  while (w && (w->store != store || !equals(w->record.change.name, name) ||
               !equals(w->record.change.kind, kind)))
    w = w->chain[MSG_BY_KEY];
  return w ? &w->record.change : NULL;
}

const msg_step *msg_buffer_find_step(const msg_buffer *buffer, const msg_store *store,
                                     const msg_oid *id, const char *name, bool is_signal) {
  const msg_write *w = buffer->cap ? *step_bucket(buffer, id, name) : NULL;
  while (w && (w->store != store || !equals(w->record.step.name, name) ||
               w->record.step.is_signal != is_signal || msg_oid_cmp(&w->record.step.id, id) != 0))
    w = w->chain[MSG_BY_KEY];
  return w ? &w->record.step : NULL;
}

void msg_buffer_truncate(msg_buffer *buffer, size_t n) {
  while (buffer->n > n) {
    msg_write *w = buffer->at[--buffer->n];
    for (int index = 0; index < MSG_BUFFER_INDEXES; index++) {
      msg_write **bucket = bucket_of(buffer, w, index);
      if (bucket)
        *bucket = w->chain[index];
    }
    if (w->changed && w->changed->is_obsolete) {
      w->changed->is_obsolete = false;
      buffer->resolved = 0;
    }
    if (w->changed && w->previous) {
      swap_record(buffer, w->changed, w->previous);
      msg_record_clear(w->previous);
      msg_free(w->previous);
    }
    buffer->bytes -= w->size;
    buffer->replacing -= w->record.message.replaces;
    clear_write(w);
    msg_free(w);
  }
  if (buffer->resolved > n)
    buffer->resolved = n;
  if (n == 0) {
    msg_free(buffer->at);
    msg_free(buffer->buckets);
    *buffer = (msg_buffer){0};
  }
}
