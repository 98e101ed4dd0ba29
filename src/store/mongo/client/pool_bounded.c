#include "store/mongo/client/pool_bounded.h"

#include "base/clock.h"

static thread_local int64_t bound_ms; /* 0: none */

static int32_t left_of(int64_t until_ms) {
  int64_t left_ms = until_ms - msg_clock_mono_ms();
  return left_ms < 1 ? 1 : left_ms > INT32_MAX ? INT32_MAX : (int32_t)left_ms;
}

#ifndef MSG_MONGO_WRAPS_STREAMS

void msg_mongo_boundable_client(mongoc_client_t *client) {
  (void)client;
}

void msg_mongo_bound_client(mongoc_client_t *client, int64_t until_ms, int64_t) {
  bound_ms = until_ms;
  mongoc_client_set_sockettimeoutms(client, left_of(until_ms));
}

bool msg_mongo_socket_has_failed(void) {
  return bound_ms && left_of(bound_ms) == 1;
}

#else

/* The connections are wrapped, and obey the bound of the thread that uses them. Only a wrapper sees
 * that a large reply is arriving. */

#define PIECE_BYTES 65536

/* Any free number of libmongoc's, which has none for others' streams. */
#define STREAM_TYPE 77

/* Before libmongoc's own stream, which it owns. */
typedef struct bounded {
  mongoc_stream_t vtable;
  mongoc_stream_t *base;
  /* After a timeout in a login, the driver tries again on the same connection. It would then take
   * the late reply for that of its new request. */
  bool has_failed;
} bounded;

static thread_local bool has_failed; /* The last read or write of this thread has failed. */

static thread_local int64_t silence_limit_ms;

static void note_answer(void) {
  if (bound_ms && silence_limit_ms)
    bound_ms = BSON_MAX(bound_ms, msg_clock_mono_ms() + silence_limit_ms);
}

/* A deadline replaces the socket timeout, also a shorter one. A timeout of 0 asks not to block. */
static int32_t within(int32_t timeout_ms) {
  return bound_ms && timeout_ms != 0 ? left_of(bound_ms) : timeout_ms;
}

static mongoc_stream_t *base_of(mongoc_stream_t *s) {
  return ((bounded *)s)->base;
}

/* The driver has read the length of a large reply. Each later piece gets the socket timeout. */
static ssize_t read_in_pieces(mongoc_stream_t *base, char *to, size_t bytes, int32_t timeout_ms) {
  for (size_t at = 0; at < bytes; at += PIECE_BYTES) {
    const size_t n = BSON_MIN(bytes - at, PIECE_BYTES);
    if (mongoc_stream_read(base, to + at, n, n, BSON_MAX(timeout_ms, within(timeout_ms))) !=
        (ssize_t)n)
      return -1;
  }
  return (ssize_t)bytes;
}

static ssize_t stream_readv(mongoc_stream_t *s, mongoc_iovec_t *iov, size_t n, size_t min_bytes,
                            int32_t timeout_ms) {
  if (n == 1 && min_bytes > PIECE_BYTES)
    return read_in_pieces(base_of(s), iov->iov_base, min_bytes, timeout_ms);
  ssize_t bytes = mongoc_stream_readv(base_of(s), iov, n, min_bytes, within(timeout_ms));
  has_failed = ((bounded *)s)->has_failed = bytes < (ssize_t)min_bytes;
  if (!has_failed)
    note_answer();
  return bytes;
}

static ssize_t stream_writev(mongoc_stream_t *s, mongoc_iovec_t *iov, size_t n,
                             int32_t timeout_ms) {
  bounded *b = (bounded *)s;
  ssize_t bytes = b->has_failed ? -1 : mongoc_stream_writev(b->base, iov, n, within(timeout_ms));
  has_failed = b->has_failed = bytes <= 0;
  return bytes;
}

/* ---- as they are ---- */

static void stream_destroy(mongoc_stream_t *s) {
  mongoc_stream_destroy(base_of(s));
  bson_free(s);
}

static int stream_close(mongoc_stream_t *s) {
  return mongoc_stream_close(base_of(s));
}

static void stream_failed(mongoc_stream_t *s) {
  mongoc_stream_failed(base_of(s));
  bson_free(s);
}

static int stream_flush(mongoc_stream_t *s) {
  return mongoc_stream_flush(base_of(s));
}

static int stream_setsockopt(mongoc_stream_t *s, int level, int name, void *value,
                             mongoc_socklen_t size) {
  return mongoc_stream_setsockopt(base_of(s), level, name, value, size);
}

static bool stream_check_closed(mongoc_stream_t *s) {
  return mongoc_stream_check_closed(base_of(s));
}

static bool stream_timed_out(mongoc_stream_t *s) {
  return mongoc_stream_timed_out(base_of(s));
}

static bool stream_should_retry(mongoc_stream_t *s) {
  return mongoc_stream_should_retry(base_of(s));
}

/* ---- making them ---- */

static mongoc_stream_t *connect_bounded(const mongoc_uri_t *uri, const mongoc_host_list_t *host,
                                        void *client, bson_error_t *error) {
  mongoc_uri_t *brief = bound_ms && silence_limit_ms ? mongoc_uri_copy(uri) : NULL;
  if (brief)
    mongoc_uri_set_option_as_int32(brief, MONGOC_URI_CONNECTTIMEOUTMS, left_of(bound_ms));
  mongoc_stream_t *base =
      mongoc_client_default_stream_initiator(brief ? brief : uri, host, client, error);
  mongoc_uri_destroy(brief);
  if (!base)
    return NULL;
  bounded *s = bson_malloc0(sizeof *s); /* it outlives the store: cluster.h */
  s->base = base;
  s->vtable = (mongoc_stream_t){.type = STREAM_TYPE,
                                .destroy = stream_destroy,
                                .close = stream_close,
                                .flush = stream_flush,
                                .writev = stream_writev,
                                .readv = stream_readv,
                                .setsockopt = stream_setsockopt,
                                .get_base_stream = base_of,
                                .check_closed = stream_check_closed,
                                .failed = stream_failed,
                                .timed_out = stream_timed_out,
                                .should_retry = stream_should_retry};
  return &s->vtable;
}

void msg_mongo_boundable_client(mongoc_client_t *client) {
  mongoc_client_set_stream_initiator(client, connect_bounded, client);
}

void msg_mongo_bound_client(mongoc_client_t *client, int64_t until_ms, int64_t silence_ms) {
  (void)client;
  bound_ms = until_ms;
  silence_limit_ms = silence_ms;
}

bool msg_mongo_socket_has_failed(void) {
  return has_failed;
}

#endif

/* The pool of libmongoc 2 restores the socket timeout by itself. */
void msg_mongo_unbound_client(mongoc_client_t *client) {
  (void)client;
  bound_ms = 0;
}
