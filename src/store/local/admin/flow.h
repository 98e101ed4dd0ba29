/* flow.h - implements the measuring and dropping of store/flow.h. */
#ifndef MSG_LOCAL_FLOW_H
#define MSG_LOCAL_FLOW_H

#include "store/store.h"

int msg_local_flow_measure(msg_session *base, const char *topic, const char *sender, msg_usage *out,
                           msg_err *err);
int msg_local_flow_senders(msg_session *base, const char *topic, msg_sender_fn fn, void *arg,
                           msg_err *err);
int msg_local_flow_claimed(msg_session *base, const char *const *topics, size_t n, int64_t *counts,
                           msg_err *err);
int msg_local_flow_oldest(msg_session *base, const char *topic, const char *sender, msg_oid *ids,
                          size_t *n, msg_err *err);
int msg_local_flow_drop(msg_session *base, const char *topic, const msg_oid *ids, size_t n,
                        int64_t keep_ms, int64_t *dropped, msg_err *err);

#endif
