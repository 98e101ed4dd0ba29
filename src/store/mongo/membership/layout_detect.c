#include "store/mongo/membership/layout_detect.h"

#include <stdio.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"
#include "store/mongo/catalog/place_catalog.h"
#include "store/mongo/catalog/place_pipe.h"
#include "store/mongo/client/clock.h"
#include "store/mongo/client/fail.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/query.h"
#include "store/mongo/membership/presence_people.h"

enum { STANDARD, DUAL, MULTI, LAYOUT_COUNT };
static const char *const LAYOUTS[LAYOUT_COUNT] = {"standard", "dual", "multi"};

/* For each layout, this names a node or a collection that points to it, or is empty. */
typedef struct evidence {
  msg_shown of[LAYOUT_COUNT];
} evidence;

/* ---- stored messages ---- */

/* Returns the layout that has such a collection, or LAYOUT_COUNT. The lanes of multi are left out,
 * because all queues of the database share them. */
static int layout_of_collection(const msg_mongo_queue *q, const char *collection) {
  msg_mongo_at delayed;
  const char *owner;
  msg_mongo_at_apart(&q->names, &delayed);
  if (strcmp(collection, q->names.messages) == 0)
    return STANDARD;
  if (msg_mongo_is_lane(msg_mongo_layout_of(LAYOUTS[DUAL]), &q->names, collection, &owner))
    return DUAL;
  bool is_multi = strcmp(collection, delayed.messages) == 0 ||
                  msg_mongo_may_be_topic(q->name, &q->names, collection);
  return is_multi ? MULTI : LAYOUT_COUNT;
}

static bool is_own(const msg_mongo_layout *own, int layout) {
  return layout == STANDARD ? !own->topics : strcmp(own->name, LAYOUTS[layout]) == 0;
}

struct search {
  const msg_mongo_queue *queue;
  msg_mongo_places places;
  evidence *found;
};

/* The application's own collections can have the name of a topic's, so the topic has to match. */
static int note_message(void *arg, const bson_t *doc, msg_err *err) {
  const struct search *s = arg;
  const msg_mongo_place *p = msg_mongo_pipe_place(&s->places, doc);
  const char *topic = msg_mongo_get_text(doc, "topic");
  msg_mongo_at at;
  (void)err;
  if (!topic)
    topic = msg_mongo_get_text(doc, "name");
  if (!p || !topic)
    return MSG_OK;
  if (!msg_mongo_may_be_topic(s->queue->name, &s->queue->names, p->at.messages) ||
      (msg_mongo_at_topic(s->queue->name, topic, MSG_MONGO_NAME_MAX, &at, NULL) == MSG_OK &&
       strcmp(at.messages, p->at.messages) == 0))
    /* NOLINTNEXTLINE(clang-analyzer-security.ArrayBound): Each of the places has a layout. */
    s->found->of[layout_of_collection(s->queue, p->at.messages)] = msg_show(p->at.messages);
  return MSG_OK;
}

/* One command reads a document from each collection that `own` does not use; NULL uses none. The
 * places are temporary, because the store works on all those that it knows. */
static int find_messages(const msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_layout *own,
                         evidence *found, msg_err *err) {
  struct search search = {.queue = s->queue, .found = found};
  msg_texts names = {0};
  int rc = msg_mongo_collection_names(u, "look for collections", &names, err);
  for (size_t i = 0; rc == MSG_OK && i < names.n; i++) {
    const int layout = layout_of_collection(s->queue, names.at[i]);
    if (layout == LAYOUT_COUNT || (own && is_own(own, layout)))
      continue;
    msg_mongo_place *p = msg_zalloc(sizeof *p);
    rc = p ? msg_mongo_places_add(&search.places, p, err) : msg_err_nomem(err);
    if (rc == MSG_OK)
      snprintf(p->at.messages, sizeof p->at.messages, "%s", names.at[i]);
    else
      msg_free(p);
  }
  msg_texts_clear(&names);
  if (rc == MSG_OK && search.places.n > 0) {
    msg_auto_bson *match = MSG_BSON({"sq.state": {"$ne": "done"}});
    msg_mongo_append_alive(match, msg_mongo_now_ms(s->store));
    msg_auto_bson *project = MSG_BSON({"topic": 1, "name": 1});
    const msg_mongo_pipe pipe = {&search.places, .match = match, .one = true, .project = project};
    rc = msg_mongo_pipe_each(&pipe, u, "look for other layouts", note_message, &search, err);
  }
  for (size_t i = 0; i < search.places.n; i++)
    msg_free(search.places.at[i]);
  msg_mongo_places_clear(&search.places);
  return rc == MSG_AUTH ? MSG_OK : rc; /* A user may have rights for single collections. */
}

int msg_mongo_other_layouts_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                                     void *arg, msg_err *err) {
  evidence found = {0};
  int rc = s->check == 'i' ? MSG_OK : find_messages(s, u, s->queue->layout, &found, err);
  for (int i = 0; rc == MSG_OK && i < LAYOUT_COUNT; i++) {
    char value[sizeof(msg_shown) + 32], advice[192];
    if (!found.of[i].s[0])
      continue;
    snprintf(value, sizeof value, "in the collection '%s'", found.of[i].s);
    snprintf(
        advice, sizeof advice,
        "nodes with the layout '%s' do not see them: to inspect, work off or move them, use the "
        "setting layout '%s' with implementation_check 'warn'",
        s->queue->layout->name, LAYOUTS[i]);
    rc = fn(arg, "messages of another layout", value, advice);
  }
  return rc == MSG_AUTH ? MSG_OK : rc;
}

/* ---- nodes and messages ---- */

/* Returns how many layouts have evidence, and sets *last to one of them. */
static int count_layouts(const evidence *found, int *last) {
  int count = 0;
  for (int i = 0; i < LAYOUT_COUNT; i++) {
    if (found->of[i].s[0]) {
      *last = i;
      count++;
    }
  }
  return count;
}

/* Only our nodes name their process. A reader may lack the right to see the nodes. */
static int find_live_nodes(msg_mongo_session *s, msg_mongo_use *u, evidence *java, evidence *all,
                           msg_err *err) {
  msg_mongo_people people;
  int rc = msg_mongo_people_load(s, u, &people, err);
  for (const msg_participant *p = people.at; rc == MSG_OK && p && p < people.at + people.n; p++) {
    for (int i = 0; p->alive && i < LAYOUT_COUNT; i++) {
      if (strcmp(p->layout, LAYOUTS[i]) != 0)
        continue;
      all->of[i] = msg_show(p->node);
      if (!p->process[0])
        java->of[i] = all->of[i];
    }
  }
  msg_mongo_people_clear(&people);
  return msg_mongo_lacks_right(rc, err) ? MSG_OK : rc;
}

static int refuse_mixture(const msg_mongo_session *s, const char *source, const evidence *found,
                          msg_err *err) {
  msg_str list = MSG_STR_INIT;
  for (int i = 0; i < LAYOUT_COUNT; i++)
    if (found->of[i].s[0])
      msg_str_appendf(&list, "%s'%s' (%s '%s')", list.n ? " and " : "", LAYOUTS[i], source,
                      found->of[i].s);
  int rc = list.nomem ? msg_err_nomem(err)
                      : msg_err_set(err, MSG_MISUSE,
                                    "queue '%s' is in use with the layouts %s, and messages get "
                                    "lost between layouts: name one in the setting layout, with "
                                    "implementation_check 'warn' until the other is unused",
                                    s->queue->name, list.s);
  msg_str_clear(&list);
  return rc;
}

int msg_mongo_layout_in_use(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_layout **out,
                            msg_err *err) {
  evidence java = {0}, all = {0}, messages = {0};
  int layout = LAYOUT_COUNT;
  int rc = find_live_nodes(s, u, &java, &all, err);
  const evidence *found = count_layouts(&java, &layout) > 0 ? &java : &all;
  if (rc == MSG_OK && count_layouts(found, &layout) == 0) {
    rc = find_messages(s, u, NULL, &messages, err);
    if (messages.of[DUAL].s[0]) /* This layout also uses the main collection. */
      messages.of[STANDARD].s[0] = '\0';
    found = &messages;
  }
  if (rc == MSG_OK && count_layouts(found, &layout) > 1)
    return refuse_mixture(s, found == &messages ? "the collection" : "the node", found, err);
  if (rc == MSG_OK && layout != LAYOUT_COUNT)
    *out = msg_mongo_layout_of(LAYOUTS[layout]);
  return rc;
}

/* `found` starts as the evidence of the live nodes. */
static int check_others(msg_mongo_session *s, msg_mongo_use *u, const msg_mongo_layout *own,
                        evidence found, msg_err *err) {
  int other;
  for (int i = 0; i < LAYOUT_COUNT; i++)
    if (strcmp(LAYOUTS[i], own->name) == 0)
      found.of[i].s[0] = '\0';
  const bool has_nodes = count_layouts(&found, &other) > 0;
  int rc = has_nodes ? MSG_OK : find_messages(s, u, own, &found, err);
  if (rc != MSG_OK || count_layouts(&found, &other) == 0)
    return rc;
  return msg_err_set(err, MSG_MISUSE,
                     "the setting layout is '%s', but queue '%s' has %s '%s' with the layout '%s', "
                     "and messages get lost between layouts: leave the setting out or use the "
                     "layout '%s'. To move the queue, run migrate_big_bang.sql on nodes with "
                     "implementation_check 'warn'",
                     own->name, s->queue->name,
                     has_nodes ? "the live node" : "unfinished messages in the collection",
                     found.of[other].s, LAYOUTS[other], LAYOUTS[other]);
}

int msg_mongo_check_other_layouts(msg_mongo_session *s, msg_mongo_use *u,
                                  const msg_mongo_layout **own, const msg_mongo_layout *fallback,
                                  msg_err *err) {
  evidence java = {0}, nodes = {0};
  int rc = find_live_nodes(s, u, &java, &nodes, err);
  if (rc == MSG_OK && (rc = check_others(s, u, *own, nodes, err)) == MSG_MISUSE && fallback &&
      (rc = check_others(s, u, fallback, nodes, err)) == MSG_OK)
    *own = fallback;
  return rc;
}
