#include "store/records.h"

#include "base/mem.h"

atomic_uint msg_records_generation;

int msg_record_copy_body(void *arg, const msg_named_record *record, msg_err *err) {
  msg_record_body *f = arg;
  *f = (msg_record_body){msg_strdup(record->body), record->version};
  return f->body ? MSG_OK : msg_err_nomem(err);
}
