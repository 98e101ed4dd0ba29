#include "store/mongo/membership/layout_foreign.h"

#include <stdio.h>
#include <string.h>

#include "base/str.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/client/read.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/template.h"
#include "store/mongo/membership/identity.h"
#include "store/mongo/membership/membership.h"
#include "store/mongo/membership/presence_people.h"
#include "store/mongo/membership/tend.h"

/* --- the implementation check -------------------------------------------------------------- */

/* What was announced by somebody who lives and lays the queue out otherwise. */
struct foreign {
  const msg_mongo_session *s;
  const msg_mongo_layout *own;
  msg_mongo_identity stored;
  char node[80], implementation[80]; /* These belong to a Java node if there is one. */
  int count;
  bool is_java;
  bool java_has_own; /* A Java node uses our layout. */
};

static int note_foreign(void *arg, const bson_t *doc, msg_err *err) {
  struct foreign *f = arg;
  const char *node = msg_mongo_get_text(doc, "_id");
  const char *named = msg_mongo_get_text(doc, "implementation");
  const bool is_java = !bson_has_field(doc, "sq");
  (void)err;
  if (!node || !named || !msg_mongo_is_alive(f->s, doc))
    return MSG_OK;
  if (strcmp(named, f->own->implementation) == 0) {
    f->java_has_own = true;
  } else if (f->count++ == 0 || (is_java && !f->is_java)) {
    snprintf(f->node, sizeof f->node, "%s", msg_show(node).s);
    snprintf(f->implementation, sizeof f->implementation, "%s", msg_show(named).s);
    f->is_java = is_java;
  }
  return MSG_OK;
}

/* The texts are empty if all nodes have one layout. */
struct warning {
  char fact[256], advice[128];
};

/* The Java nodes decide, because they are usually the ones that cannot be changed. */
static struct warning warning_of(const msg_mongo_session *s, const struct foreign *f) {
  struct warning w = {"", ""};
  const msg_mongo_layout *other = msg_mongo_layout_announced(f->implementation);
  if (f->count == 0)
    return w;
  snprintf(w.fact, sizeof w.fact,
           "%d node%s of another layout on queue '%s', such as '%.60s' (%.60s): messages get lost "
           "between layouts",
           f->count, f->count == 1 ? "" : "s", s->queue->name, f->node, f->implementation);
  if (other == f->own || (f->java_has_own && f->is_java))
    snprintf(w.advice, sizeof w.advice,
             "give all nodes of the queue one layout, or the others another queue");
  else if (f->java_has_own)
    snprintf(w.advice, sizeof w.advice,
             "give that node the setting layout '%s', which the Java nodes use", f->own->name);
  else
    snprintf(w.advice, sizeof w.advice, "use the setting layout '%s' to reach that node",
             other->name);
  return w;
}

/* The store keeps the result as its warning. */
static int find_foreign(msg_mongo_session *s, msg_mongo_use *u, struct foreign *f, msg_err *err) {
  *f = (struct foreign){.s = s, .own = s->queue->layout};
  msg_auto_bson *filter = MSG_BSON({"$or": [
    {"implementation": {"$ne": Name(f->own->implementation)}}, {"sq": {"$exists": false}}]});
  int rc = msg_mongo_identity_read(s, u, "announce", filter, note_foreign, f, &f->stored, err);
  if (rc != MSG_OK)
    return rc;
  char text[MSG_WARNING_MAX] = "";
  const struct warning w = warning_of(s, f);
  if (f->count > 0)
    snprintf(text, sizeof text, "%s; %s", w.fact, w.advice);
  msg_mongo_warn(s->store, MSG_MONGO_WARN_LAYOUT, text);
  return MSG_OK;
}

int msg_mongo_foreign_check(msg_mongo_session *s, msg_mongo_use *u, const char *node,
                            msg_err *err) {
  struct foreign f = {0};
  if (s->check == 'i')
    return MSG_OK;
  int rc = find_foreign(s, u, &f, err);
  if (rc != MSG_OK || s->check != 't' || !node)
    return rc;
  if (f.stored.layout && f.stored.layout != f.own)
    return msg_mongo_refuse_layout(s, f.stored.layout, err);
  if (f.count == 0)
    return MSG_OK;
  return msg_err_set(err, MSG_MISUSE,
                     "announce '%s': node '%s' lays queue '%s' out as %s, and messages get lost "
                     "between layouts: %s, or open with implementation_check 'warn'",
                     msg_show(node).s, f.node, s->queue->name, f.implementation,
                     warning_of(s, &f).advice);
}

void msg_mongo_layout_warning(msg_session *base, char *out, size_t size) {
  const msg_mongo_session *s = (msg_mongo_session *)base;
  out[0] = '\0';
  if (s->check != 'i')
    msg_mongo_warning_text(s->store, MSG_MONGO_WARN_LAYOUT, out, size);
}

int msg_mongo_foreign_describe(msg_mongo_session *s, msg_mongo_use *u, msg_describe_fn fn,
                               void *arg, msg_err *err) {
  struct foreign f = {0};
  int rc = s->check == 'i' ? MSG_OK : find_foreign(s, u, &f, err);
  if (rc != MSG_OK && rc != MSG_AUTH) /* A user may have rights for single collections. */
    return rc;
  const struct warning w = warning_of(s, &f);
  return f.count > 0 ? fn(arg, "layout", w.fact, w.advice)
                     : fn(arg, "layout", s->queue->layout->name, NULL);
}

/* --- a request that nobody answered -------------------------------------------------------- */

/* One who may have been asked, and whose answer cannot come; NULL: none. */
static const msg_participant *find_mute(const msg_mongo_session *s, const msg_mongo_people *people,
                                        const char *asker, const msg_message *request) {
  for (size_t i = 0; i < people->n; i++) {
    const msg_participant *p = &people->at[i];
    const msg_mongo_layout *layout = msg_mongo_layout_of(p->layout);
    bool asked = request->recipient_count == 0 || msg_message_has_recipient(request, p->node);
    if (p->alive && asked && strcmp(p->node, asker) != 0 && layout &&
        !msg_mongo_layout_answers(layout, s->queue->layout, request))
      return p;
  }
  return NULL;
}

int msg_mongo_unanswered(msg_session *base, const msg_actor *actor, const msg_message *request,
                         msg_err *err) {
  msg_mongo_session *s = (msg_mongo_session *)base;
  msg_mongo_people people = {0};
  msg_mongo_use u;
  if (s->check == 'i')
    return MSG_OK;
  int rc = msg_mongo_take_bounded(s, "request", &u, err);
  if (rc != MSG_OK)
    return rc;
  rc = msg_mongo_people_load(s, &u, &people, err);
  msg_mongo_give(&u);
  const msg_participant *mute = rc == MSG_OK ? find_mute(s, &people, actor->node, request) : NULL;
  if (mute)
    rc = msg_err_set(err, MSG_MISUSE,
                     "request on '%s': no answer came, and none can come from node '%s', which "
                     "lays queue '%s' out as '%s', not '%s': use the setting layout '%s' to reach "
                     "that node, or open with implementation_check 'ignore' to get NULL",
                     msg_show(request->topic).s, msg_show(mute->node).s, s->queue->name,
                     mute->layout, s->queue->layout->name, mute->layout);
  msg_mongo_people_clear(&people);
  return rc;
}
