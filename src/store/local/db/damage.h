/* damage.h - finds the tables of the store that a schema tool has dropped or re-created. */
#ifndef MSG_LOCAL_DAMAGE_H
#define MSG_LOCAL_DAMAGE_H

#include "store/local/db/session.h"

/* This list names all our tables, and ends with NULL. The store's own come first, beginning with
 * those that it always needs. The outbox follows them, and is independent of the store. */
extern const char *const msg_local_tables[];
enum { MSG_LOCAL_NEEDED_TABLES = 11, MSG_LOCAL_STORE_TABLES = 22 };

typedef struct msg_local_damage {
  const char *table;  /* This table is damaged. If it is NULL, none is. */
  bool missing;       /* That table does not exist. Otherwise a tool has re-created it. */
  bool needs_drop;    /* Creating the missing tables would not make the store work. */
  const char *filled; /* This table holds data that a rebuild would lose. It may be NULL. */
} msg_local_damage;

/** Examines every table of the store. A file without a store has no damage. */
int msg_local_find_damage(msg_local_session *s, msg_local_damage *out, msg_err *err);
/** Does the same only if the store lacks a table that it always needs, and otherwise runs no
 *  statement. Errors: MSG_CORRUPT if the damaged store holds data. */
int msg_local_check_tables(msg_local_session *s, msg_local_damage *out, msg_err *err);
/** Describes the damage and its remedy in *err, and returns MSG_CORRUPT. */
int msg_local_damage_error(const msg_local_session *s, const msg_local_damage *damage,
                           msg_err *err);

#endif
