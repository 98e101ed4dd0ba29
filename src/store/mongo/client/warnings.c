#include "store/mongo/client/warnings.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"

struct msg_mongo_warning {
  char text[MSG_WARNING_MAX];
  bool pending;
};

void msg_mongo_warn(msg_mongo_store *store, enum msg_mongo_warning_kind kind, const char *text) {
  msg_mutex_lock(store->mtx);
  if (!store->warnings)
    store->warnings = msg_zalloc(MSG_MONGO_WARN_KINDS * sizeof *store->warnings);
  struct msg_mongo_warning *w = store->warnings ? &store->warnings[kind] : NULL;
  if (w && strcmp(w->text, text) != 0) {
    snprintf(w->text, sizeof w->text, "%s", text);
    w->pending = text[0] != '\0';
  }
  msg_mutex_unlock(store->mtx);
}

void msg_mongo_warning_text(msg_mongo_store *store, enum msg_mongo_warning_kind kind, char *out,
                            size_t size) {
  msg_mutex_lock(store->mtx);
  snprintf(out, size, "%s", store->warnings ? store->warnings[kind].text : "");
  msg_mutex_unlock(store->mtx);
}

bool msg_mongo_warning(msg_session *base, char *out, size_t size) {
  msg_mongo_store *store = ((msg_mongo_session *)base)->store;
  bool found = false;
  msg_mutex_lock(store->mtx);
  for (size_t i = 0; store->warnings && !found && i < MSG_MONGO_WARN_KINDS; i++) {
    found = store->warnings[i].pending;
    if (found)
      snprintf(out, size, "%s", store->warnings[i].text);
    store->warnings[i].pending = false;
  }
  msg_mutex_unlock(store->mtx);
  return found;
}
