/* mongo_connected.h - opens a store on MongoDB and connects it. */
#ifndef MSG_TESTS_MONGO_CONNECTED_H
#define MSG_TESTS_MONGO_CONNECTED_H

#include "store/mongo/open.h"

static inline int mongo_open_connected(const char *uri, msg_store **out, msg_err *err) {
  int rc = msg_mongo_open(uri, out, err);
  if (rc == MSG_OK && (rc = msg_mongo_connect(*out, false, err)) != MSG_OK)
    (*out)->ops->store_close(*out);
  return rc;
}

#endif
