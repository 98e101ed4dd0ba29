/* row.c - a stored row as a message. */
#include <string.h>

#include "base/mem.h"
#include "store/local/db/session.h"

#define F(name)                  MSG_FIELD_BIT(name)
#define OF_STATE                 (F(STATE) | F(TOKEN) | F(PROCESSED_BY) | MSG_TERM_OF_CLAIM)
#define NAME(name, fields, sql)  name,
#define ENTRY(name, fields, sql) {fields, ", " sql},
enum column { MSG_LOCAL_HELD_ROW(NAME) COLUMN_COUNT };
static const struct {
  unsigned fields;
  const char *sql;
} COLUMNS[] = {MSG_LOCAL_HELD_ROW(ENTRY)};

void msg_local_select_row(msg_str *sql, unsigned unused) {
  msg_str_append(sql, "SELECT seq");
  for (int i = 0; i < COLUMN_COUNT; i++)
    if (COLUMNS[i].fields & ~unused)
      msg_str_append(sql, COLUMNS[i].sql);
}

/* In the following functions, `v` is a null pointer for a column that the row leaves out. */

static bool is_null(sqlite3_value *v) {
  return !v || sqlite3_value_type(v) == SQLITE_NULL;
}

static int64_t number(sqlite3_value *v) {
  return v ? sqlite3_value_int64(v) : 0;
}

/* False: not an id. NULL leaves *out zero. */
static bool read_oid(sqlite3_value *v, msg_oid *out) {
  return is_null(v) || msg_oid_parse((const char *)sqlite3_value_text(v), out);
}

/* What is due is ready, though nobody has swept since. */
static bool read_state(int stored, bool claimed, bool due, bool expired, enum msg_state *out) {
  switch (claimed ? MSG_LOCAL_CLAIMED : (enum msg_local_state)stored) {
  case MSG_LOCAL_READY:
  case MSG_LOCAL_MORTAL:
  case MSG_LOCAL_ADDRESSED:
  case MSG_LOCAL_LIVE:
  case MSG_LOCAL_DIRECT: *out = MSG_STATE_READY; break;
  case MSG_LOCAL_DELAYED: *out = due ? MSG_STATE_READY : MSG_STATE_DELAYED; break;
  case MSG_LOCAL_BLOCKED: *out = MSG_STATE_BLOCKED; break;
  case MSG_LOCAL_CLAIMED: *out = MSG_STATE_CLAIMED; return true;
  case MSG_LOCAL_DEAD: *out = MSG_STATE_DEAD; return true;
  default: return false;
  }
  if (expired)
    *out = MSG_STATE_EXPIRED;
  return true;
}

static void read_value(sqlite3_value *v, sqlite3_value *json, msg_value *out, bool *nomem) {
  msg_value stored;
  if (!v)
    return;
  *nomem |= msg_local_value(v, &stored, NULL) != MSG_OK || msg_value_copy(out, &stored) != MSG_OK;
  out->json = out->type == MSG_TEXT && number(json);
}

/* One name a line; names hold no control characters. */
static void read_recipients(sqlite3_value *v, msg_message *m, bool *nomem) {
  char *text = msg_local_dup(v, nomem);
  for (char *name = text, *end; name && !*nomem; name = end) {
    end = strchr(name, '\n');
    if (end)
      *end++ = '\0';
    if (msg_message_add_recipient(m, name) != MSG_OK)
      *nomem = true;
  }
  msg_free(text);
}

static void read_texts(sqlite3_value **v, msg_message *m, bool *nomem) {
  m->topic = msg_local_dup(v[TOPIC], nomem);
  m->msg = msg_local_dup(v[MSG], nomem);
  m->map = msg_local_dup(v[MAP], nomem);
  m->additional = msg_local_dup(v[ADDITIONAL], nomem);
  m->sender = msg_local_dup(v[SENDER], nomem);
  m->sender_host = msg_local_dup(v[SENDER_HOST], nomem);
  m->key = msg_local_dup(v[KEY], nomem);
  m->group = msg_local_dup(v[GRP], nomem);
  m->reason = msg_local_dup(v[REASON], nomem);
}

static void read_numbers(sqlite3_value **v, msg_message *m) {
  m->exclusive = number(v[EXCLUSIVE]) != 0;
  m->timing_out = number(v[TIMING_OUT]) != 0;
  m->delete_after_processing = !is_null(v[DELETE_AFTER]);
  m->delete_after_processing_ms = (int32_t)number(v[DELETE_AFTER]);
  m->priority = (int32_t)number(v[PRIORITY]);
  m->timestamp_ms = number(v[TIMESTAMP]);
  m->ttl_ms = number(v[TTL]);
  m->delete_at_ms = is_null(v[DELETE_AT]) ? MSG_NEVER : number(v[DELETE_AT]);
  m->deliver_at_ms = number(v[DELIVER_AT]);
  m->attempts = (int32_t)number(v[ATTEMPTS]);
  m->max_attempts = (int32_t)number(v[MAX_ATTEMPTS]);
}

static int corrupt(sqlite3_stmt *stmt, int64_t seq, msg_err *err) {
  if (sqlite3_errcode(sqlite3_db_handle(stmt)) == SQLITE_NOMEM)
    return msg_err_nomem(err);
  return msg_err_set(err, MSG_CORRUPT,
                     "the message with seq %lld has an id or state that cannot be: delete the row "
                     "from msg_store_message",
                     (long long)seq);
}

int msg_local_read_fields(sqlite3_stmt *stmt, unsigned unused, int64_t now_ms, msg_message *m,
                          msg_local_row_facts *facts, msg_err *err) {
  sqlite3_value *v[COLUMN_COUNT];
  bool nomem = false;
  int selected = 0;
#pragma GCC unroll 32
  for (int i = 0; i < COLUMN_COUNT; i++)
    v[i] = COLUMNS[i].fields & ~unused ? sqlite3_column_value(stmt, ++selected) : NULL;
  msg_message_init(m);
  m->seq = sqlite3_column_int64(stmt, 0);
  read_numbers(v, m);
  *facts = (msg_local_row_facts){(int)number(v[STATE]), number(v[LEASE]), number(v[IN_SETS]) != 0};
  if (!read_oid(v[ID], &m->id) || !read_oid(v[IN_ANSWER_TO], &m->in_answer_to) ||
      (v[STATE] && !read_state(facts->stored_state, facts->lease != 0, m->deliver_at_ms <= now_ms,
                               m->delete_at_ms <= now_ms, &m->state)))
    return corrupt(stmt, m->seq, err);
  if (m->deliver_at_ms >= MSG_LOCAL_WAIT_OFFSET) {
    m->deliver_at_ms -= MSG_LOCAL_WAIT_OFFSET;
    if (m->state == MSG_STATE_DELAYED)
      m->state = MSG_STATE_BLOCKED;
  }
  read_texts(v, m, &nomem);
  read_value(v[VALUE], v[JSON], &m->value, &nomem);
  read_recipients(v[RECIPIENTS], m, &nomem);
  if (!nomem)
    return MSG_OK;
  msg_message_clear(m);
  return msg_err_nomem(err);
}

/* ---- brief ---- */

/* Consecutive messages of one sender share a copy. Searching all earlier senders would make a claim
 * from many senders quadratic. Returns NULL when memory is out. */
static char *lend_sender(msg_texts *lends, const char *sender) {
  if (!sender)
    return NULL;
  bool same = lends->n > 0 && strcmp(lends->at[lends->n - 1], sender) == 0;
  return same || msg_texts_add(lends, sender) == MSG_OK ? lends->at[lends->n - 1] : NULL;
}

int msg_local_read_brief(sqlite3_stmt *stmt, char *topic, msg_list *list, msg_message *out,
                         msg_err *err) {
  const unsigned used = F(ID) | F(PRIORITY) | F(DELIVER_AT) | F(ATTEMPTS) | F(GROUP) |
                        F(TIMESTAMP) | F(TTL) | F(DELETE_AFTER_PROCESSING) | F(MSG) | F(VALUE) |
                        F(KEY) | MSG_FIELDS_OTHER;
  const int rc = msg_local_read_fields(stmt, ~used, 0, out, &(msg_local_row_facts){}, err);
  if (rc != MSG_OK)
    return rc;
  out->topic = topic;
  out->lent = out->exclusive = true;
  out->sender = lend_sender(
      &list->lends, (const char *)sqlite3_column_text(stmt, sqlite3_column_count(stmt) - 1));
  return out->sender ? MSG_OK : msg_err_nomem(err);
}
