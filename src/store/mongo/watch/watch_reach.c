#include "store/mongo/watch/watch_reach.h"

#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "store/mongo/format/query.h"
#include "store/mongo/membership/tend.h"

/* One more alternative: names that begin so, and go on as the expression `rest` says. */
static void append_name(msg_str *out, const char *begin, const char *rest) {
  msg_str_append(out, "|");
  msg_mongo_append_quoted(out, begin);
  msg_str_append(out, rest);
}

/* All topics' collections or their locks, as `rest` says. "lck_" begins the locks. */
static void append_topics(msg_str *out, const char *queue, const char *rest) {
  msg_str name = MSG_STR_INIT;
  msg_str_appendf(&name, "%s_", queue);
  char *folded = msg_str_take(&name);
  if (folded)
    msg_mongo_fold_topic(folded);
  append_name(out, folded ? folded : "", rest);
  msg_free(folded);
}

/* A lane's name without its owner's. */
static void append_lanes(msg_str *out, const msg_mongo_session *s) {
  msg_mongo_at at;
  msg_mongo_at_lane(s->queue->layout, &s->queue->names, "", &at);
  append_name(out, at.messages, "");
}

static void append_main(msg_str *out, const msg_mongo_session *s) {
  msg_mongo_at apart;
  msg_mongo_at_apart(&s->queue->names, &apart);
  if (s->queue->main)
    append_name(out, s->queue->main->at.messages, "$");
  if (s->queue->layout->apart)
    append_name(out, apart.messages, "$");
  if (s->queue->layout->topics)
    append_topics(out, s->queue->name, "(?!lck_|dm_)");
}

static char *regex_of(const msg_mongo_session *s, unsigned reach) {
  msg_str out = MSG_STR_INIT;
  msg_str_append(&out, "^(?:$"); /* no collection has the empty name */
  if (reach & MSG_MONGO_REACH_MAIN)
    append_main(&out, s);
  if (reach & MSG_MONGO_REACH_LANES)
    append_lanes(&out, s);
  if (reach & MSG_MONGO_REACH_LOCKS) {
    append_name(&out, s->queue->names.locks, "$");
    append_topics(&out, s->queue->name, "lck_");
  }
  msg_str_append(&out, ")");
  return msg_str_take(&out);
}

bson_t *msg_mongo_reach(const msg_mongo_session *s, unsigned reach) {
  char *regex = regex_of(s, reach);
  bson_t *reached = BCON_NEW("ns.coll", BCON_REGEX(regex ? regex : "", ""));
  msg_free(regex);
  return MSG_BSON({"$or": [{"ns.coll": null}, Take(reached)]});
}
