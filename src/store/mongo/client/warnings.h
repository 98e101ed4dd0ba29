/* warnings.h - keeps a store's latest warning of each kind, and reports it once. Any thread may
 * call these functions; they take the store's mtx. */
#ifndef MSG_MONGO_CLIENT_WARNINGS_H
#define MSG_MONGO_CLIENT_WARNINGS_H

#include "store/mongo/client/store.h"

#define MSG_MONGO_WARNING_MAX 256 /* bytes, with the terminator */

enum msg_mongo_warning_kind {
  MSG_MONGO_WARN_LAYOUT,   /* Another node uses a different layout. */
  MSG_MONGO_WARN_POLLING,  /* There is no change stream. */
  MSG_MONGO_WARN_ADVICE,   /* The chosen layout needs care. */
  MSG_MONGO_WARN_HISTORY,  /* The server has refused a run or its indexes. */
  MSG_MONGO_WARN_SETS,     /* The server has refused a decision about a set. */
  MSG_MONGO_WARN_EVENTS,   /* The server has refused the job of a subscription. */
  MSG_MONGO_WARN_GROUPS,   /* The server has refused to give a group its next head. */
  MSG_MONGO_WARN_DOCUMENT, /* A document cannot be delivered. */
  MSG_MONGO_WARN_KINDS
};

/** Sets a warning; "" clears it. Repeating the current text does not report it again. The warning
 *  is dropped when memory is out. */
void msg_mongo_warn(msg_mongo_store *store, enum msg_mongo_warning_kind kind, const char *text);
/** Copies the current text of a kind, or "", whether or not it was reported. */
void msg_mongo_warning_text(msg_mongo_store *store, enum msg_mongo_warning_kind kind, char *out,
                            size_t size);
/** The store operation `warning`: takes the next warning that was not yet reported. */
bool msg_mongo_warning(msg_session *base, char *out, size_t size);

#endif
