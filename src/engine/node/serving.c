/* A record has three lines: the node, its process and a pattern. Its name is their hash. */
#include "engine/node/serving.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/hash.h"
#include "base/mem.h"
#include "base/process.h"
#include "engine/node/node_int.h"

#define KIND "serves"
enum { CHECK_MS = 60000, RECHECK_MS = 1000 };
enum { BODY_SIZE = MSG_NODE_MAX + MSG_PROCESS_ID_MAX + MSG_PATTERN_MAX + 3 };

typedef struct record_name {
  char s[17];
} record_name;

static record_name name_of(const char *body) {
  record_name name;
  snprintf(name.s, sizeof name.s, "%016llx",
           (unsigned long long)msg_hash_text(MSG_HASH_INIT, body));
  return name;
}

static int collect(void *records, const msg_named_record *record, msg_err *err) {
  return msg_texts_add(records, record->body) == MSG_OK ? MSG_OK : msg_err_nomem(err);
}

int msg_serving_load(msg_session *session, msg_texts *records, msg_err *err) {
  const msg_record_range all = {.kind = KIND};
  int rc = session->ops->records.list(session, &all, collect, records, err);
  return rc == MSG_AUTH ? MSG_OK : rc; /* Such a user can still list the participants. */
}

const char *msg_serving_pattern(const char *record, const msg_participant *participant) {
  size_t length = strlen(participant->node);
  if (strncmp(record, participant->node, length) != 0 || record[length] != '\n')
    return NULL;
  const char *start = record + length + 1, *end = strchr(start, '\n');
  if (!end)
    return NULL;
  char process[MSG_PROCESS_ID_MAX + 1];
  snprintf(process, sizeof process, "%.*s", (int)(end - start), start);
  /* Several processes can have one name, and the participant shows only the latest. */
  bool current =
      strcmp(process, participant->process) == 0 || msg_process_liveness(process) == MSG_ALIVE;
  return current ? end + 1 : NULL;
}

typedef struct worker_search {
  msg_texts records;
  const char *topic;
  bool is_found;
} worker_search;

static int find_worker(void *arg, const msg_participant *participant) {
  worker_search *search = arg;
  for (size_t i = 0; participant->alive && i < search->records.n; i++) {
    const char *pattern = msg_serving_pattern(search->records.at[i], participant);
    search->is_found |= pattern && msg_pattern_match_text(pattern, search->topic);
  }
  return MSG_OK;
}

int msg_serving_has_worker(msg_session *session, const char *topic, bool *out, msg_err *err) {
  worker_search search = {.topic = topic};
  int rc = msg_serving_load(session, &search.records, err);
  if (rc == MSG_OK)
    rc = session->ops->membership.presence_list(session, find_worker, &search, err);
  msg_texts_clear(&search.records);
  *out = search.is_found;
  return rc;
}

static int spare_participant(void *arg, const msg_participant *participant) {
  msg_texts *records = arg;
  for (size_t i = 0; i < records->n; i++)
    if (msg_serving_pattern(records->at[i], participant))
      records->at[i][0] = '\0';
  return MSG_OK;
}

/* The records are read first, because a node becomes a participant before it writes one. Removing
 * two for each new one drains them, and does not hold up the first worker after a large restart. */
static int remove_orphans(msg_session *session, msg_err *err) {
  msg_texts records = {0};
  int rc = msg_serving_load(session, &records, err);
  if (rc == MSG_OK && records.n > 0)
    rc = session->ops->membership.presence_list(session, spare_participant, &records, err);
  for (size_t i = 0, removed = 0; rc == MSG_OK && i < records.n && removed < 2; i++) {
    if (!records.at[i][0])
      continue;
    rc = session->ops->records.remove(session, KIND, name_of(records.at[i]).s, MSG_RECORD_ANY, err);
    removed += rc == MSG_OK;
    rc = rc == MSG_LOCKED ? MSG_OK : rc;
  }
  msg_texts_clear(&records);
  return rc;
}

static int ensure_record(msg_session *session, const char *node, const char *pattern, bool *existed,
                         msg_err *err) {
  char body[BODY_SIZE], *stored = NULL;
  snprintf(body, sizeof body, "%s\n%s\n%s", node, msg_process_self(), pattern);
  const record_name name = name_of(body);
  msg_named_record record = {KIND, name.s, body, MSG_RECORD_ABSENT};
  int rc = session->ops->records.get(session, KIND, name.s, &stored, &record.version, err);
  msg_free(stored);
  *existed = record.version != MSG_RECORD_ABSENT;
  if (rc != MSG_OK || *existed)
    return rc;
  rc = remove_orphans(session, err);
  return rc == MSG_OK ? session->ops->records.put(session, &record, err) : rc;
}

/* Returns the pattern's index in the node's table, or MSG_SERVING_MAX if no check is due. */
static size_t find_due(msg_node *node, const char *pattern) {
  msg_serving *known = &node->serving;
  uint64_t hash = msg_hash_text(MSG_HASH_INIT, pattern);
  size_t i = 0;
  msg_mutex_lock(node->mtx);
  while (i < known->n && known->at[i].hash != hash)
    i++;
  if (i == known->n && i < MSG_SERVING_MAX)
    known->at[known->n++].hash = hash;
  bool due = i < known->n && known->at[i].due_ms <= msg_clock_now_ms();
  msg_mutex_unlock(node->mtx);
  return due ? i : MSG_SERVING_MAX;
}

static bool is_transient(int rc) {
  return rc == MSG_BUSY || rc == MSG_UNAVAILABLE || rc == MSG_INTERRUPTED || rc == MSG_NOMEM;
}

static bool is_in_transaction(msg_session *session) {
  return msg_session_is_local(session) && session->ops->transaction.blocks_writers(session);
}

/* Stores the record unless it exists, and schedules the next check. A transaction may roll back the
 * record that it writes, and also one that it finds. */
static int check(msg_node *node, msg_session *session, const char *pattern, size_t index,
                 msg_err *err) {
  const bool may_roll_back = is_in_transaction(session);
  bool existed;
  const int rc = ensure_record(session, node->id, pattern, &existed, err);
  const bool is_provisional = rc == MSG_OK && may_roll_back;
  if (is_transient(rc) || (is_provisional && !existed))
    return rc;
  msg_mutex_lock(node->mtx);
  node->serving.at[index].due_ms = msg_clock_now_ms() + (is_provisional ? RECHECK_MS : CHECK_MS);
  msg_mutex_unlock(node->mtx);
  return rc;
}

int msg_serving_before_claim(msg_node *node, msg_session *session, const char *pattern,
                             msg_err *err) {
  const struct msg_transaction_ops *ops = &session->ops->transaction;
  const size_t index = find_due(node, pattern);
  if (index == MSG_SERVING_MAX || is_in_transaction(session))
    return MSG_OK;
  msg_err why = MSG_ERR_INIT;
  if (ops->try_lock_only)
    ops->try_lock_only(session, true);
  const int rc = check(node, session, pattern, index, &why);
  if (ops->try_lock_only)
    ops->try_lock_only(session, false);
  if (rc == MSG_BUSY || !is_transient(rc))
    return MSG_OK;
  return msg_err_copy(err, rc, &why);
}

int msg_serving_after_claim(msg_node *node, msg_session *session, const char *pattern,
                            msg_err *err) {
  const size_t index = msg_session_is_local(session) ? find_due(node, pattern) : MSG_SERVING_MAX;
  if (index == MSG_SERVING_MAX)
    return MSG_OK;
  const bool may_roll_back = is_in_transaction(session); /* An error can end the transaction. */
  msg_err why = MSG_ERR_INIT;
  const int rc = check(node, session, pattern, index, &why);
  if (!may_roll_back || rc == MSG_OK || rc == MSG_BUSY || rc == MSG_LOCKED || rc == MSG_AUTH)
    return MSG_OK;
  return msg_err_copy(err, rc, &why);
}
