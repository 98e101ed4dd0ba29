#include "engine/outbox/backlog.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/mem.h"

#define SPARE_WRITERS  16
#define BATCHES_PER_MS 1000

/* A writer's batches are committed, loaded and delivered in order, so two numbers describe them. */
typedef struct msg_writer {
  msg_oid id;
  int64_t loaded;    /* the last batch that has joined the backlog */
  int64_t delivered; /* every batch up to this one is in the store or in `refusals` */
  msg_refusal *refusals;
} msg_writer;

/* --- lists --------------------------------------------------------------------------------- */

msg_entry *msg_entry_new(const msg_outbox_row *row, const msg_record *record) {
  const msg_message *m = &record->message;
  const size_t key_size = m->key ? strlen(m->key) + 1 : 0;
  const bool has_set = m->part_of && msg_utf8_valid(m->part_of, strlen(m->part_of));
  const size_t set_size = has_set ? strlen(m->part_of) + 1 : 0;
  msg_entry *entry = msg_alloc(sizeof *entry + row->size + key_size + set_size);
  if (!entry)
    return NULL;
  unsigned char *texts = entry->body + row->size;
  entry->row = *row;
  entry->row.body = entry->body;
  entry->summary = (msg_summary){
      .kind = record->kind,
      .job = record->step.name ? record->step.id : m->id,
      .key = m->key ? memcpy(texts, m->key, key_size) : NULL,
      .set = has_set ? memcpy(texts + key_size, m->part_of, set_size) : NULL,
      .waits_for_set = m->wait_for != NULL,
      .acknowledges = record->kind == MSG_RECORD_SETTLE && record->how.verb == MSG_SETTLE_ACK};
  return entry;
}

void msg_entries_push(msg_entries *list, msg_entry *entry) {
  entry->next = NULL;
  if (list->first)
    list->last->next = entry;
  else
    list->first = entry;
  list->last = entry;
}

static msg_entry *pop(msg_entries *list) {
  msg_entry *entry = list->first;
  list->first = entry->next;
  return entry;
}

void msg_entries_clear(msg_entries *list) {
  while (list->first)
    msg_free(pop(list));
}

int msg_row_keys_add(msg_row_keys *keys, int64_t seq, int64_t batch, msg_err *err) {
  if (msg_grow(&keys->at, &keys->cap, keys->n + 1, sizeof *keys->at) != MSG_OK)
    return msg_err_nomem(err);
  keys->at[keys->n++] = (struct msg_row_key){seq, batch};
  return MSG_OK;
}

static int compare_keys(const void *a, const void *b) {
  const struct msg_row_key *x = a, *y = b;
  if (x->seq != y->seq)
    return x->seq < y->seq ? -1 : 1;
  return (x->batch > y->batch) - (x->batch < y->batch);
}

void msg_row_keys_sort(msg_row_keys *keys) {
  if (keys->n > 0)
    qsort(keys->at, keys->n, sizeof *keys->at, compare_keys);
}

bool msg_row_keys_have(const msg_row_keys *sorted, const msg_outbox_row *row) {
  struct msg_row_key key = {row->seq, row->batch};
  return sorted->n > 0 && bsearch(&key, sorted->at, sorted->n, sizeof key, compare_keys);
}

/* --- writers ------------------------------------------------------------------------------- */

static msg_writer *find_writer_locked(const msg_backlog *b, const msg_oid *id) {
  size_t i = msg_oid_place(b->writers, b->writer_count, sizeof *b->writers, id);
  return i < b->writer_count && msg_oid_cmp(&b->writers[i].id, id) == 0 ? &b->writers[i] : NULL;
}

static int add_writer_locked(msg_backlog *b, const msg_oid *id, msg_err *err) {
  if (find_writer_locked(b, id))
    return MSG_OK;
  if (msg_grow(&b->writers, &b->writer_cap, b->writer_count + 1, sizeof *b->writers) != MSG_OK)
    return msg_err_nomem(err);
  size_t i = msg_oid_place(b->writers, b->writer_count, sizeof *b->writers, id);
  memmove(&b->writers[i + 1], &b->writers[i], (b->writer_count++ - i) * sizeof *b->writers);
  b->writers[i] = (msg_writer){.id = *id};
  return MSG_OK;
}

msg_refusal *msg_backlog_refusal_locked(const msg_backlog *b, const msg_outbox_row *row) {
  const msg_writer *writer = find_writer_locked(b, &row->writer);
  msg_refusal *refusal = writer ? writer->refusals : NULL;
  while (refusal && refusal->batch != row->batch)
    refusal = refusal->next;
  return refusal;
}

enum state { UNKNOWN, WAITING, REFUSED, DELIVERED };

static enum state state_locked(const msg_backlog *b, const msg_outbox_row *row) {
  const msg_writer *writer = find_writer_locked(b, &row->writer);
  if (!writer || row->batch > writer->loaded)
    return UNKNOWN;
  if (msg_backlog_refusal_locked(b, row))
    return REFUSED;
  return row->batch <= writer->delivered ? DELIVERED : WAITING;
}

static enum state state_of(const msg_backlog *b, const msg_outbox_row *row) {
  msg_mutex_lock(b->mtx);
  enum state state = state_locked(b, row);
  msg_mutex_unlock(b->mtx);
  return state;
}

/* --- life ---------------------------------------------------------------------------------- */

/* Each writer leaves a receipt in the store for good. A writer whose batches are all delivered is
 * therefore reused, so that a host with a connection per request does not leave one per request.
 * Guarded by the global lock. */
static struct {
  int generation; /* msg_fork_generation(); a child must not continue its parent's writers */
  size_t n;
  msg_writer at[SPARE_WRITERS];
} spare;

static msg_writer take_writer(void) {
  msg_writer writer = {.id = msg_oid_new()};
  int generation = msg_fork_generation();
  msg_global_lock();
  if (spare.generation != generation)
    spare.n = 0;
  spare.generation = generation;
  if (spare.n > 0)
    writer = spare.at[--spare.n];
  msg_global_unlock();
  return writer;
}

static void return_writer(const msg_backlog *b) {
  const msg_writer *writer = find_writer_locked(b, &b->writer);
  /* Loading stops at the newest known row, so the rows of a reused writer would hide any refused
   * rows before them. */
  if (!writer || writer->refusals || b->refused.first || b->waiting.first ||
      writer->delivered != b->last_batch)
    return;
  msg_global_lock();
  if (spare.n < SPARE_WRITERS)
    spare.at[spare.n++] = *writer;
  msg_global_unlock();
}

int msg_backlog_init(msg_backlog *b, const msg_outbox_ops *ops, const msg_outbox_file *file,
                     const msg_address *address, msg_err *err) {
  b->ops = ops;
  b->file = *file;
  b->file.host_only = &b->host_only;
  b->file.path = msg_strdup(file->path);
  b->file.vfs = msg_strdup(file->vfs);
  b->address = (msg_address){msg_strdup(address->name), address->queue_id};
  b->mtx = msg_mutex_new();
  b->changed = msg_cond_new();
  if (!b->file.path || !b->file.vfs || !b->address.name || !b->mtx || !b->changed)
    return msg_err_nomem(err);
  msg_writer writer = take_writer();
  b->writer = writer.id;
  b->last_batch = writer.delivered;
  int rc = add_writer_locked(b, &writer.id, err);
  if (rc == MSG_OK)
    b->writers[0] = writer;
  return rc;
}

void msg_backlog_clear(msg_backlog *b) {
  return_writer(b);
  for (size_t i = 0; i < b->writer_count; i++) {
    while (b->writers[i].refusals) {
      msg_refusal *refusal = b->writers[i].refusals;
      b->writers[i].refusals = refusal->next;
      msg_free(refusal);
    }
  }
  msg_free(b->writers);
  msg_entries_clear(&b->waiting);
  msg_entries_clear(&b->refused);
  msg_cond_free(b->changed);
  msg_mutex_free(b->mtx);
  msg_free((char *)b->address.name);
  msg_free((char *)b->file.vfs);
  msg_free((char *)b->file.path);
}

/* --- adding and removing entries ----------------------------------------------------------- */

/* The numbers follow the clock, so a virtual machine that is reverted to a snapshot does not reuse
 * numbers that already have a receipt. */
int64_t msg_backlog_next_batch(msg_backlog *b) {
  int64_t by_clock = msg_clock_now_ms() * BATCHES_PER_MS;
  msg_mutex_lock(b->mtx);
  int64_t batch = by_clock > b->last_batch ? by_clock : b->last_batch + 1;
  b->last_batch = batch;
  msg_mutex_unlock(b->mtx);
  return batch;
}

static void count_entry_locked(msg_backlog *b, const msg_entry *entry) {
  if (entry->serial > b->member_serial && entry->summary.set)
    b->member_serial = entry->serial;
  if (entry->serial > b->complex_serial && !msg_summary_is_plain(&entry->summary))
    b->complex_serial = entry->serial;
  if (entry->serial > b->change_serial && entry->summary.kind != MSG_RECORD_SEND)
    b->change_serial = entry->serial;
  b->count++;
  b->bytes += entry->row.size;
}

/* Another thread may have loaded the same rows from the file meanwhile. */
static void append_locked(msg_backlog *b, msg_entries *list) {
  const msg_entry *first_new = NULL;
  while (list->first) {
    msg_entry *entry = pop(list);
    if (state_locked(b, &entry->row) != UNKNOWN) {
      msg_free(entry);
      continue;
    }
    if (entry->row.created_ms < b->last_created_ms)
      b->set_back_ms += b->last_created_ms - entry->row.created_ms;
    b->last_created_ms = entry->row.created_ms;
    entry->set_back_ms = b->set_back_ms;
    entry->serial = ++b->last_serial;
    count_entry_locked(b, entry);
    msg_entries_push(&b->waiting, entry);
    first_new = first_new ? first_new : entry;
  }
  for (const msg_entry *entry = first_new; entry; entry = entry->next)
    find_writer_locked(b, &entry->row.writer)->loaded = entry->row.batch;
  if (first_new)
    msg_cond_broadcast(b->changed);
}

/* The rows of a destination that has only now become an alias can be older than waiting entries.
 * Each goes before the first later entry and shares its serial, so that serials never decrease. */
static void merge_locked(msg_backlog *b, msg_entries *list) {
  msg_entry **link = &b->waiting.first;
  while (list->first) {
    msg_entry *entry = pop(list);
    if (state_locked(b, &entry->row) != UNKNOWN) {
      msg_free(entry);
      continue;
    }
    while (*link && (*link)->row.seq < entry->row.seq)
      link = &(*link)->next;
    const msg_entry *later = *link, *next = list->first;
    entry->serial = later ? later->serial : ++b->last_serial;
    entry->set_back_ms = later ? later->set_back_ms : b->set_back_ms;
    if (!next || next->row.batch != entry->row.batch ||
        msg_oid_cmp(&next->row.writer, &entry->row.writer) != 0)
      find_writer_locked(b, &entry->row.writer)->loaded = entry->row.batch;
    count_entry_locked(b, entry);
    if (!later)
      b->waiting.last = entry;
    entry->next = *link;
    *link = entry;
    msg_cond_broadcast(b->changed);
  }
}

static void free_entry_locked(msg_backlog *b, msg_entry *entry) {
  b->count--;
  b->bytes -= entry->row.size;
  msg_free(entry);
}

/* Of the entries up to `serial`, drops those that are listed, or else those that are not. */
static void drop_locked(msg_backlog *b, const msg_row_keys *sorted, bool listed, uint64_t serial) {
  msg_entries *lists[] = {&b->waiting, &b->refused};
  for (size_t i = 0; i < 2; i++) {
    msg_entries kept = {0};
    while (lists[i]->first) {
      msg_entry *entry = pop(lists[i]);
      if (entry->serial <= serial && msg_row_keys_have(sorted, &entry->row) == listed)
        free_entry_locked(b, entry);
      else
        msg_entries_push(&kept, entry);
    }
    *lists[i] = kept;
  }
  msg_cond_broadcast(b->changed);
}

uint64_t msg_backlog_committed(msg_backlog *b, msg_entries *added, const msg_row_keys *discarded,
                               bool is_synced) {
  msg_mutex_lock(b->mtx);
  const uint64_t before = b->last_serial;
  if (discarded->n > 0)
    drop_locked(b, discarded, true, before);
  append_locked(b, added);
  uint64_t serial = b->last_serial;
  /* The commit has also synced all earlier ones. If another thread has loaded its rows first, the
   * newest entry may belong to a later commit. */
  if (is_synced && serial > before)
    b->synced_serial = serial;
  msg_mutex_unlock(b->mtx);
  return serial;
}

int msg_backlog_sync(msg_backlog *b, uint64_t serial, msg_err *err) {
  msg_mutex_lock(b->mtx);
  const bool is_synced = serial <= b->synced_serial;
  const uint64_t newest = b->last_serial;
  msg_mutex_unlock(b->mtx);
  if (is_synced)
    return MSG_OK;
  const int rc = b->ops->sync(&b->file, err);
  msg_mutex_lock(b->mtx);
  if (rc == MSG_OK && newest > b->synced_serial)
    b->synced_serial = newest;
  msg_mutex_unlock(b->mtx);
  return rc;
}

void msg_backlog_delivered_locked(msg_backlog *b, const msg_receipt *receipt, int64_t last) {
  msg_writer *writer = find_writer_locked(b, &receipt->writer);
  for (msg_refusal **link = &writer->refusals; *link; link = &(*link)->next) {
    msg_refusal *refusal = *link;
    if (refusal->batch == receipt->first) {
      *link = refusal->next;
      msg_free(refusal);
      break;
    }
  }
  if (last > writer->delivered)
    writer->delivered = last;
  while (b->waiting.first && state_locked(b, &b->waiting.first->row) == DELIVERED)
    free_entry_locked(b, pop(&b->waiting));
}

int msg_backlog_refused_locked(msg_backlog *b, const msg_outbox_row *first, int64_t attempts,
                               const msg_err *error) {
  msg_refusal *refusal = msg_backlog_refusal_locked(b, first);
  if (!refusal) {
    msg_writer *writer = find_writer_locked(b, &first->writer);
    refusal = msg_alloc(sizeof *refusal);
    if (!refusal)
      return MSG_NOMEM;
    *refusal = (msg_refusal){.next = writer->refusals, .batch = first->batch};
    writer->refusals = refusal;
  }
  refusal->attempts += attempts;
  refusal->error = *error;
  while (b->waiting.first && msg_backlog_refusal_locked(b, &b->waiting.first->row) == refusal)
    msg_entries_push(&b->refused, pop(&b->waiting));
  return MSG_OK;
}

void msg_backlog_retry_locked(msg_backlog *b) {
  if (!b->refused.first)
    return;
  b->refused.last->next = b->waiting.first;
  if (!b->waiting.first)
    b->waiting.last = b->refused.last;
  b->waiting.first = b->refused.first;
  b->refused = (msg_entries){0};
}

/* --- following the file -------------------------------------------------------------------- */

typedef struct scan {
  msg_backlog *backlog;
  msg_outbox_table *table;
  msg_err *err;
  msg_entries loaded, missed; /* The missed rows are older than one that is known. */
  bool is_full;               /* The scan goes on past the first known row. */
  bool has_met_known;
  msg_row_keys keys;
  size_t left;        /* how many rows may still be deleted */
  int64_t min_age_ms; /* of a row that counts as a change */
  bool changed;
} scan;

static int load_row(void *arg, const msg_outbox_row *found) {
  scan *s = arg;
  msg_outbox_row row = *found;
  if (state_of(s->backlog, &row) != UNKNOWN) {
    s->has_met_known = true;
    return s->is_full ? MSG_OK : MSG_NOTFOUND;
  }
  int rc = s->backlog->ops->read_body(s->table, &row, s->err);
  if (rc != MSG_OK)
    return rc;
  msg_record header;
  rc = msg_record_decode_header(row.body, row.size, &header);
  msg_entry *entry = rc == MSG_OK ? msg_entry_new(&row, &header) : NULL;
  msg_record_clear(&header);
  if (!entry)
    return msg_err_nomem(s->err);
  if (row.size > 0)
    memcpy(entry->body, row.body, row.size);
  msg_entries *list = s->has_met_known ? &s->missed : &s->loaded;
  entry->next = list->first;
  list->first = entry;
  return MSG_OK;
}

/* Sets *is_new if the table has other aliases than at the last load. */
static int read_scope(scan *s, msg_outbox_scope *scope, bool *is_new) {
  msg_backlog *b = s->backlog;
  int rc = b->ops->scope(s->table, scope, s->err);
  if (rc != MSG_OK)
    return rc;
  b->is_recorded = scope->is_recorded;
  msg_mutex_lock(b->mtx);
  *is_new = scope->aliases != b->aliases;
  if (scope->is_undecided && !b->is_undecided) {
    b->is_undecided = true;
    msg_cond_broadcast(b->changed);
  }
  msg_mutex_unlock(b->mtx);
  return MSG_OK;
}

static int add_writers_locked(msg_backlog *b, const msg_entries *list, msg_err *err) {
  int rc = MSG_OK;
  for (const msg_entry *entry = list->first; rc == MSG_OK && entry; entry = entry->next)
    rc = add_writer_locked(b, &entry->row.writer, err);
  return rc;
}

int msg_backlog_load(msg_backlog *b, msg_outbox_table *table, msg_err *err) {
  scan s = {.backlog = b, .table = table, .err = err};
  msg_outbox_scope scope;
  int rc = read_scope(&s, &scope, &s.is_full);
  if (rc == MSG_OK)
    rc = b->ops->scan(table, true, load_row, &s, err);
  msg_mutex_lock(b->mtx);
  if (rc == MSG_OK && (rc = add_writers_locked(b, &s.missed, err)) == MSG_OK &&
      (rc = add_writers_locked(b, &s.loaded, err)) == MSG_OK) {
    merge_locked(b, &s.missed);
    append_locked(b, &s.loaded);
    b->aliases = scope.aliases;
  }
  msg_mutex_unlock(b->mtx);
  msg_entries_clear(&s.missed);
  msg_entries_clear(&s.loaded);
  return rc;
}

static int clean_row(void *arg, const msg_outbox_row *row) {
  scan *s = arg;
  enum state state = state_of(s->backlog, row);
  if (state == REFUSED)
    return MSG_OK;
  if (state != DELIVERED || s->left-- == 0)
    return MSG_NOTFOUND;
  return s->backlog->ops->remove(s->table, row->seq, row->batch, s->err);
}

int msg_backlog_clean(msg_backlog *b, msg_outbox_table *table, size_t most, msg_err *err) {
  scan s = {.backlog = b, .table = table, .err = err, .left = most};
  return b->ops->scan(table, false, clean_row, &s, err);
}

static int note_foreign_row(void *arg, const msg_outbox_row *row) {
  scan *s = arg;
  int64_t now_ms = msg_clock_now_ms();
  if (state_of(s->backlog, row) != UNKNOWN)
    return MSG_NOTFOUND;
  s->changed = msg_oid_cmp(&row->writer, &s->backlog->writer) != 0 &&
               (row->created_ms <= now_ms - s->min_age_ms || row->created_ms > now_ms);
  return s->changed ? MSG_NOTFOUND : MSG_OK;
}

static int note_key(void *arg, const msg_outbox_row *row) {
  scan *s = arg;
  return msg_row_keys_add(&s->keys, row->seq, row->batch, s->err);
}

static bool lacks_any(const msg_row_keys *sorted, const msg_entry *entry, uint64_t serial) {
  while (entry && (entry->serial > serial || msg_row_keys_have(sorted, &entry->row)))
    entry = entry->next;
  return entry != NULL;
}

/* Sets *changed if the table seems to differ from the entries up to `serial`. */
static int peek(msg_backlog *b, void *host, enum msg_refresh what, uint64_t serial, bool *changed,
                msg_err *err) {
  scan s = {
      .backlog = b, .err = err, .min_age_ms = what == MSG_REFRESH_ABANDONED ? MSG_ABANDONED_MS : 0};
  int rc = b->ops->open(host, &b->file, &b->address, MSG_OUTBOX_PEEK, 0, &s.table, err);
  if (rc != MSG_OK)
    return rc;
  rc = read_scope(&s, &(msg_outbox_scope){0}, &s.changed);
  if (rc == MSG_OK && !s.changed)
    rc = b->ops->scan(s.table, true, note_foreign_row, &s, err);
  if (rc == MSG_OK && !s.changed && what == MSG_REFRESH_ALL) {
    rc = b->ops->scan(s.table, false, note_key, &s, err);
    msg_mutex_lock(b->mtx);
    s.changed = lacks_any(&s.keys, b->waiting.first, serial) ||
                lacks_any(&s.keys, b->refused.first, serial);
    msg_mutex_unlock(b->mtx);
  }
  b->ops->close(s.table);
  msg_free(s.keys.at);
  *changed = s.changed;
  return rc;
}

static int refresh(msg_backlog *b, void *host, enum msg_refresh what, int64_t busy_ms,
                   msg_err *err) {
  scan s = {.backlog = b, .err = err};
  bool changed = false;
  /* Later entries may be missing from the snapshot that is about to be read. */
  msg_mutex_lock(b->mtx);
  uint64_t serial = b->last_serial;
  msg_mutex_unlock(b->mtx);
  int rc = peek(b, host, what, serial, &changed, err);
  /* A peek can fail because a commit is under way. Only a call of the host then takes a lock. */
  if (rc == MSG_OK ? !changed : rc == MSG_NOTFOUND || !host)
    return rc;

  rc = b->ops->open(host, &b->file, &b->address, MSG_OUTBOX_READ, busy_ms, &s.table, err);
  if (rc != MSG_OK)
    return rc;
  if (what == MSG_REFRESH_ALL && (rc = b->ops->scan(s.table, false, note_key, &s, err)) == MSG_OK) {
    msg_mutex_lock(b->mtx);
    drop_locked(b, &s.keys, false, serial);
    msg_mutex_unlock(b->mtx);
  }
  if (rc == MSG_OK)
    rc = msg_backlog_load(b, s.table, err);
  b->ops->close(s.table);
  msg_free(s.keys.at);
  return rc;
}

/* A child must not inherit the connection that a thread opens for this. */
int msg_backlog_refresh(msg_backlog *b, void *host, enum msg_refresh what, int64_t busy_ms,
                        msg_err *err) {
  if (host)
    return refresh(b, host, what, busy_ms, err);
  msg_fork_delay_begin();
  const int rc = refresh(b, NULL, what, busy_ms, err);
  msg_fork_delay_end();
  return rc;
}
