#include "engine/node/policy.h"

#include <string.h>

#include "base/mem.h"

static int add_pause(msg_policy *p, const char *pattern, msg_err *err) {
  size_t n = p->paused_count;
  msg_pattern **grown = msg_resize(p->paused, (n + 1) * sizeof *grown);
  if (!grown)
    return msg_err_nomem(err);
  p->paused = grown;
  int rc = msg_pattern_new(pattern, &p->paused[n], err);
  if (rc == MSG_OK)
    msg_pattern_include_undecided(p->paused[p->paused_count++]);
  return rc;
}

static bool has_pause(const msg_policy *p, const char *pattern) {
  for (size_t i = 0; i < p->paused_count; i++)
    if (strcmp(msg_pattern_text(p->paused[i]), pattern) == 0)
      return true;
  return false;
}

/* Adds the change's pause or setting to a policy that nobody shares yet. */
static int extend(msg_policy *p, const msg_policy_change *c, msg_err *err) {
  if (!c->setting)
    return c->pause ? add_pause(p, c->pause, err) : MSG_OK;
  int rc = msg_settings_set(&p->settings, c->setting, c->value, c->is_bool, true, err);
  return rc == MSG_OK ? msg_settings_check(&p->settings, err) : rc;
}

int msg_policy_new(const msg_settings *settings, msg_policy **out, msg_err *err) {
  msg_policy *p = msg_zalloc(sizeof *p);
  if (!p)
    return msg_err_nomem(err);
  p->refs = 1;
  if (msg_settings_copy(&p->settings, settings) != MSG_OK) {
    msg_free(p);
    return msg_err_nomem(err);
  }
  *out = p;
  return MSG_OK;
}

int msg_policy_changed(const msg_policy *p, const msg_policy_change *change, msg_policy **out,
                       msg_err *err) {
  *out = NULL;
  if ((change->pause && has_pause(p, change->pause)) ||
      (change->resume && !has_pause(p, change->resume)))
    return MSG_OK;
  msg_policy *copy;
  int rc = msg_policy_new(&p->settings, &copy, err);
  if (rc != MSG_OK)
    return rc;
  /* Patterns have one owner, so a copy compiles them anew: pausing is rare. */
  for (size_t i = 0; i < p->paused_count && rc == MSG_OK; i++) {
    const char *text = msg_pattern_text(p->paused[i]);
    if (!change->resume || strcmp(text, change->resume) != 0)
      rc = add_pause(copy, text, err);
  }
  if (rc == MSG_OK)
    rc = extend(copy, change, err);
  if (rc == MSG_OK)
    *out = copy;
  else
    msg_policy_free(copy);
  return rc;
}

bool msg_policy_pauses(const msg_policy *p, const char *topic) {
  for (size_t i = 0; i < p->paused_count; i++)
    if (msg_pattern_match(p->paused[i], topic))
      return true;
  return false;
}

void msg_policy_free(msg_policy *p) {
  if (!p)
    return;
  for (size_t i = 0; i < p->paused_count; i++)
    msg_pattern_free(p->paused[i]);
  msg_free(p->paused);
  msg_settings_clear(&p->settings);
  msg_free(p);
}
