#include "engine/outbox/record.h"

#include <string.h>

#include "base/mem.h"

#define FORMAT_VERSION 1
#define LENGTH_BYTES   4
#define FIELD_HEADER   (1 + LENGTH_BYTES)

enum type { FLAG, NUMBER, BYTES, TEXT, PAYLOAD, RECIPIENTS, KIND };

#define FIELD(tag, type, member)                                                                   \
  { tag, type, offsetof(msg_record, member), sizeof(((msg_record *)0)->member) }

/* This flag is stored for the records of one kind, which takes the place of the offset. */
#define KIND_FLAG(tag, kind)                                                                       \
  { tag, KIND, kind, 1 }

/* To store another member, add a line with a new tag. Never reuse a tag, and never renumber an enum
 * that is stored here. A member that is zero or NULL is left out. */
static const struct field {
  uint8_t tag;
  enum type type;
  size_t offset, size;
} FIELDS[] = {
    KIND_FLAG(1, MSG_RECORD_SETTLE),
    FIELD(120, FLAG, step.is_signal),
    KIND_FLAG(140, MSG_RECORD_EDIT),
    FIELD(2, BYTES, message.id),
    FIELD(3, TEXT, message.topic),
    FIELD(4, TEXT, message.msg),
    FIELD(5, NUMBER, message.value.type),
    FIELD(6, FLAG, message.value.json),
    FIELD(7, NUMBER, message.value.i),
    FIELD(8, NUMBER, message.value.r),
    FIELD(9, PAYLOAD, message.value.p),
    FIELD(10, TEXT, message.map),
    FIELD(11, TEXT, message.additional),
    FIELD(12, TEXT, message.sender),
    FIELD(13, TEXT, message.sender_host),
    FIELD(14, RECIPIENTS, message.recipients),
    FIELD(15, BYTES, message.in_answer_to),
    FIELD(16, TEXT, message.processed_by),
    FIELD(17, FLAG, message.exclusive),
    FIELD(18, FLAG, message.timing_out),
    FIELD(19, FLAG, message.delete_after_processing),
    FIELD(20, NUMBER, message.delete_after_processing_ms),
    FIELD(21, NUMBER, message.priority),
    FIELD(22, NUMBER, message.timestamp_ms),
    FIELD(23, NUMBER, message.ttl_ms),
    FIELD(24, NUMBER, message.delete_at_ms),
    FIELD(25, NUMBER, message.deliver_at_ms),
    FIELD(26, TEXT, message.key),
    FIELD(27, TEXT, message.group),
    FIELD(28, NUMBER, message.state),
    FIELD(29, NUMBER, message.attempts),
    FIELD(30, TEXT, message.reason),
    FIELD(31, TEXT, message.owner),
    FIELD(32, BYTES, message.token),
    FIELD(33, FLAG, message.copied),
    FIELD(34, NUMBER, key_until_ms),
    FIELD(35, NUMBER, how.verb),
    FIELD(36, NUMBER, how.delay_ms),
    FIELD(36, NUMBER, message.delay_ms),
    FIELD(37, TEXT, how.reason),
    FIELD(38, NUMBER, max_attempts),
    FIELD(39, FLAG, message.id_given),
    FIELD(50, NUMBER, message.max_attempts),
    FIELD(51, FLAG, how.refund),
    FIELD(52, NUMBER, how.max_attempts),
    FIELD(60, FLAG, message.replaces),
    FIELD(61, FLAG, message.keeps),
    FIELD(62, FLAG, message.delete_at_given),
    FIELD(63, TEXT, message.extra),
    FIELD(80, TEXT, change.kind),
    FIELD(81, TEXT, change.name),
    FIELD(82, TEXT, change.body),
    FIELD(90, NUMBER, keep_ms),
    FIELD(91, NUMBER, result.type),
    FIELD(92, FLAG, result.json),
    FIELD(93, NUMBER, result.i),
    FIELD(94, NUMBER, result.r),
    FIELD(95, PAYLOAD, result.p),
    FIELD(96, FLAG, how.failed),
    FIELD(97, TEXT, how.detail),
    FIELD(98, NUMBER, message.since_ms),
    FIELD(99, NUMBER, settled_ms),
    FIELD(100, TEXT, message.part_of),
    FIELD(101, TEXT, message.wait_for),
    FIELD(102, FLAG, message.runs_on_failure),
    FIELD(110, TEXT, step.name),
    FIELD(111, BYTES, step.id),
    FIELD(112, NUMBER, step.sent_ms),
    FIELD(113, BYTES, step.token),
    FIELD(114, NUMBER, step.recorded_ms),
    FIELD(115, NUMBER, step.result.type),
    FIELD(116, FLAG, step.result.json),
    FIELD(117, NUMBER, step.result.i),
    FIELD(118, NUMBER, step.result.r),
    FIELD(119, PAYLOAD, step.result.p),
    FIELD(121, TEXT, how.signal),
    FIELD(122, TEXT, how.sleep),
    FIELD(130, FLAG, is_grouped_event),
    FIELD(141, FLAG, edit.removes),
    FIELD(142, FLAG, edit.records),
    FIELD(143, FLAG, edit.uses_sets),
    FIELD(144, BYTES, edit.update.mark),
    FIELD(145, FLAG, edit.update.has_priority),
    FIELD(146, NUMBER, edit.update.priority),
    FIELD(147, FLAG, edit.update.has_deliver_at),
    FIELD(148, NUMBER, edit.update.deliver_at_ms),
    FIELD(149, FLAG, edit.update.has_ttl),
    FIELD(150, NUMBER, edit.update.ttl_ms),
    FIELD(151, FLAG, edit.update.makes_ready),
    FIELD(152, FLAG, edit.update.keeps_alive),
    FIELD(153, NUMBER, edit.update.content_fields),
    FIELD(154, FLAG, edit.is_replaced),
    FIELD(160, NUMBER, edit.update.expect.refused),
    FIELD(161, FLAG, edit.update.expect.is_job),
    FIELD(162, BYTES, edit.update.expect.token),
    FIELD(163, NUMBER, edit.update.expect.sent_ms),
    FIELD(164, NUMBER, edit.update.expect.content.topic),
    FIELD(165, NUMBER, edit.update.expect.content.value),
    FIELD(166, NUMBER, edit.update.expect.content.map),
    FIELD(170, FLAG, reports_drop),
    KIND_FLAG(171, MSG_RECORD_CANCELLED),
};
#define FIELDS_END (FIELDS + sizeof FIELDS / sizeof FIELDS[0])

/* The stored edits have these sets of fields as numbers, and hashes from msg_value_hash. */
static_assert(MSG_FIELD_TOPIC == 1 && MSG_FIELD_VALUE == 2 && MSG_FIELD_MAP == 4,
              "content_fields is stored");

msg_edit msg_record_edit(const msg_record *record) {
  msg_edit edit = record->edit;
  edit.id = record->message.id;
  edit.update.content = &record->message;
  return edit;
}

void msg_record_clear(msg_record *record) {
  msg_message_clear(&record->message);
  msg_value_clear(&record->result);
  msg_step_clear(&record->step);
  msg_free((char *)record->how.reason);
  msg_free((char *)record->how.detail);
  msg_free((char *)record->how.signal);
  msg_free((char *)record->how.sleep);
  msg_free((char *)record->change.kind);
  msg_free((char *)record->change.name);
  msg_free((char *)record->change.body);
  msg_free((char *)record->change.previous);
  *record = (msg_record){0};
}

/* Copies a number between the machine's byte order and little-endian, in either direction. */
static void copy_number(void *to, const void *from, size_t size) {
  const uint16_t one = 1;
  bool little_endian = *(const uint8_t *)&one == 1;
  for (size_t i = 0; i < size; i++)
    ((uint8_t *)to)[i] = ((const uint8_t *)from)[little_endian ? i : size - 1 - i];
}

/* Returns the value whose bytes a PAYLOAD field holds. */
static msg_value *value_of(const msg_record *record, const struct field *f) {
  return (void *)((char *)record + f->offset - offsetof(msg_value, p));
}

/* --- encoding ------------------------------------------------------------------------------ */

static size_t append(uint8_t *out, size_t at, const struct field *f, const void *data,
                     size_t size) {
  if (out) {
    uint32_t length = (uint32_t)size;
    out[at] = f->tag;
    copy_number(out + at + 1, &length, LENGTH_BYTES);
    if (f->type == NUMBER)
      copy_number(out + at + FIELD_HEADER, data, size);
    else
      memcpy(out + at + FIELD_HEADER, data, size);
  }
  return at + FIELD_HEADER + size;
}

static bool is_zero(const uint8_t *bytes, size_t size) {
  while (size > 0 && bytes[size - 1] == 0)
    size--;
  return size == 0;
}

size_t msg_record_encode(const msg_record *record, void *out) {
  const msg_message *m = &record->message;
  const size_t kind = record->kind == MSG_RECORD_WAIT ? MSG_RECORD_SETTLE : record->kind;
  size_t at = 1;
  if (out)
    *(uint8_t *)out = FORMAT_VERSION;
  for (const struct field *f = FIELDS; f < FIELDS_END; f++) {
    if (f->type == KIND) {
      at = f->offset == kind ? append(out, at, f, &(uint8_t){1}, 1) : at;
      continue;
    }
    const void *member = (const char *)record + f->offset;
    if (is_zero(member, f->size))
      continue;
    if (f->type == TEXT) {
      const char *text = *(const char *const *)member;
      at = append(out, at, f, text, strlen(text));
    } else if (f->type == PAYLOAD) {
      at = append(out, at, f, value_of(record, f)->p, value_of(record, f)->n);
    } else if (f->type == RECIPIENTS) {
      for (size_t i = 0; i < m->recipient_count; i++)
        at = append(out, at, f, m->recipients[i], strlen(m->recipients[i]));
    } else {
      at = append(out, at, f, member, f->size);
    }
  }
  return at;
}

/* --- decoding ------------------------------------------------------------------------------ */

static int read_field(msg_record *record, const struct field *f, const uint8_t *data, size_t size) {
  if (f->type == KIND) {
    if (size != 1 || data[0] != 1 || record->kind != MSG_RECORD_SEND)
      return MSG_CORRUPT;
    record->kind = (enum msg_record_kind)f->offset;
    return MSG_OK;
  }
  void *member = (char *)record + f->offset;
  if (f->type == FLAG || f->type == NUMBER || f->type == BYTES) {
    if (size != f->size || (f->type == FLAG && data[0] > 1))
      return MSG_CORRUPT;
    if (f->type == NUMBER)
      copy_number(member, data, size);
    else
      memcpy(member, data, size);
    return MSG_OK;
  }
  char *copy = msg_alloc(size + 1);
  if (!copy)
    return MSG_NOMEM;
  memcpy(copy, data, size);
  copy[size] = '\0';
  if (f->type == RECIPIENTS) {
    int rc = msg_message_add_recipient(&record->message, copy);
    msg_free(copy);
    return rc;
  }
  msg_free(*(char **)member);
  *(char **)member = copy;
  if (f->type == PAYLOAD) {
    value_of(record, f)->n = size;
    value_of(record, f)->owned = true;
  }
  return MSG_OK;
}

static bool is_value(const msg_value *v) {
  return (unsigned)v->type <= MSG_BLOB && (v->type != MSG_TEXT || v->p);
}

static bool is_complete(const msg_record *record) {
  const msg_message *m = &record->message;
  if (m->token[MSG_OID_HEX] || !is_value(&m->value) || !is_value(&record->result) ||
      (unsigned)m->state >= MSG_STATE_COUNT)
    return false;
  const enum msg_record_kind kind = record->kind;
  if ((record->change.kind && kind != MSG_RECORD_CHANGE) ||
      (record->step.name && kind != MSG_RECORD_STEP && kind != MSG_RECORD_SIGNAL))
    return false;
  switch (kind) {
  case MSG_RECORD_EDIT: return m->topic;
  case MSG_RECORD_STEP:
  case MSG_RECORD_SIGNAL:
    return !record->step.token[MSG_OID_HEX] && is_value(&record->step.result) &&
           (m->topic || kind == MSG_RECORD_STEP);
  case MSG_RECORD_CHANGE: return record->change.name;
  case MSG_RECORD_SETTLE:
  case MSG_RECORD_WAIT: return m->owner && (unsigned)record->how.verb <= MSG_SETTLE_FREE;
  default: return m->topic && m->sender && m->timestamp_ms >= 0;
  }
}

/* The stored form has a flag for only three kinds, and tells the others by their fields. */
static enum msg_record_kind stored_kind(const msg_record *record) {
  if (record->kind == MSG_RECORD_SETTLE && (record->how.signal || record->how.sleep))
    return MSG_RECORD_WAIT;
  if (record->kind != MSG_RECORD_SEND)
    return record->kind;
  if (record->step.name)
    return record->step.is_signal ? MSG_RECORD_SIGNAL : MSG_RECORD_STEP;
  return record->change.kind ? MSG_RECORD_CHANGE : MSG_RECORD_SEND;
}

static int read_fields(const uint8_t *bytes, size_t size, bool is_header, msg_record *record) {
  if (size == 0 || bytes[0] != FORMAT_VERSION)
    return size == 0 ? MSG_CORRUPT : MSG_UNSUPPORTED;
  for (size_t at = 1; at < size;) {
    uint32_t length = 0;
    if (size - at < FIELD_HEADER)
      return MSG_CORRUPT;
    copy_number(&length, bytes + at + 1, LENGTH_BYTES);
    if (length > size - at - FIELD_HEADER)
      return MSG_CORRUPT;
    const struct field *f = FIELDS;
    while (f < FIELDS_END && f->tag != bytes[at])
      f++;
    /* Skipping an unknown field would deliver something else than what was sent. */
    int rc = is_header ? MSG_OK : MSG_UNSUPPORTED;
    if (f < FIELDS_END && !(is_header && f->type == PAYLOAD))
      rc = read_field(record, f, bytes + at + FIELD_HEADER, length);
    if (rc != MSG_OK)
      return rc;
    at += FIELD_HEADER + (size_t)length;
  }
  return MSG_OK;
}

int msg_record_decode_header(const void *body, size_t size, msg_record *out) {
  *out = (msg_record){0};
  const int rc = read_fields(body, size, true, out);
  out->kind = stored_kind(out);
  return rc == MSG_NOMEM ? rc : MSG_OK;
}

int msg_record_decode(const void *body, size_t size, msg_record *out, msg_err *err) {
  *out = (msg_record){0};
  int rc = read_fields(body, size, false, out);
  out->kind = stored_kind(out);
  out->message.delay_ms = out->how.delay_ms; /* They share a tag. */
  if (rc == MSG_OK && is_complete(out))
    return MSG_OK;
  msg_record_clear(out);
  if (rc == MSG_NOMEM)
    return msg_err_nomem(err);
  if (rc == MSG_UNSUPPORTED)
    return msg_err_set(
        err, rc,
        "outbox: a newer version of msg wrote this entry: call msg_flush() with that version");
  return msg_err_set(err, MSG_CORRUPT, "outbox: an entry is damaged: delete it from msg_pending");
}

/* --- units --------------------------------------------------------------------------------- */

static bool same_text(const char *a, const char *b) {
  return a && b ? strcmp(a, b) == 0 : a == b;
}

void msg_batch_topics_add(msg_batch_topics *topics, const msg_settings *settings,
                          const msg_record *record) {
  if (topics->n == MSG_BATCH_TOPICS || strcmp(msg_settings_layout(settings), "multi") != 0)
    return;
  for (size_t i = 0; i < topics->n; i++)
    if (same_text(topics->at[i], record->message.topic))
      return;
  topics->at[topics->n++] = record->message.topic;
}

static bool settles_alike(const struct msg_unit_settle *s, const msg_record *r) {
  return s->how.verb == r->how.verb && s->how.delay_ms == r->how.delay_ms &&
         s->how.refund == r->how.refund && s->how.max_attempts == r->how.max_attempts &&
         same_text(s->how.reason, r->how.reason) && s->how.failed == r->how.failed &&
         same_text(s->how.detail, r->how.detail) && same_text(s->how.signal, r->how.signal) &&
         same_text(s->how.sleep, r->how.sleep) && s->max_attempts == r->max_attempts &&
         strcmp(s->node, r->message.owner) == 0;
}

int msg_unit_builder_add(msg_unit_builder *builder, const msg_record *record, msg_err *err) {
  msg_unit *u = &builder->unit;
  const msg_message *m = &record->message;
  if (record->kind == MSG_RECORD_EDIT) {
    if (msg_grow(&u->edits, &builder->edit_cap, u->edit_count + 1, sizeof *u->edits) != MSG_OK)
      return msg_err_nomem(err);
    u->edits[u->edit_count++] = msg_record_edit(record);
    return MSG_OK;
  }
  if (record->kind == MSG_RECORD_CANCELLED) {
    if (msg_grow(&u->cancelled, &builder->cancelled_cap, u->cancelled_count + 1,
                 sizeof(const msg_message *)) != MSG_OK)
      return msg_err_nomem(err);
    u->cancelled[u->cancelled_count++] = m;
    return MSG_OK;
  }
  if (record->kind == MSG_RECORD_SIGNAL) {
    if (msg_grow(&u->signals, &builder->signal_cap, u->signal_count + 1, sizeof *u->signals) !=
        MSG_OK)
      return msg_err_nomem(err);
    u->signals[u->signal_count++] = (msg_signal){record->step, m, record->committed_ms};
    return MSG_OK;
  }
  if (record->kind == MSG_RECORD_STEP) {
    if (msg_grow(&u->steps, &builder->step_cap, u->step_count + 1, sizeof *u->steps) != MSG_OK)
      return msg_err_nomem(err);
    u->steps[u->step_count++] = record->step;
    return MSG_OK;
  }
  if (record->kind == MSG_RECORD_CHANGE) {
    if (msg_grow(&u->changes, &builder->change_cap, u->change_count + 1, sizeof *u->changes) !=
        MSG_OK)
      return msg_err_nomem(err);
    u->changes[u->change_count++] = record->change;
    return MSG_OK;
  }
  if (record->kind == MSG_RECORD_SEND) {
    if (msg_grow(&u->puts, &builder->put_cap, u->put_count + 1, sizeof *u->puts) != MSG_OK)
      return msg_err_nomem(err);
    u->puts[u->put_count++] = (msg_put){.message = m,
                                        .key_until_ms = record->key_until_ms,
                                        .id = m->id,
                                        .keep_ms = record->keep_ms,
                                        .reports_drop = record->reports_drop};
    return MSG_OK;
  }
  if (u->settle_count == 0 || !settles_alike(&u->settles[u->settle_count - 1], record)) {
    if (msg_grow(&u->settles, &builder->settle_cap, u->settle_count + 1, sizeof *u->settles) !=
        MSG_OK)
      return msg_err_nomem(err);
    u->settles[u->settle_count++] = (struct msg_unit_settle){
        .how = record->how, .node = m->owner, .max_attempts = record->max_attempts};
    builder->item_cap = 0;
  }
  struct msg_unit_settle *s = &u->settles[u->settle_count - 1];
  if (msg_grow(&s->items, &builder->item_cap, s->n + 1, sizeof *s->items) != MSG_OK)
    return msg_err_nomem(err);
  s->items[s->n++] = (msg_settle_item){.id = m->id,
                                       .token = m->token,
                                       .result = &record->result,
                                       .keep_ms = record->keep_ms,
                                       .attempts = m->attempts,
                                       .started_ms = m->since_ms,
                                       .settled_ms = record->settled_ms};
  if (m->timestamp_ms > s->last_sent_ms)
    s->last_sent_ms = m->timestamp_ms;
  return MSG_OK;
}

void msg_unit_builder_clear(msg_unit_builder *builder) {
  for (size_t i = 0; i < builder->unit.settle_count; i++)
    msg_free(builder->unit.settles[i].items);
  msg_free(builder->unit.settles);
  msg_free(builder->unit.steps);
  msg_free(builder->unit.signals);
  msg_free(builder->unit.changes);
  msg_free(builder->unit.puts);
  msg_free(builder->unit.edits);
  msg_free(builder->unit.cancelled);
  *builder = (msg_unit_builder){0};
}

int msg_unit_check_settled(const msg_unit *unit, msg_err *err) {
  for (size_t i = 0; msg_unit_is_compound(unit) && i < unit->settle_count; i++)
    for (size_t k = 0; k < unit->settles[i].n; k++)
      if (!unit->settles[i].items[k].done)
        return msg_err_set(err, MSG_LOCKED,
                           "a claim has ended before it was settled, so nothing was written: claim "
                           "again, with a longer lease");
  return MSG_OK;
}
