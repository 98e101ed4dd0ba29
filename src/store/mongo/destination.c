#include "store/mongo/destination.h"

#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "base/texts.h"
#include "store/mongo/client/store.h"

char *msg_mongo_destination(const msg_store *base) {
  const msg_mongo_store *store = (const msg_mongo_store *)base;
  char *list = msg_strdup(store->hosts), *rest = NULL;
  char **hosts = msg_alloc(strlen(store->hosts) * sizeof *hosts);
  msg_str name = {.nomem = !list || !hosts};
  size_t n = 0;
  if (list && hosts) {
    for (char *host = strtok_r(list, ",", &rest); host; host = strtok_r(NULL, ",", &rest))
      hosts[n++] = host;
    qsort(hosts, n, sizeof *hosts, msg_texts_order);
  }
  for (size_t i = 0; i < n; i++)
    msg_str_appendf(&name, "%s%s", i ? "," : "", hosts[i]);
  msg_str_appendf(&name, "/%s", store->db);
  msg_free(hosts);
  msg_free(list);
  return msg_str_take(&name);
}
