/* uri.h - facts about a connection string that libmongoc does not report. Each function takes a
 * string that libmongoc has accepted, and returns a text for msg_free, or NULL without memory. */
#ifndef MSG_MONGO_FORMAT_URI_H
#define MSG_MONGO_FORMAT_URI_H

#include "store/mongo/format/driver.h"

/** Strings with equal keys can share connections: they differ at most in a database that plays no
 *  part in authentication. The key contains the password. */
char *msg_mongo_uri_pool_key(const char *text, const mongoc_uri_t *uri);

/** The names of the options that libmongoc ignores, separated by commas; "" if there are none.
 *  A name that may be the rest of an unescaped password is replaced by its position. */
char *msg_mongo_uri_unknown_options(const char *text);

#endif
