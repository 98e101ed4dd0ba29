/* counters.h - the event counters in msg_store_counter. An event and its count are written in one
 * transaction, so a rollback or a crash keeps both or neither. */
#ifndef MSG_LOCAL_COUNTERS_H
#define MSG_LOCAL_COUNTERS_H

#include "store/local/db/session.h"

/* This SQL creates the table unless it exists. */
extern const char msg_local_counters_sql[];

/** Find out whether the file has the counter table. This runs no statement: it reads the schema as
 *  the connection's last statement saw it. Errors: MSG_NOMEM. */
int msg_local_has_counters(msg_local_session *s, bool *out, msg_err *err);
/** Tells whether a queue of the file may be counted. An empty table, as msg_create_tables() leaves
 *  it, means that none is. A session that has seen a row does not look again. */
int msg_local_is_counting(msg_local_session *s, bool *out, msg_err *err);

/* These run inside msg_local_write, and do nothing unless the queue is being counted. */
int msg_local_count(msg_local_session *s, const char *queue, const char *topic, int figure,
                    int64_t n, msg_err *err);
int msg_local_count_tally(msg_local_session *s, const char *queue, const msg_tally *t,
                          msg_err *err);
int msg_local_count_sent(msg_local_session *s, const msg_put *items, size_t n, msg_err *err);
int msg_local_count_waits(msg_local_session *s, const msg_list *claimed, size_t from, msg_err *err);
/** Count the messages numbered first to last as acknowledged, before they are deleted. */
int msg_local_count_acked(msg_local_session *s, int64_t first, int64_t last, msg_err *err);

/* The operations of store/counters.h. */
int msg_local_counters_enable(msg_session *base, bool enabled, msg_err *err);
int msg_local_counters_add(msg_session *base, const msg_tally *t, msg_err *err);
int msg_local_counters_fold(msg_session *base, const msg_tally *idle, msg_err *err);
int msg_local_counters_read(msg_session *base, bool *enabled, msg_tally *out, msg_err *err);
int msg_local_counters_sweep(msg_session *base, msg_err *err); /* sweep.c */

#endif
