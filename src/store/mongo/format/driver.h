/* driver.h - libmongoc 1.23 to 2.x as the rest of this room sees it: the one place where versions
 * differ. */
#ifndef MSG_MONGO_DRIVER_H
#define MSG_MONGO_DRIVER_H

#include <mongoc/mongoc.h>
#include <string.h>

#include "base/platform/library.h"

#if !MONGOC_CHECK_VERSION(1, 23, 0)
#error "libmongoc 1.23 or newer is needed"
#endif

/* Deprecated in 2.3 for want of a check of the keys, which are always made by us. */
#if MONGOC_CHECK_VERSION(2, 3, 0)
#undef bson_append_array_begin
#undef BSON_APPEND_ARRAY_BEGIN
#define bson_append_array_begin bson_append_array_unsafe_begin
#define BSON_APPEND_ARRAY_BEGIN(b, key, child)                                                     \
  bson_append_array_unsafe_begin(b, key, (int)strlen(key), child)
#endif

/* libmongoc exports the getter of its log handler, but declares it in no public header. Where a
 * build hides it, the weak reference is NULL and the host is taken to have no handler. */
typedef void msg_mongoc_log_getter(mongoc_log_func_t *, void **);
MSG_OPTIONAL_FUNCTION(msg_mongoc_log_getter, msg_mongoc_log_get_handler, "_mongoc_log_get_handler");

static inline bool msg_mongo_host_has_log_handler(void) {
  mongoc_log_func_t handler = mongoc_log_default_handler;
  void *arg;
  if (msg_mongoc_log_get_handler)
    msg_mongoc_log_get_handler(&handler, &arg);
  return handler != mongoc_log_default_handler;
}

/* How libmongoc connects when nobody says otherwise: exported, and in no header. Version 2
 * does not let the clients of a pool connect in any other way. */
#if !MONGOC_CHECK_VERSION(2, 0, 0) && (MSG_LIBRARIES_EXPORT_ALL || defined(MONGOC_STATIC))
#define MSG_MONGO_WRAPS_STREAMS
extern mongoc_stream_t *mongoc_client_default_stream_initiator(const mongoc_uri_t *,
                                                               const mongoc_host_list_t *,
                                                               void *client, bson_error_t *);
#endif

#endif
