/* uri.h - facts about a connection string that libmongoc does not report. */
#ifndef MSG_MONGO_FORMAT_URI_H
#define MSG_MONGO_FORMAT_URI_H

#include "base/err.h"
#include "store/mongo/format/driver.h"

/** Strings with equal keys can share connections: they differ at most in a database that plays no
 *  part in authentication. libmongoc must have accepted the string. The key contains the password,
 *  and is for msg_free. It is NULL without memory. */
char *msg_mongo_uri_pool_key(const char *text, const mongoc_uri_t *uri);

/** Fails with MSG_INVALID if libmongoc would ignore an option, unless that does no harm. The text
 *  need not be a valid connection string. The error shows nothing that may be part of a
 *  password. */
int msg_mongo_uri_check_options(const char *text, msg_err *err);

#endif
