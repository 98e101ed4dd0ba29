#include "engine/write/keep.h"

#include "base/mem.h"
#include "engine/outbox/record.h"

int msg_keep_remember(const msg_use *u, const msg_call *call, const msg_put *put, msg_err *err) {
  if (!call->kept || !put->existed || !put->claimed)
    return MSG_OK;
  const msg_record record = {.message = *put->message, .key_until_ms = put->key_until_ms};
  size_t size = msg_record_encode(&record, NULL);
  msg_kept_send *send = msg_alloc(sizeof *send + size);
  if (!send)
    return msg_err_nomem(err);
  send->size = msg_record_encode(&record, send->body);
  return call->kept->add(call->arg, u->node, &put->id, send, err);
}

int msg_keep_repeat(msg_use *u, const msg_call *call, const msg_oid *job, msg_err *err) {
  const msg_kept_send *send = call->kept ? call->kept->find(call->arg, u->node->store, job) : NULL;
  if (!send)
    return MSG_OK;
  msg_record record;
  int rc = msg_record_decode(send->body, send->size, &record, err);
  if (rc != MSG_OK)
    return rc;
  /* Flow control has admitted the send already. */
  msg_put put = {.message = &record.message, .key_until_ms = record.key_until_ms};
  rc = msg_route_store(u, call->session, &(msg_unit){.puts = &put, .put_count = 1}, err);
  if (rc == MSG_OK) /* The key may have a second claimed job. */
    rc = msg_keep_remember(u, call, &put, err);
  msg_record_clear(&record);
  return rc;
}
