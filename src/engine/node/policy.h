/* policy.h - what a node goes by at one moment: its settings and its pauses. Immutable, shared by
 * the calls under way; a change makes a new one. Private to engine/. */
#ifndef MSG_ENGINE_POLICY_H
#define MSG_ENGINE_POLICY_H

#include "base/err.h"
#include "model/settings.h"
#include "model/topic.h"

typedef struct msg_policy {
  int refs; /* guarded by the node's mutex */
  msg_settings settings;
  msg_pattern **paused; /* topics to leave alone */
  size_t paused_count;
} msg_policy;

/* Exactly one of the three texts is set. */
typedef struct msg_policy_change {
  const char *pause, *resume, *setting;
  const msg_value *value; /* This is the setting's new value. */
  bool is_bool;
} msg_policy_change;

/** Owns: *out, one reference. Errors: MSG_NOMEM. */
int msg_policy_new(const msg_settings *settings, msg_policy **out, msg_err *err);
/** Make a copy with the change. *out is NULL if a pause or resume would change nothing.
 *  Errors: MSG_INVALID for a pattern; those of msg_settings_set for a running node and of
 *  msg_settings_check; MSG_NOMEM. */
int msg_policy_changed(const msg_policy *p, const msg_policy_change *change, msg_policy **out,
                       msg_err *err);
bool msg_policy_pauses(const msg_policy *p, const char *topic);
/** Free one without references. NULL allowed. */
void msg_policy_free(msg_policy *p);

#endif
