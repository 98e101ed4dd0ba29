/* tables.h - creates all tables at once, for applications whose schema tools watch the file. */
#ifndef MSG_LOCAL_TABLES_H
#define MSG_LOCAL_TABLES_H

#include "store/store.h"

/** This is the store's create_tables. It first drops a damaged store that holds no data.
 *  Errors: MSG_CORRUPT if a damaged store holds data. */
int msg_local_create_tables(msg_session *lent, const char *const **names, msg_err *err);

#endif
