#include "engine/write/take_back.h"

#include <string.h>

#include "base/texts.h"

static int keep(msg_put *put, msg_texts *awaited) {
  put->stays = true;
  return put->message->wait_for ? msg_texts_note(awaited, put->message->wait_for) : MSG_OK;
}

int msg_take_back(msg_use *u, msg_session *session, msg_unit *unit, bool may_be_retried,
                  msg_err *err) {
  msg_texts awaited = {0};
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->put_count; i++) {
    const msg_message *m = unit->puts[i].message;
    if (m->replaces || (may_be_retried && (m->key || m->id_given)))
      rc = keep(&unit->puts[i], &awaited);
  }
  /* The list grows while members wait for further sets. */
  for (size_t k = 0; k < awaited.n; k++) {
    for (size_t i = 0; rc == MSG_OK && i < unit->put_count; i++) {
      const char *set = unit->puts[i].message->part_of;
      if (set && strcmp(set, awaited.at[k]) == 0)
        rc = keep(&unit->puts[i], &awaited);
    }
  }
  msg_texts_clear(&awaited);
  if (rc != MSG_OK)
    return msg_err_nomem(err);
  return MSG_STORE(u, session, transaction.undo, &u->actor, unit, err);
}
