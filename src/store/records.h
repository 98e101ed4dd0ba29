/* records.h - the session operations for the named, versioned records of a queue.
 *
 * The engine keeps shared state other than messages here. A record is identified by its kind (a
 * lower-case ASCII word) and its name (at most 1,024 bytes of UTF-8). Its body is UTF-8 text that
 * the store does not interpret. Callers validate all three.
 *
 * With MSG_CAP_HOST_TXN the writes join the host's transaction, so call transaction.lock before a
 * read that a write depends on. Otherwise each write is durable on return, and its outcome is
 * unknown after MSG_UNAVAILABLE. Reads create nothing, and the watch need not report writes. */
#ifndef MSG_STORE_RECORDS_H
#define MSG_STORE_RECORDS_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/oid.h"
#include "base/str.h"

typedef struct msg_session msg_session;

/* A stored version is positive and random, so it does not recur when a record is removed and
 * created again. These values can be expected instead of a stored version. */
enum {
  MSG_RECORD_ABSENT = 0,
  MSG_RECORD_ANY = -1,
  /* For `put` only: as MSG_RECORD_ANY, but nobody waits for the record, so no waiter is woken. */
  MSG_RECORD_ANY_QUIETLY = -2
};

typedef struct msg_named_record {
  const char *kind, *name, *body;
  int64_t version;
} msg_named_record;

/* The records of one kind with from <= name < to, compared as by strcmp. */
typedef struct msg_record_range {
  const char *kind;
  const char *from, *to; /* NULL leaves that end open. */
  bool descending;       /* Only `list` reads this field and the following ones. */
  size_t skip;           /* The number of records to leave out at the start. */
  size_t limit;          /* 0 means all. */
  /* Unless this is NULL, the server computes a digest of the names and bodies in the range, and the
   * other options are ignored. The callback may then be NULL. Only MongoDB has this, and a server
   * may refuse it. */
  uint64_t *digest;
} msg_record_range;

/* Receives one borrowed record and must not call the store. A non-zero return stops the listing,
 * which then returns that code. */
typedef int (*msg_record_fn)(void *arg, const msg_named_record *record, msg_err *err);

struct msg_record_ops {
  /** Read one record. The caller frees *body with msg_free. A missing record is no error: *body is
   *  NULL and *version is MSG_RECORD_ABSENT. */
  int (*get)(msg_session *, const char *kind, const char *name, char **body, int64_t *version,
             msg_err *);
  /** List a range in the order of its names. */
  int (*list)(msg_session *, const msg_record_range *, msg_record_fn, void *arg, msg_err *);
  /** Write the record if the stored version is record->version, which then receives the new one.
   *  Errors: MSG_LOCKED if the stored version differs. */
  int (*put)(msg_session *, msg_named_record *record, msg_err *);
  /** Remove the record if it has `version`. Errors: MSG_LOCKED if it has another or is missing. */
  int (*remove)(msg_session *, const char *kind, const char *name, int64_t version, msg_err *);
  /** Remove a range, not necessarily in one atomic step. */
  int (*remove_range)(msg_session *, const msg_record_range *, msg_err *);
  /** Return the store's time in milliseconds since the epoch. This does no I/O. */
  int64_t (*now_ms)(msg_session *);
};

/* Whoever changes a policy, schedule or subscription increments this, so that all nodes and
 * sessions of the process read those again. */
extern atomic_uint msg_records_generation;

/** A msg_record_fn that ends a listing with MSG_EXISTS at its first record. It sets no text. */
static inline int msg_record_report_existence(void *arg, const msg_named_record *record,
                                              msg_err *err) {
  (void)arg, (void)record, (void)err;
  return MSG_EXISTS;
}

typedef struct msg_record_body {
  char *body;
  int64_t version;
} msg_record_body;
/** For adapters: a msg_record_fn that fills a msg_record_body, whose text the caller frees. */
int msg_record_copy_body(void *arg, const msg_named_record *record, msg_err *err);

/** For adapters: return the version for a write. */
static inline int64_t msg_record_new_version(void) {
  msg_oid id = msg_oid_new();
  return (int64_t)(msg_oid_hash(&id) >> 2U) + 1;
}

/** For adapters: report that the expected version is not the stored one. */
static inline int msg_record_conflict(const char *kind, const char *name, msg_err *err) {
  return msg_err_set(err, MSG_LOCKED, "another node changed the %s '%s' meanwhile: try again", kind,
                     msg_show(name).s);
}

#endif
