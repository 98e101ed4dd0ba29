/* fail.c - a driver's or server's error in our words. Texts of the driver name hosts, never
 * credentials. */
#include <string.h>

#include "base/clock.h"
#include "base/str.h"
#include "store/health.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/client/pool_bounded.h"
#include "store/mongo/client/store.h"

#define DUPLICATE_KEY  11000
#define LOGIN_GRACE_MS 60000

static bool has_label(const bson_t *reply, const char *label) {
  return reply && mongoc_error_has_label(reply, label);
}

bool msg_mongo_is_duplicate(const bson_error_t *error) {
  return error->code == DUPLICATE_KEY;
}

static bool is_of_server(const bson_error_t *error) {
  return error->domain == MONGOC_ERROR_SERVER || error->domain == MONGOC_ERROR_WRITE_CONCERN ||
         error->domain == MONGOC_ERROR_QUERY || error->domain == MONGOC_ERROR_COMMAND;
}

/* The codes of the driver specifications "Retryable Reads" and "Retryable Writes", and two more
 * that report a temporary state of the server. */
static bool is_retryable_code(uint32_t code) {
  switch (code) {
  case 6:     /* HostUnreachable */
  case 7:     /* HostNotFound */
  case 89:    /* NetworkTimeout */
  case 91:    /* ShutdownInProgress */
  case 134:   /* ReadConcernMajorityNotAvailableYet */
  case 189:   /* PrimarySteppedDown */
  case 262:   /* ExceededTimeLimit */
  case 317:   /* ConnectionPoolExpired, not in the specifications */
  case 365:   /* TemporarilyUnavailable, not in the specifications */
  case 9001:  /* SocketException */
  case 10107: /* NotWritablePrimary */
  case 11600: /* InterruptedAtShutdown */
  case 11602: /* InterruptedDueToReplStateChange */
  case 13435: /* NotPrimaryNoSecondaryOk */
  case 13436: /* NotPrimaryOrSecondary */ return true;
  default: return false;
  }
}

/* The driver drops the labels of some replies, such as those to listIndexes. */
bool msg_mongo_is_overload(uint32_t code, const bson_t *reply) {
  enum { REQUEST_RATE_LIMIT = 462, OPERATION_RATE_LIMIT = 463, INTERRUPTED_BY_OVERLOAD = 473 };
  return has_label(reply, "SystemOverloadedError") || code == REQUEST_RATE_LIMIT ||
         code == OPERATION_RATE_LIMIT || code == INTERRUPTED_BY_OVERLOAD;
}

/* The driver gives every error of a login the code of a wrong password. */
static bool is_network_error(const bson_error_t *error) {
  return error->domain == MONGOC_ERROR_STREAM ||
         (error->domain == MONGOC_ERROR_CLIENT && error->code == MONGOC_ERROR_CLIENT_AUTHENTICATE &&
          msg_mongo_socket_has_failed());
}

/* MongoDB gives each error a code. PoppyDB gives none while it shuts down. */
static bool lacks_code(const bson_t *reply) {
  return reply && bson_has_field(reply, "errmsg") && !bson_has_field(reply, "code");
}

/* A network error, an election or an overload has kept the command from running, or has hidden its
 * outcome. */
static bool is_retryable(const bson_error_t *error, const bson_t *reply) {
  return has_label(reply, "RetryableWriteError") || has_label(reply, "RetryableError") ||
         is_network_error(error) || lacks_code(reply) ||
         (is_of_server(error) &&
          (is_retryable_code(error->code) || msg_mongo_is_overload(error->code, reply)));
}

/* Only known codes count: an outage or a missing right must not empty a queue into dead letters. */
bool msg_mongo_is_document_error(const msg_err *err) {
  if (err->domain != MSG_DOMAIN_SERVER)
    return false;
  switch (err->native) {
  case 14:    /* TypeMismatch */
  case 15:    /* Overflow */
  case 171:   /* CannotIndexParallelArrays */
  case 241:   /* ConversionFailure */
  case 10334: /* BSONObjectTooLarge */
  case 16554: /* An operand of $add is not a number. */
  case 16612: /* Two operands of $add are dates. */
  case 17419: /* The updated document is too large. */
  case 40400: /* An operand of $mergeObjects is not a document. */ return true;
  default: return false;
  }
}

/* A lock times out while a rival creates an index, or waits to do so. */
bool msg_mongo_is_conflict_code(int64_t code) {
  enum { LOCK_TIMEOUT = 24 };
  return code == MSG_MONGO_WRITE_CONFLICT || code == LOCK_TIMEOUT;
}

bool msg_mongo_is_conflict(int rc, const msg_err *err) {
  return rc == MSG_UNAVAILABLE && err && err->domain == MSG_DOMAIN_SERVER &&
         msg_mongo_is_conflict_code(err->native);
}

bool msg_mongo_is_gone(int64_t code) {
  enum { NAMESPACE_NOT_FOUND = 26, QUERY_PLAN_KILLED = 175, INDEX_BUILD_ABORTED = 276 };
  return code == NAMESPACE_NOT_FOUND || code == QUERY_PLAN_KILLED || code == INDEX_BUILD_ABORTED;
}

/* After a write concern error of any code, the write may have been applied. */
static bool is_unconfirmed(const bson_error_t *error, const bson_t *reply) {
  return error->domain == MONGOC_ERROR_WRITE_CONCERN ||
         (reply && (bson_has_field(reply, "writeConcernError") ||
                    bson_has_field(reply, "writeConcernErrors.0")));
}

static int rc_of_server(uint32_t code) {
  switch (code) {
  case MSG_MONGO_UNAUTHORIZED:
  case 18: return MSG_AUTH;
  case DUPLICATE_KEY: return MSG_EXISTS;
  case 10334: return MSG_TOOBIG; /* BSONObjectTooLarge */
  case 20:
  case 263:
  case 40573: return MSG_UNSUPPORTED;
  case 50:    /* MaxTimeMSExpired */
  case 64:    /* WriteConcernFailed: it may be there all the same */
  case 100:   /* UnsatisfiableWriteConcern */
  case 290:   /* TransactionExceededLifetimeLimitSeconds */
  case 11601: /* Interrupted: a part of the write may have been applied */
  case MSG_MONGO_WRITE_CONFLICT: return MSG_UNAVAILABLE;
  default: return MSG_BACKEND;
  }
}

/* Only the text tells these refusals of the user from other errors with the same code. A server's
 * text can quote a user's data, so only its beginning counts. */
static bool refuses_user(const bson_error_t *error) {
  static const char *const ATLAS[] = {"user is not allowed to do action", "(Unauthorized)",
                                      "not authorized on", "bad auth", "Authentication failed"};
  if (!is_of_server(error)) /* The search for a server quotes the error of the login. */
    return strstr(error->message, "uthentication failed") != NULL;
  for (size_t i = 0; error->code == MSG_MONGO_ATLAS_ERROR && i < sizeof ATLAS / sizeof *ATLAS; i++)
    if (strncmp(error->message, ATLAS[i], strlen(ATLAS[i])) == 0)
      return true;
  return false;
}

static int rc_of(const bson_error_t *error) {
  if (is_of_server(error))
    return rc_of_server(error->code);
  switch (error->domain) {
  case MONGOC_ERROR_STREAM:
  case MONGOC_ERROR_SERVER_SELECTION: return MSG_UNAVAILABLE;
  case MONGOC_ERROR_CLIENT:
    return error->code == MONGOC_ERROR_CLIENT_AUTHENTICATE ? MSG_AUTH : MSG_UNAVAILABLE;
  case MONGOC_ERROR_SASL:
  case MONGOC_ERROR_SCRAM: return MSG_AUTH;
  case MONGOC_ERROR_BSON:
    return error->code == MONGOC_ERROR_BSON_INVALID ? MSG_INVALID : MSG_TOOBIG;
  default: return MSG_BACKEND;
  }
}

static enum msg_mongo_repeat repeat_of(const bson_error_t *error, const bson_t *reply,
                                       enum msg_mongo_phase phase) {
  const bool gone = error->domain == MONGOC_ERROR_SERVER && msg_mongo_is_gone(error->code);
  const bool aborted = has_label(reply, "TransientTransactionError");
  const bool killed = error->code == MSG_MONGO_INTERRUPTED;
  const bool retryable = is_retryable(error, reply);
  const bool temporary = retryable || aborted || killed || error->code == MSG_MONGO_WRITE_CONFLICT;
  switch (phase) {
  case MSG_MONGO_READ:
    if (gone)
      return MSG_MONGO_REPEAT_NOW;
    /* The driver has repeated the query after a network error. Whoever ends a stalled transaction
     * can kill the next read of its pooled session instead. */
    return temporary && is_of_server(error) ? MSG_MONGO_REPEAT_COMMAND : MSG_MONGO_REPEAT_NOTHING;
  case MSG_MONGO_WRITE:
    return retryable || gone ? MSG_MONGO_REPEAT_COMMAND : MSG_MONGO_REPEAT_NOTHING;
  case MSG_MONGO_WORK: return temporary || gone ? MSG_MONGO_REPEAT_WORK : MSG_MONGO_REPEAT_NOTHING;
  case MSG_MONGO_TRANSACTION: return temporary ? MSG_MONGO_REPEAT_WORK : MSG_MONGO_REPEAT_NOTHING;
  case MSG_MONGO_COMMIT: break;
  }
  if (aborted) /* Only this label makes it certain that the transaction has not committed. */
    return MSG_MONGO_REPEAT_WORK;
  const bool unknown = retryable || killed || error->code == MSG_MONGO_NO_SUCH_TRANSACTION ||
                       has_label(reply, "UnknownTransactionCommitResult");
  return unknown ? MSG_MONGO_REPEAT_COMMAND : MSG_MONGO_REPEAT_NOTHING;
}

msg_mongo_verdict msg_mongo_classify(const bson_error_t *error, const bson_t *reply,
                                     enum msg_mongo_phase phase) {
  const bool is_transient =
      is_retryable(error, reply) || has_label(reply, "TransientTransactionError") ||
      error->domain == MONGOC_ERROR_SERVER_SELECTION || error->code == MSG_MONGO_WRITE_CONFLICT;
  int rc = is_transient || is_unconfirmed(error, reply) ? MSG_UNAVAILABLE : rc_of(error);
  if (refuses_user(error))
    rc = MSG_AUTH;
  return (msg_mongo_verdict){rc, is_transient, repeat_of(error, reply, phase)};
}

int msg_mongo_command_fail(msg_mongo_use *u, const char *what, const bson_error_t *error,
                           const bson_t *reply, msg_err *err) {
  const enum msg_mongo_phase phase = u->attempt.session ? MSG_MONGO_TRANSACTION : MSG_MONGO_WORK;
  if (u->attempt.is_running)
    u->attempt.again = msg_mongo_classify(error, reply, phase).repeat == MSG_MONGO_REPEAT_WORK;
  return msg_mongo_fail(u->store, what, error, reply, err);
}

/* The driver hides why a login has failed, so a server that is shutting down looks like a wrong
 * password. A password that has worked is therefore trusted for a while after the first failure. */
static bool is_in_login_grace(msg_mongo_cluster *cluster) {
  const int64_t now_ms = msg_clock_mono_ms();
  int64_t until_ms = MSG_NEVER;
  atomic_compare_exchange_strong(&cluster->login_grace_until_ms, &until_ms,
                                 now_ms + LOGIN_GRACE_MS);
  return now_ms < until_ms;
}

int msg_mongo_fail(const msg_mongo_store *store, const char *what, const bson_error_t *error,
                   const bson_t *reply, msg_err *err) {
  msg_mongo_verdict verdict = msg_mongo_classify(error, reply, MSG_MONGO_WORK);
  const bool is_failed_login = verdict.rc == MSG_AUTH && !is_of_server(error);
  if (is_failed_login && store->cluster && is_in_login_grace(store->cluster))
    verdict = (msg_mongo_verdict){.rc = MSG_UNAVAILABLE, .is_transient = true};
  const int rc = verdict.rc;
  const char *advice =
      error->code == MSG_MONGO_CACHE_FULL
          ? ": put fewer messages into one transaction, or enlarge the server's cache"
          : "";
  if (strstr(error->message, "ENABLE_SASL"))
    advice = ": for Kerberos, install sqlite-msg from source with the system's libmongoc";
  if (strstr(error->message, "initialize TLS state"))
    advice = ": check that tlsCAFile and tlsCertificateKeyFile name readable PEM files, and that "
             "an encrypted key has its tlsCertificateKeyFilePassword";
  msg_err own;
  err = err ? err : &own;
  msg_err_native(err, rc, is_of_server(error) ? MSG_DOMAIN_SERVER : MSG_DOMAIN_MONGOC,
                 (int)error->code, "%s: %s (MongoDB at %s)%s", what, error->message, store->hosts,
                 advice);
  err->retry = verdict.is_transient;
  if (rc == MSG_UNAVAILABLE)
    msg_health_note_error(&store->base, err);
  if (rc == MSG_UNAVAILABLE && store->cluster) /* The next open then tests the server. */
    store->cluster->kind = MSG_MONGO_UNKNOWN;
  return rc;
}
