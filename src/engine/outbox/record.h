/* record.h - one deferred write, and its stored form.
 * docs/internals/storage.md describes the format. */
#ifndef MSG_ENGINE_OUTBOX_RECORD_H
#define MSG_ENGINE_OUTBOX_RECORD_H

#include "store/types.h"

/* A batch ends once it has this many records or bytes, so that it fits one store transaction. */
#define MSG_BATCH_RECORDS 1000
#define MSG_BATCH_BYTES   ((size_t)4 * 1024 * 1024)

enum msg_record_kind {
  MSG_RECORD_SEND,
  MSG_RECORD_STEP,
  MSG_RECORD_SETTLE,
  MSG_RECORD_WAIT, /* This settlement is a snooze that names a signal or a sleep. */
  MSG_RECORD_CHANGE,
  MSG_RECORD_EDIT,
  MSG_RECORD_SIGNAL,
  /* The transaction has removed this job. The record fails the job's set, if it has one, and stores
   * its run, if it is `exclusive`. */
  MSG_RECORD_CANCELLED
};

static inline bool msg_record_kind_settles(enum msg_record_kind kind) {
  return kind == MSG_RECORD_SETTLE || kind == MSG_RECORD_WAIT;
}

/* One write of any kind. It owns its texts. */
typedef struct msg_record {
  enum msg_record_kind kind;
  /* A settle uses the claim's id, topic, token and timestamp_ms. Its owner is the settling node.
   * A signal uses its job's topic, recipients and `exclusive`, which tell where the job is.
   * If the store may drop the job's send as a duplicate, it also uses key, keeps and timestamp.
   * An edit uses the id, the topic and the key, and keeps its new content here. */
  msg_message message;
  int64_t key_until_ms; /* of a send */
  /* The stored format marks an event that has a group. */
  bool is_grouped_event;
  bool reports_drop;    /* See msg_put. */
  msg_edit edit;        /* This lacks the id and the content, which msg_record_edit adds. */
  bool is_checked;      /* COMMIT fails unless the edit can be made. This is not stored. */
  int64_t edited_ms;    /* Scans show the edit as of this time, which is not stored either. */
  msg_settle how;       /* of a settle */
  int64_t max_attempts; /* the setting of the settling node */
  msg_change change;    /* Its kind is NULL in the other records. `previous` is not stored. */
  /* How long the topic keeps history, in a settle and in a send that replaces. While it is 0, so
   * are the next two fields, how.failed, how.detail, and a settle's attempts and since_ms. */
  int64_t keep_ms;
  msg_value result;
  int64_t settled_ms; /* The time of the settlement, by the store's clock. */
  msg_step step;      /* This is a step or a signal. Its name is NULL in the other records. */
  /* The relay sets this for a signal, from its row. It is not part of the stored form. */
  int64_t committed_ms;
} msg_record;

/** Is the record an acknowledgement or a rejection? */
static inline bool msg_record_ends_job(const msg_record *record) {
  return record->kind == MSG_RECORD_SETTLE &&
         (record->how.verb == MSG_SETTLE_ACK || record->how.verb == MSG_SETTLE_REJECT);
}

static inline bool msg_record_only_fails_set(const msg_record *record) {
  return record->kind == MSG_RECORD_CANCELLED && !record->message.exclusive;
}

/** Returns the edit of a record, from which it borrows. */
msg_edit msg_record_edit(const msg_record *record);

void msg_record_clear(msg_record *record);
/** Writes the stored form to `out` and returns its size. With `out` NULL it only measures. */
size_t msg_record_encode(const msg_record *record, void *out);
/** Errors: MSG_UNSUPPORTED for a newer format; MSG_CORRUPT; MSG_NOMEM. *out is empty after one. */
int msg_record_decode(const void *body, size_t size, msg_record *out, msg_err *err);
/** Decodes what it can, also of a damaged or newer record, and leaves out the payloads.
 *  The caller clears *out in any case. Returns MSG_OK or MSG_NOMEM. */
int msg_record_decode_header(const void *body, size_t size, msg_record *out);

/* In the layout multi, each topic has a collection and so takes commands of its own. A limit on the
 * topics keeps a transaction within a distant server's time limit. Start with zeroes. */
enum { MSG_BATCH_TOPICS = 100 };
typedef struct msg_batch_topics {
  const char *at[MSG_BATCH_TOPICS]; /* These are borrowed from the records. */
  size_t n;
} msg_batch_topics;

/** Notes the record's topic, unless the list is full or the layout is another one. */
void msg_batch_topics_add(msg_batch_topics *topics, const msg_settings *settings,
                          const msg_record *record);

/* Collects records into a unit for the store. The unit borrows from them. Start with zeroes. */
typedef struct msg_unit_builder {
  msg_unit unit;
  size_t put_cap, change_cap, settle_cap, item_cap, step_cap, signal_cap, edit_cap, cancelled_cap;
} msg_unit_builder;

int msg_unit_builder_add(msg_unit_builder *builder, const msg_record *record, msg_err *err);
void msg_unit_builder_clear(msg_unit_builder *builder);

/** Does the unit need a transaction, because it is more than only sends or only settlements? */
static inline bool msg_unit_is_compound(const msg_unit *unit) {
  return unit->step_count + unit->change_count + unit->signal_count > 0 ||
         (unit->settle_count > 0 && unit->put_count > 0);
}
/** Returns MSG_LOCKED if a compound unit has a settlement that was not done. */
int msg_unit_check_settled(const msg_unit *unit, msg_err *err);

#endif
