#include "store/mongo/lifecycle/follow_up.h"

#include "store/mongo/catalog/group_presence.h"
#include "store/mongo/format/moved_query.h"
#include "store/mongo/format/template.h"
#include "store/mongo/lifecycle/dead_letters.h"

int msg_mongo_follow_up(msg_mongo_session *at, msg_mongo_use *u, msg_mongo_affected *affected,
                        msg_err *err) {
  msg_mongo_groups *groups = &affected->groups;
  msg_auto_bson *jobs =
      affected->n == 0 ? NULL
                       : affected->dying.n > 0
          ? MSG_BSON({"_id": Take(msg_mongo_ids_or_moved(affected->ids, affected->n))})
                     : MSG_BSON({"_id": {"$in": ObjectIds(affected->ids, affected->n)}});
  int rc = MSG_OK;
  if (jobs && !affected->knows_groups && msg_mongo_is_grouped(at))
    rc = msg_mongo_groups_find(at, u, jobs, groups, err);
  if (rc == MSG_OK && groups->n > 0)
    rc = affected->revives ? msg_mongo_groups_reorder(at, u, groups, err)
                           : msg_mongo_groups_promote(at, u, groups, err);
  msg_mongo_groups_clear(groups);
  if (jobs)
    msg_mongo_sets_find(at, u, jobs, &affected->sets);
  msg_mongo_sets_decide(at, u, &affected->sets);
  msg_err ignored = MSG_ERR_INIT;
  (void)msg_mongo_dead_letters_move(at, u, affected->dying.at, affected->dying.n, &ignored);
  msg_mongo_ids_clear(&affected->dying);
  return rc;
}
