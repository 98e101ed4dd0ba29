/* records.h - implements store/records.h on the table msg_store_record. */
#ifndef MSG_LOCAL_RECORDS_H
#define MSG_LOCAL_RECORDS_H

#include "store/store.h"

/* This SQL creates the table unless it exists. */
extern const char msg_local_records_sql[];

int msg_local_record_get(msg_session *base, const char *kind, const char *name, char **body,
                         int64_t *version, msg_err *err);
int msg_local_record_list(msg_session *base, const msg_record_range *range, msg_record_fn fn,
                          void *arg, msg_err *err);
int msg_local_record_put(msg_session *base, msg_named_record *record, msg_err *err);
int msg_local_record_remove(msg_session *base, const char *kind, const char *name, int64_t version,
                            msg_err *err);
int msg_local_record_remove_range(msg_session *base, const msg_record_range *range, msg_err *err);
int64_t msg_local_record_now_ms(msg_session *base);

#endif
