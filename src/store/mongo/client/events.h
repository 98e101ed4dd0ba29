/* events.h - what this process did on a queue and has not yet added to the queue's counters.
 *
 * Noting an event does no I/O and cannot fail: without memory, or past a limit, the event is not
 * counted. admin/counters.h publishes the events. */
#ifndef MSG_MONGO_CLIENT_EVENTS_H
#define MSG_MONGO_CLIENT_EVENTS_H

#include "store/mongo/client/store.h"
#include "store/mongo/format/lists.h"

/* A caller may settle a message of which it knows only the id. The topic is looked up later, while
 * the settled document is still kept. */
enum msg_mongo_outcome {
  MSG_MONGO_ACKED,
  MSG_MONGO_REJECTED,
  MSG_MONGO_RETURNED, /* The message may have run out of attempts. */
  MSG_MONGO_OUTCOMES
};

typedef struct msg_mongo_documents {
  bson_t **at;
  size_t n, cap;
} msg_mongo_documents;

typedef struct msg_mongo_events {
  msg_tally tally;
  msg_mongo_ids settled[MSG_MONGO_OUTCOMES];
  msg_mongo_documents expired; /* The envelopes of the messages that a sweep removed. */
} msg_mongo_events;

typedef struct msg_mongo_event_log {
  msg_mongo_events noted; /* The store's mutex guards this field. */
  /* This mutex guards `taken`. It is held during server calls, and locked before a client is
   * borrowed or the store's mutex is locked. */
  msg_mutex *publishing;
  msg_mongo_events taken;
  atomic_bool found_missed; /* A publication found missed broadcasts. */
} msg_mongo_event_log;

/** Returns NULL without memory. */
msg_mongo_event_log *msg_mongo_event_log_new(void);
void msg_mongo_event_log_free(msg_mongo_event_log *log);
bool msg_mongo_events_empty(const msg_mongo_events *events);
void msg_mongo_events_clear(msg_mongo_events *events);
/** Append a copy of the document, if there is room. */
void msg_mongo_documents_add(msg_mongo_documents *list, const bson_t *doc);
void msg_mongo_documents_clear(msg_mongo_documents *list);

/** The operation counters.add of store/counters.h. */
int msg_mongo_counters_add(msg_session *base, const msg_tally *t, msg_err *err);
void msg_mongo_note_sent(msg_mongo_session *s, const msg_put *items, size_t n);
void msg_mongo_note_waits(msg_mongo_session *s, const msg_list *claimed, size_t from);
void msg_mongo_note_settled(msg_mongo_session *s, enum msg_settle_verb verb,
                            const msg_settle_item *items, size_t n);
void msg_mongo_note_applied(msg_mongo_session *s, const msg_unit *unit);
/** The update that returned these messages must have left a new id of this process in sq.mark. */
void msg_mongo_note_returned(msg_mongo_session *s, const msg_mongo_ids *ids);
/** Note the first `deleted` documents. If that is not all, another sweep got the others. */
void msg_mongo_note_expired(msg_mongo_session *s, const msg_mongo_documents *docs, int64_t deleted);

#endif
