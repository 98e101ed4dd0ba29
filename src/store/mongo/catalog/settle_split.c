#include "store/mongo/catalog/settle_split.h"

#include "base/mem.h"
#include "store/mongo/catalog/lease_migration.h"

/* If the collection has `all` the messages, no id needs to be looked up. */
static int add_piece(msg_mongo_split *out, const msg_unit *unit, const msg_mongo_spot *spot,
                     size_t total, bool all, msg_err *err) {
  msg_mongo_piece *p = &out->at[out->n++];
  *p = (msg_mongo_piece){spot->place, msg_alloc(total * sizeof *p->items),
                         msg_alloc(total * sizeof *p->from), 0};
  if (!p->items || !p->from)
    return msg_err_nomem(err);
  for (size_t i = 0; i < unit->settle_count; i++) {
    const struct msg_unit_settle *settle = &unit->settles[i];
    for (msg_settle_item *item = settle->items; item < settle->items + settle->n; item++) {
      if (!all && !msg_mongo_ids_have(&spot->ids, &item->id))
        continue;
      p->items[p->n] = *item;
      p->from[p->n++] = (struct msg_mongo_origin){settle, item};
      out->found[i]++;
    }
  }
  return MSG_OK;
}

int msg_mongo_split_unit(const msg_mongo_session *s, msg_mongo_use *u, const msg_unit *unit,
                         msg_mongo_split *out, msg_err *err) {
  *out = (msg_mongo_split){0};
  if (unit->settle_count == 0)
    return MSG_OK;
  int rc = msg_mongo_migrate_leases(s, u, err);
  if (rc != MSG_OK)
    return rc;
  msg_mongo_ids ids = {0};
  msg_mongo_spots spots = {0};
  for (size_t i = 0; i < unit->settle_count; i++)
    for (size_t k = 0; rc == MSG_OK && k < unit->settles[i].n; k++)
      rc = msg_mongo_ids_add(&ids, &unit->settles[i].items[k].id);
  rc = rc == MSG_OK ? msg_mongo_recall(s, u, NULL, ids.at, ids.n, &spots, err) : msg_err_nomem(err);
  if (rc == MSG_OK && (!(out->at = msg_alloc(spots.n * sizeof *out->at)) ||
                       !(out->found = msg_zalloc(unit->settle_count * sizeof *out->found))))
    rc = msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && out->found && i < spots.n; i++)
    rc = add_piece(out, unit, &spots.at[i], ids.n, spots.n == 1 && spots.at->ids.n == ids.n, err);
  msg_mongo_spots_clear(&spots);
  msg_mongo_ids_clear(&ids);
  return rc;
}

void msg_mongo_split_clear(msg_mongo_split *l) {
  for (size_t i = 0; i < l->n; i++) {
    msg_free(l->at[i].items);
    msg_free(l->at[i].from);
  }
  msg_free(l->at);
  msg_free(l->found);
  *l = (msg_mongo_split){0};
}
