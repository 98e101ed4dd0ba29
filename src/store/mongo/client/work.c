#include "store/mongo/client/work.h"

#include "store/mongo/client/fail.h"

int msg_mongo_alone(msg_mongo_session *s, msg_mongo_use *u, msg_mongo_work work, void *arg,
                    msg_err *err) {
  const msg_mongo_attempt outer = msg_mongo_suspend(u);
  const msg_mongo_retry retry = msg_mongo_retry_begin(&u->timeout);
  int rc;
  u->attempt.is_running = true;
  while ((rc = work(s, u, arg, err)) != MSG_OK && u->attempt.again &&
         msg_mongo_retry_after(&retry, MSG_MONGO_RETRY_MS))
    u->attempt.again = false;
  u->attempt = outer;
  return rc;
}
