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
  char hex[MSG_OID_HEX + 1];
  msg_oid_hex(id, hex);
  return key_bucket(b, hex, name);
}

/* Returns NULL if the index does not list the write. */
static msg_write **bucket_of(const msg_buffer *b, const msg_write *w, int index) {
  const msg_message *m = &w->record.message;
  const msg_change *c = &w->record.change;
  const msg_step *step = &w->record.step;
  if (step->name)
    return index == MSG_BY_KEY ? step_bucket(b, &step->id, step->name) : NULL;
  if (index == MSG_BY_ID)
    return w->discard_file || c->kind ? NULL : id_bucket(b, &m->id);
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

int msg_buffer_add(msg_buffer *buffer, msg_write *write, msg_err *err) {
  msg_write *copy = buffer->n < buffer->cap || grow(buffer) ? msg_alloc(sizeof *copy) : NULL;
  if (!copy) {
    msg_record_clear(&write->record);
    return msg_err_nomem(err);
  }
  *copy = *write;
  copy->size = msg_record_encode(&copy->record, NULL);
  buffer->bytes += copy->size;
  buffer->at[buffer->n++] = copy;
  link_write(buffer, copy);
  return MSG_OK;
}

const msg_write *msg_buffer_find_id(const msg_buffer *buffer, const msg_store *store,
                                    const msg_oid *id, bool settles) {
  const msg_write *w = buffer->cap ? *id_bucket(buffer, id) : NULL;
  while (w && (w->store != store || w->record.settles != settles || w->is_obsolete ||
               msg_oid_cmp(&w->record.message.id, id) != 0))
    w = w->chain[MSG_BY_ID];
  return w;
}

const msg_write *msg_buffer_find_key(const msg_buffer *buffer, const msg_store *store,
                                     const msg_message *m) {
  if (!m->key || !buffer->cap)
    return NULL;
  const msg_write *w = *key_bucket(buffer, m->topic, m->key);
  while (w && (w->store != store || w->record.step.name || !equals(w->record.message.key, m->key) ||
               !equals(w->record.message.topic, m->topic)))
    w = w->chain[MSG_BY_KEY];
  return w;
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
    buffer->bytes -= w->size;
    msg_record_clear(&w->record);
    msg_free(w);
  }
  if (n == 0) {
    msg_free(buffer->at);
    msg_free(buffer->buckets);
    *buffer = (msg_buffer){0};
  }
}
