/* mongo.c - the store: its end, its sessions, the ops table. */
#include "store/mongo/client/store.h"

#include <string.h>

#include "base/mem.h"
#include "store/mongo/admin/admin.h"
#include "store/mongo/admin/counters.h"
#include "store/mongo/admin/flow.h"
#include "store/mongo/admin/records.h"
#include "store/mongo/admin/runs.h"
#include "store/mongo/admin/sets.h"
#include "store/mongo/apply.h"
#include "store/mongo/catalog/place.h"
#include "store/mongo/catalog/queue.h"
#include "store/mongo/client/chores.h"
#include "store/mongo/client/cluster.h"
#include "store/mongo/client/events.h"
#include "store/mongo/client/warnings.h"
#include "store/mongo/consumer/consumer.h"
#include "store/mongo/lifecycle/compensation.h"
#include "store/mongo/lifecycle/deadline.h"
#include "store/mongo/lifecycle/java_claims.h"
#include "store/mongo/lifecycle/outbox_receipt.h"
#include "store/mongo/lifecycle/seen_marks.h"
#include "store/mongo/lifecycle/steps.h"
#include "store/mongo/lifecycle/sweep.h"
#include "store/mongo/membership/identity.h"
#include "store/mongo/membership/membership.h"
#include "store/mongo/membership/tend.h"
#include "store/mongo/open.h"
#include "store/mongo/ops.h"
#include "store/mongo/producer/copy_events.h"
#include "store/mongo/producer/producer.h"
#include "store/mongo/producer/put_combine.h"
#include "store/mongo/producer/subscriptions.h"
#include "store/mongo/producer/unflagged.h"
#include "store/mongo/producer/validate.h"
#include "store/mongo/watch/feed.h"
#include "store/mongo/watch/watch.h"

static unsigned caps(const msg_store *base) {
  const msg_mongo_store *store = (const msg_mongo_store *)base;
  return MSG_CAP_OWN | MSG_CAP_WATCH | MSG_CAP_TEND | MSG_CAP_SERVER | MSG_CAP_SEEN_SOON |
         MSG_CAP_ASK_LISTENERS | (store->replicated ? MSG_CAP_WHOLE | MSG_CAP_FAILOVER : 0u) |
         (store->replicated && !store->sharded ? MSG_CAP_PUSH : 0u) |
         (store->sharded ? 0u : MSG_CAP_JOINS_STEPS);
}

static const char *place(const msg_store *base) {
  return ((const msg_mongo_store *)base)->hosts;
}

static bool has_unwritten(msg_store *base) {
  msg_mongo_store *store = (msg_mongo_store *)base;
  bool found = false;
  msg_mutex_lock(store->mtx);
  for (const msg_mongo_place *p = store->places; p; p = p->next)
    found |= p->seers != NULL;
  for (const msg_mongo_queue *q = store->queues; q; q = q->next)
    found |= q->compensations != NULL;
  msg_mutex_unlock(store->mtx);
  return found;
}

/* In a child made by fork() nothing of the driver's may be touched. */
static void store_close(msg_store *base) {
  msg_mongo_store *store = (msg_mongo_store *)base;
  bool ours = store->generation == msg_fork_generation();
  if (store->mtx && ours)
    msg_mongo_chores_stop(store);
  msg_mongo_cluster_release(store->cluster, MSG_MONGO_LINGER_MS);
  for (msg_mongo_place *p = store->places; p; p = p->next) {
    msg_mongo_send_queue_free(p);
    msg_mongo_sweep_timers_free(p);
    msg_mongo_seers_free(p);
  }
  for (msg_mongo_queue *q = store->queues; q; q = q->next) {
    msg_mongo_java_claims_free(q);
    msg_mongo_compensations_free(q);
  }
  msg_mongo_places_free(store);
  msg_mongo_queues_free(store);
  msg_free(store->met);
  msg_free(store->orphan_check.idle);
  msg_free(store->warnings);
  msg_mongo_tend_free(store->tend);
  msg_cond_free(store->worker.changed);
  msg_mutex_free(store->mtx);
  msg_free(store->hosts);
  msg_free(store->db);
  msg_free(store->pool_key);
  mongoc_uri_destroy(store->uri);
  msg_free(store);
}

/* ---- sessions ---- */

static const struct msg_session_ops SESSION_OPS;

static int session_open(msg_store *base, msg_host *host, const char *queue,
                        const msg_settings *settings, msg_session **out, msg_err *err) {
  const msg_mongo_layout *layout = msg_mongo_layout_of(msg_settings_layout(settings));
  (void)host; /* nothing happens on it */
  msg_mongo_session *s = msg_zalloc(sizeof *s);
  if (!s)
    return msg_err_nomem(err);
  s->base = (msg_session){.ops = &SESSION_OPS, .store = base};
  s->store = (msg_mongo_store *)base;
  int rc = msg_mongo_session_set(s, queue, layout, err);
  if (rc != MSG_OK) {
    msg_free(s);
    return rc;
  }
  s->participant_timeout_ms = settings->participant_timeout_ms;
  s->write_timeout_ms = settings->write_timeout_ms;
  s->send_w = (int32_t)settings->write_concern;
  s->send_unjournaled = !settings->journal;
  s->update_ms = 1000 * settings->registry_update_interval_s;
  s->registry = settings->registry_enabled;
  s->sweeps = settings->dm_cleanup_orphans_on_startup;
  s->lean = strcmp(msg_settings_indexes(settings), "lean") == 0;
  s->read_only = settings->read_only;
  s->offline = settings->offline;
  s->takes_layout = settings->takes_layout;
  s->check = msg_settings_implementation_check(settings)[0];
  *out = &s->base;
  return MSG_OK;
}

static void session_close(msg_session *base) {
  msg_free(base);
}

static int describe(msg_session *base, msg_describe_fn fn, void *arg, msg_err *err) {
  int rc = msg_mongo_describe(base, fn, arg, err);
  return rc == MSG_OK ? msg_mongo_unflagged_describe((msg_mongo_session *)base, fn, arg, err) : rc;
}

static const struct msg_session_ops SESSION_OPS = {
    .session_close = session_close,
    .validate = msg_mongo_validate,
    .validate_reason = msg_mongo_validate_reason,
    .check_subscription = msg_mongo_check_subscription,
    .copy_events = msg_mongo_copy_events,
    .put = msg_mongo_put,
    .find_duplicate = msg_mongo_find_duplicate,
    .get = msg_mongo_get,
    .unseen = msg_mongo_unseen,
    .seen = msg_mongo_seen,
    .seen_soon = msg_mongo_seen_soon,
    .still_unseen = msg_mongo_still_unseen,
    .claim = msg_mongo_claim,
    .claimable = msg_mongo_claimable,
    .peek = msg_mongo_peek,
    .settle = msg_mongo_settle,
    .deadline = msg_mongo_deadline,
    .transaction.apply = msg_mongo_apply,
    .transaction.undo = msg_mongo_undo,
    .transaction.undo_claim = msg_mongo_undo_claim,
    .transaction.check = msg_mongo_check_unit,
    .transaction.find_duplicates = msg_mongo_find_duplicates,
    .transaction.receipt = msg_mongo_outbox_receipt_read,
    .membership.listen = msg_mongo_listen_to,
    .membership.unlisten = msg_mongo_unlisten,
    .membership.listeners = msg_mongo_listeners,
    .membership.ask_listeners = msg_mongo_ask_listeners,
    .membership.presence_put = msg_mongo_presence_put,
    .membership.presence_list = msg_mongo_presence_list,
    .membership.presence_withdraw = msg_mongo_presence_withdraw,
    .membership.lanes = msg_mongo_lanes,
    .membership.lane_drop = msg_mongo_lane_drop,
    .membership.join = msg_mongo_join_queue,
    .membership.layout_warning = msg_mongo_layout_warning,
    .membership.unanswered = msg_mongo_unanswered,
    .admin.find = msg_mongo_find,
    .admin.update = msg_mongo_change,
    .admin.remove = msg_mongo_remove,
    .admin.check_edit = msg_mongo_check_edit,
    .admin.purge = msg_mongo_purge,
    .admin.redrive = msg_mongo_redrive,
    .admin.topics = msg_mongo_topics,
    .admin.queues = msg_mongo_queues,
    .admin.sets = msg_mongo_sets,
    .admin.warning = msg_mongo_warning,
    .admin.describe = describe,
    .counters.enable = msg_mongo_counters_enable,
    .counters.add = msg_mongo_counters_add,
    .counters.fold = msg_mongo_counters_fold,
    .counters.sweep = msg_mongo_counters_sweep,
    .counters.read = msg_mongo_counters_read,
    .counters.lag = msg_mongo_counters_lag,
    .flow.measure = msg_mongo_flow_measure,
    .flow.senders = msg_mongo_flow_senders,
    .flow.claimed = msg_mongo_flow_claimed,
    .flow.oldest = msg_mongo_flow_oldest,
    .flow.drop = msg_mongo_flow_drop,
    .history.find = msg_mongo_runs_find,
    .history.remove = msg_mongo_runs_remove,
    .steps.list = msg_mongo_steps_list,
    .steps.remove = msg_mongo_steps_remove,
    .records.get = msg_mongo_record_get,
    .records.list = msg_mongo_record_list,
    .records.put = msg_mongo_record_put,
    .records.remove = msg_mongo_record_remove,
    .records.remove_range = msg_mongo_record_remove_range,
    .records.now_ms = msg_mongo_record_now_ms,
    .feed.open = msg_mongo_feed_open,
    .feed.read = msg_mongo_feed_read,
};

const struct msg_store_ops msg_mongo_ops = {
    .store_close = store_close,
    .connect = msg_mongo_connect,
    .has_unwritten = has_unwritten,
    .caps = caps,
    .place = place,
    .session_open = session_open,
    .end_hold = msg_mongo_marks_end_hold,
    .watch_open = msg_mongo_watch_open,
};
