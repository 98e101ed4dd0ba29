#include "store/mongo/format/set_query.h"
#include "store/mongo/format/template.h"

static bson_t *in_sets(const char *field, const msg_texts *sets) {
  return sets            ? MSG_BSON({Name(field): {"$in": Texts(sets->at, sets->n)}})
                         : MSG_BSON({Name(field): {"$gt": ""}});
}

bson_t *msg_mongo_unfinished_members(const msg_texts *sets) {
  msg_auto_bson *members = in_sets("sq.part_of", sets);
  return MSG_BSON({"$or": [
    /* A job that is done becomes ready again if somebody empties its processed_by. */
    {...Doc(members), "sq.state": {"$in": [null, "done"]}, "processed_by": {"$in": [null, []]}},
    {...Doc(members), "sq.state": {"$in": ["claimed", "delayed", "blocked"]}}]});
}

bson_t *msg_mongo_locked_members(const msg_texts *sets, const msg_mongo_ids *locks) {
  return MSG_BSON({...Take(in_sets("sq.part_of", sets)),
                   "_id": {"$in": ObjectIds(locks->at, locks->n)},
                   "sq.state": null, "processed_by.0": {"$exists": true}});
}

bson_t *msg_mongo_dead_members(const msg_texts *sets) {
  return MSG_BSON({...Take(in_sets("sq.part_of", sets)), "sq.state": "dead"});
}

bson_t *msg_mongo_waiting_jobs(const msg_texts *sets, int64_t now_ms) {
  bson_t *filter = MSG_BSON({...Take(in_sets("sq.wait_for", sets)),
                             "sq.state": {"$in": ["delayed", "blocked"]},
                             "sq.deliver_at": {"$exists": true}});
  msg_mongo_append_alive(filter, now_ms);
  return filter;
}
