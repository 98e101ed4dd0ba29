#include "engine/outbox/writes.h"

#include <string.h>

#include "base/mem.h"
#include "base/process.h"
#include "base/str.h"
#include "engine/outbox/barrier.h"
#include "engine/outbox/duplicates.h"
#include "engine/outbox/files.h"
#include "engine/outbox/lookup.h"
#include "model/subscription.h"

#define LEASE_EXTENSION_MS 5000

int msg_txn_end_call(msg_txn *txn, size_t first, int rc, msg_err *err) {
  if (rc == MSG_OK && txn->buffer.n > first)
    rc = txn->enlist(txn->arg, first, err);
  if (rc != MSG_OK)
    msg_buffer_truncate(&txn->buffer, first);
  return rc;
}

/* --- sends and changes --------------------------------------------------------------------- */

static size_t backlog_bytes(const msg_channel *channel) {
  size_t bytes = 0;
  for (const msg_channel_file *f = channel->files; f; f = f->next)
    bytes += msg_relay_get_status(f->relay).bytes;
  return bytes;
}

int msg_channel_check_room(msg_channel *channel, int64_t limit, const char *remedy, msg_err *err) {
  size_t own = channel->txn->buffer.bytes;
  if (!channel->settings.outbox || !channel->files ||
      own + backlog_bytes(channel) <= (uint64_t)limit)
    return MSG_OK;
  msg_channel_refresh(channel, MSG_REFRESH_ALL, NULL); /* Another process may have made room. */
  if (!channel->settings.offline && own <= (uint64_t)limit)
    msg_barrier_wait(channel, NULL, (msg_operation){}, NULL);
  size_t waiting = backlog_bytes(channel);
  if (own + waiting <= (uint64_t)limit)
    return MSG_OK;
  msg_err_set(err, MSG_TOOBIG,
              "the outbox is full: %zu bytes wait for delivery, this transaction adds %zu, "
              "and outbox_max_bytes is %lld: %s, wait for msg_flush(), "
              "delete from msg_pending, or raise the setting",
              waiting, own, (long long)limit, remedy);
  if (err) /* Only a single write that exceeds the limit can never succeed. */
    err->retry = channel->txn->buffer.n > 1 || own <= (uint64_t)limit;
  return MSG_TOOBIG;
}

/* A send that the store will probably drop is buffered too, so that its delivery decides. */
static int buffer_puts(msg_channel *channel, msg_put *puts, size_t n, msg_err *err) {
  msg_buffer *buffer = &channel->txn->buffer;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    const msg_message *m = puts[i].message;
    if (msg_channel_find_buffered_duplicate(channel, &puts[i]))
      continue;
    if (m->replaces && (rc = msg_channel_drop_duplicates(channel, m, NULL, err)) != MSG_OK)
      return rc;
    msg_write w = {.record.key_until_ms = puts[i].key_until_ms,
                   .record.is_grouped_event = msg_message_is_grouped_event(m),
                   .record.keep_ms = m->replaces ? puts[i].keep_ms : 0,
                   .record.reports_drop = puts[i].reports_drop,
                   .channel = channel,
                   .store = channel->store,
                   .knows_key = puts[i].knows_key,
                   .duplicate_of = puts[i].existed ? puts[i].id : (msg_oid){{0}},
                   .repeats_id = msg_buffer_find_id(buffer, channel->store, &m->id, false) != NULL};
    rc = msg_message_copy(&w.record.message, m) == MSG_OK ? msg_buffer_add(buffer, &w, err)
                                                          : msg_err_nomem(err);
  }
  return rc;
}

int msg_channel_buffer_change(msg_channel *channel, const msg_change *c, msg_err *err) {
  const msg_change copy = {msg_strdup(c->kind), msg_strdup(c->name), msg_strdup(c->body),
                           msg_strdup(c->previous)};
  msg_write w = {
      .record = {MSG_RECORD_CHANGE, .change = copy}, .channel = channel, .store = channel->store};
  if (copy.kind && copy.name && (copy.body || !c->body) && (copy.previous || !c->previous))
    return msg_buffer_add(&channel->txn->buffer, &w, err);
  msg_record_clear(&w.record);
  return msg_err_nomem(err);
}

static int buffer_signal(msg_channel *channel, const msg_signal *signal, msg_err *err) {
  msg_buffer *buffer = &channel->txn->buffer;
  if (msg_buffer_find_step(buffer, channel->store, &signal->step.id, signal->step.name, true))
    return MSG_OK;
  msg_message address = {.topic = signal->job->topic,
                         .recipients = signal->job->recipients,
                         .recipient_count = signal->job->recipient_count,
                         .exclusive = true};
  if (signal->step.sent_ms == 0 && signal->job->key && !signal->job->replaces) {
    address.key = signal->job->key;
    address.keeps = signal->job->keeps;
    address.timestamp_ms = signal->job->timestamp_ms;
  }
  msg_write w = {.record.kind = MSG_RECORD_SIGNAL, .channel = channel, .store = channel->store};
  if (msg_step_copy(&w.record.step, &signal->step, err) == MSG_OK &&
      msg_message_copy(&w.record.message, &address) == MSG_OK)
    return msg_buffer_add(buffer, &w, err);
  msg_record_clear(&w.record);
  return msg_err_nomem(err);
}

int msg_channel_discard(msg_channel *channel, int64_t file, int64_t seq, int64_t batch,
                        msg_err *err) {
  size_t first = channel->txn->buffer.n;
  msg_write w = {.channel = channel,
                 .store = channel->store,
                 .discard_seq = seq,
                 .discard_batch = batch,
                 .discard_file = channel->files};
  for (; w.discard_file && file > 0; file--)
    w.discard_file = w.discard_file->next;
  if (!w.discard_file)
    return MSG_NOTFOUND;
  return msg_txn_end_call(channel->txn, first, msg_buffer_add(&channel->txn->buffer, &w, err), err);
}

/* --- claims in the store ------------------------------------------------------------------- */

enum { CLAIMED = 1U << MSG_STATE_CLAIMED };

int msg_channel_read_claims(msg_channel *channel, const msg_settle_item *items, size_t n,
                            msg_list *out, msg_err *err) {
  return msg_lookup_messages(channel->session, items, n, CLAIMED, false, out, err);
}

/* Returns the claim that `node` may settle with the item, or NULL. A claim without a token is the
 * lock of a Java node, which only an operator may free. */
static const msg_message *find_claim(const msg_list *claims, const msg_settle_item *item,
                                     enum msg_settle_verb verb, const char *node) {
  const msg_message *m = msg_lookup_find(claims, &item->id);
  if (!m || (verb == MSG_SETTLE_FREE && (!item->token || strcmp(item->token, m->token) == 0)))
    return m;
  bool matches =
      item->token ? strcmp(item->token, m->token) == 0 : m->owner && strcmp(m->owner, node) == 0;
  return m->token[0] && matches ? m : NULL;
}

/* --- settles ------------------------------------------------------------------------------- */

bool msg_channel_ends_claim(const msg_channel *channel, const msg_oid *id) {
  const msg_buffer *buffer = &channel->txn->buffer;
  return msg_buffer_find_id(buffer, channel->store, id, true) ||
         msg_buffer_removes(buffer, channel->store, id);
}

/* An extension has to protect the transaction that is still running, so it is never buffered. */
static int extend_now(msg_channel *channel, const msg_actor *actor, const msg_settle *how,
                      msg_settle_item *items, size_t n, msg_err *err) {
  int rc = MSG_OK;
  for (size_t start = 0, end = 0; rc == MSG_OK && start < n; start = ++end) {
    while (end < n && !msg_channel_ends_claim(channel, &items[end].id))
      end++;
    if (end > start)
      rc = channel->session->ops->settle(channel->session, actor, how, items + start, end - start,
                                         err);
  }
  return rc;
}

/* The record gets everything that its run needs, so that the relay reads no policy. Without history
 * it gets nothing. Returns false when memory is out. */
static bool add_run(msg_session *session, const msg_actor *actor, const msg_settle *how,
                    const msg_settle_item *item, const msg_message *claim, msg_record *record) {
  record->keep_ms = claim->token[0] ? msg_policies_keep_ms(actor->policies, claim->topic) : 0;
  record->how.failed = record->keep_ms > 0 && how->failed;
  record->how.detail = record->keep_ms > 0 ? msg_strdup(how->detail) : NULL;
  if (record->keep_ms == 0)
    return true;
  record->message.attempts = claim->attempts;
  record->message.since_ms = claim->since_ms;
  record->settled_ms = session->ops->records.now_ms(session);
  return (record->how.detail || !how->detail) &&
         (!item->result || msg_value_copy(&record->result, item->result) == MSG_OK);
}

/* Only the file's write lock keeps another process from finishing the job between this statement
 * and the COMMIT. Workers take that lock only to write rows. */
static bool needs_check(const msg_channel *channel, bool is_worker) {
  return is_worker && channel->settings.offline && !msg_channel_holds_write_lock(channel);
}

static int buffer_settle(msg_channel *channel, const msg_actor *actor, const msg_settle *how,
                         const msg_settle_item *item, const msg_message *claim, msg_err *err) {
  msg_write w = {.record = {.kind = how->signal || how->sleep ? MSG_RECORD_WAIT : MSG_RECORD_SETTLE,
                            .how = *how,
                            .max_attempts = actor->settings->max_attempts},
                 .channel = channel,
                 .store = channel->store,
                 .settles_member = claim->part_of != NULL,
                 .needs_check = needs_check(channel, how->is_worker)};
  msg_message *m = &w.record.message;
  m->id = claim->id;
  m->timestamp_ms = claim->timestamp_ms;
  m->topic = msg_strdup(claim->topic);
  m->owner = msg_strdup(actor->node);
  memcpy(m->token, claim->token, sizeof m->token);
  w.record.how.reason = msg_strdup(how->reason);
  w.record.how.signal = msg_strdup(how->signal);
  w.record.how.sleep = msg_strdup(how->sleep);
  if (add_run(channel->session, actor, how, item, claim, &w.record) && m->owner &&
      (m->topic || !claim->topic) && (w.record.how.reason || !how->reason) &&
      (w.record.how.signal || !how->signal) && (w.record.how.sleep || !how->sleep))
    return msg_buffer_add(&channel->txn->buffer, &w, err);
  msg_record_clear(&w.record);
  return msg_err_nomem(err);
}

/* Tells whether COMMIT can make the only check of a settlement's claim: see msg_settle_item.
 * A server without transactions would keep the other writes of a commit that it refuses, and
 * another queue's direct sends would be visible by then. */
static bool commit_checks_claims(const msg_channel *channel) {
  return !channel->settings.offline && msg_store_has(channel->store, MSG_CAP_WHOLE) &&
         !channel->txn->channels->next;
}

static int buffer_settles(msg_channel *channel, const msg_actor *actor, const msg_settle *how,
                          msg_settle_item *items, size_t n, msg_err *err) {
  msg_node_count(channel->node, MSG_STAT_STORE_CALLS, 1);
  for (size_t i = 0; i < n; i++)
    items[i].done = false;
  if (how->verb == MSG_SETTLE_EXTEND)
    return extend_now(channel, actor, how, items, n, err);
  msg_list claims = MSG_LIST_INIT;
  bool reads = !commit_checks_claims(channel);
  for (size_t i = 0; i < n; i++)
    reads = reads || !items[i].claim;
  const msg_unit unit = {.settles = &(struct msg_unit_settle){.items = items, .n = n},
                         .settle_count = 1};
  int rc = msg_barrier_wait(channel, NULL,
                            (msg_operation){.kind = MSG_OPERATION_CLAIM, .unit = &unit}, err);
  if (rc == MSG_OK && reads)
    rc = msg_lookup_messages(channel->session, items, n, CLAIMED, how->verb == MSG_SETTLE_FREE,
                             &claims, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++) {
    const msg_message *claim =
        reads ? find_claim(&claims, &items[i], how->verb, actor->node) : items[i].claim;
    items[i].done = claim && !msg_channel_ends_claim(channel, &claim->id);
    if (items[i].done)
      rc = buffer_settle(channel, actor, how, &items[i], claim, err);
  }
  msg_list_clear(&claims);
  return rc;
}

int msg_channel_write(msg_channel *channel, const msg_actor *actor, msg_unit *unit, msg_err *err) {
  size_t first = channel->txn->buffer.n;
  int rc = MSG_OK;
  for (size_t i = 0; rc == MSG_OK && i < unit->step_count; i++) {
    msg_write w = {.record.kind = MSG_RECORD_STEP,
                   .channel = channel,
                   .store = channel->store,
                   .needs_check = needs_check(channel, unit->steps[i].is_worker)};
    rc = msg_step_copy(&w.record.step, &unit->steps[i], err);
    if (rc == MSG_OK)
      rc = msg_buffer_add(&channel->txn->buffer, &w, err);
  }
  for (size_t i = 0; rc == MSG_OK && i < unit->settle_count; i++) {
    struct msg_unit_settle *s = &unit->settles[i];
    rc = buffer_settles(channel, actor, &s->how, s->items, s->n, err);
  }
  if (rc == MSG_OK)
    rc = msg_unit_check_settled(unit, err);
  for (size_t i = 0; rc == MSG_OK && i < unit->change_count; i++)
    rc = msg_channel_buffer_change(channel, &unit->changes[i], err);
  if (rc == MSG_OK)
    rc = buffer_puts(channel, unit->puts, unit->put_count, err);
  for (size_t i = 0; rc == MSG_OK && i < unit->signal_count; i++)
    rc = buffer_signal(channel, &unit->signals[i], err);
  /* A full outbox must not keep an operator from pausing a topic, or a worker from settling. */
  if (rc == MSG_OK && unit->put_count + unit->signal_count > 0)
    rc = msg_channel_check_room(channel, actor->settings->outbox_max_bytes, "send less at once",
                                err);
  return msg_txn_end_call(channel->txn, first, rc, err);
}

static int lease_ended(const msg_oid *id, msg_err *err) {
  return msg_err_set(err, MSG_LOCKED,
                     "commit: claims such as that of message %s have ended since this transaction "
                     "used them: claim again, with a longer lease",
                     msg_oid_text(id).s);
}

static int check_settle(msg_channel *channel, const struct msg_unit_settle *settle,
                        const msg_list *claims, msg_err *err) {
  if (settle->how.verb == MSG_SETTLE_FREE)
    return MSG_OK;
  msg_settle_item *ending = msg_alloc(settle->n * sizeof *ending);
  if (!ending)
    return msg_err_nomem(err);
  size_t n = 0;
  int rc = MSG_OK;
  int64_t soon_ms = msg_clock_now_ms() + MSG_LEASE_MARGIN_MS;
  for (size_t i = 0; i < settle->n; i++) {
    const msg_message *claim =
        find_claim(claims, &settle->items[i], settle->how.verb, settle->node);
    if (!claim || claim->until_ms < soon_ms)
      ending[n++] = settle->items[i];
  }
  msg_actor actor = {settle->node, msg_process_self(), &channel->settings, NULL};
  msg_settle extend = {.verb = MSG_SETTLE_EXTEND, .lease_ms = LEASE_EXTENSION_MS};
  if (n > 0)
    rc = channel->session->ops->settle(channel->session, &actor, &extend, ending, n, err);
  for (size_t i = 0; rc == MSG_OK && i < n; i++)
    if (!ending[i].done)
      rc = lease_ended(&ending[i].id, err);
  msg_free(ending);
  return rc;
}

int msg_channel_check_leases(msg_channel *channel, const struct msg_unit_settle *settles,
                             size_t count, msg_err *err) {
  if (count == 0 || (count == 1 && settles->how.verb == MSG_SETTLE_FREE))
    return MSG_OK;
  size_t n = 0;
  for (size_t i = 0; i < count; i++)
    n += settles[i].n;
  msg_list claims = MSG_LIST_INIT;
  msg_settle_item *items = msg_alloc(n * sizeof *items), *next = items;
  for (size_t i = 0; items && i < count; i++)
    for (size_t k = 0; k < settles[i].n; k++)
      *next++ = settles[i].items[k];
  int rc = items ? msg_channel_read_claims(channel, items, n, &claims, err) : msg_err_nomem(err);
  for (size_t i = 0; rc == MSG_OK && i < count; i++)
    rc = check_settle(channel, &settles[i], &claims, err);
  msg_list_clear(&claims);
  msg_free(items);
  return rc;
}

/* --- redeliveries -------------------------------------------------------------------------- */

void msg_channel_undo_claims(msg_channel *channel, const msg_list *claimed) {
  for (size_t i = 0; i < claimed->n; i++)
    channel->session->ops->transaction.undo_claim(channel->session, &claimed->at[i]);
}

struct redelivery {
  size_t from;
  msg_list stored;
  msg_session *undoes; /* After a failure, this session takes back the doubtful claims. */
};

/* A job whose lease has merely ended is delivered, as it is on its first attempt. Claiming it
 * again instead would use up all its attempts if the lease is shorter than a write. */
enum { UNACKED = CLAIMED | 1U << MSG_STATE_READY | 1U << MSG_STATE_DEAD };

static bool is_deliverable(void *arg, size_t i, const msg_message *m) {
  const struct redelivery *r = arg;
  if (i < r->from || m->attempts <= 1)
    return true;
  const msg_message *now = msg_lookup_find(&r->stored, &m->id);
  if (!now && r->undoes)
    r->undoes->ops->transaction.undo_claim(r->undoes, m);
  return now && (now->state != MSG_STATE_CLAIMED || strcmp(now->token, m->token) == 0);
}

/* Only a job that was delivered before can have an ack, so most claims never read the file.
 * A relayed ack ends any claim of its job: after draining, the store knows the answer. */
int msg_channel_drop_acked(msg_channel *channel, const msg_call *call, msg_list *claimed,
                           size_t from, msg_err *err) {
  for (size_t i = from; i < claimed->n; i++)
    if (claimed->at[i].part_of)
      channel->store->has_claimed_members = true;
  size_t first = from;
  while (first < claimed->n && claimed->at[first].attempts <= 1)
    first++;
  if (first == claimed->n || !channel->settings.outbox)
    return MSG_OK;
  int rc = msg_barrier_wait(channel, call, (msg_operation){.kind = MSG_OPERATION_REDELIVERY}, err);
  if (rc == MSG_NOTFOUND)
    return MSG_OK;

  struct redelivery r = {.from = from};
  size_t n = claimed->n - first;
  msg_settle_item *items = msg_zalloc(n * sizeof *items);
  if (!items)
    rc = msg_err_nomem(err);
  for (size_t i = 0; items && i < n; i++)
    items[i].id = claimed->at[first + i].id;
  if (rc == MSG_OK)
    rc = msg_lookup_messages(channel->session, items, n, UNACKED, true, &r.stored, err);
  r.undoes = rc == MSG_OK ? NULL : channel->session;
  msg_list_keep(claimed, is_deliverable, &r);
  msg_list_clear(&r.stored);
  msg_free(items);
  return claimed->n > from ? MSG_OK : rc;
}
