/* Only a blocked job can be part of a cycle, so the search reads no others. A job's vertex has
 * edges to the set that it waits for and to the job before it in its group. A set is a chain of
 * vertices, one per member, each with edges to its job and to the next member. With two edges per
 * vertex, the graph stays small even if thousands of jobs wait for thousands of members. */
#include "ext/functions/doctor_sets.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/mem.h"
#include "base/str.h"

enum { CYCLES_MAX = 10, NAMES_MAX = 20 };
enum edge { TO_SET, TO_GROUP, TO_JOB = TO_SET, TO_NEXT_MEMBER = TO_GROUP, EDGES };

typedef struct vertex {
  const msg_message *job;
  bool is_member;             /* It stands for the members of the job's set, from this one on. */
  struct vertex *edge[EDGES]; /* A missing edge is NULL. */
  int followed;               /* The search has followed this many of its edges. */
  struct vertex *parent;
  bool on_path, done;
} vertex;

/* ---- the graph ---- */

static int note_waiting(void *any, const msg_set *set) {
  *(bool *)any |= set->waiting > 0;
  return MSG_OK;
}

/* Keeps only the fields that the search needs, because values can be large. */
static int keep_job(void *jobs, const msg_message *m) {
  const msg_message slim = {.id = m->id,
                            .topic = m->topic,
                            .group = m->group,
                            .part_of = m->part_of,
                            .wait_for = m->waiting ? m->wait_for : NULL,
                            .seq = m->seq,
                            .timestamp_ms = m->timestamp_ms};
  if (!msg_message_uses_sets(&slim))
    return MSG_OK;
  msg_message *copy = msg_list_add(jobs);
  return copy ? msg_message_copy(copy, &slim) : MSG_NOMEM;
}

static int read_blocked(msg_session *session, msg_list *jobs, msg_err *err) {
  bool any_waiting = false;
  int rc = session->ops->admin.sets(session, NULL, note_waiting, &any_waiting, err);
  if (rc != MSG_OK || !any_waiting)
    return rc;
  msg_filter filter;
  msg_filter_init(&filter);
  filter.states = 1u << MSG_STATE_BLOCKED;
  filter.bare = true;
  return msg_each_job(session, &filter, keep_job, jobs, err);
}

static int compare_groups(const msg_message *a, const msg_message *b) {
  int order = strcmp(a->topic, b->topic);
  return order ? order : strcmp(a->group ? a->group : "", b->group ? b->group : "");
}

static int by_place_in_group(const void *x, const void *y) {
  const msg_message *a = x, *b = y;
  int order = compare_groups(a, b);
  if (order != 0)
    return order;
  if (a->seq != b->seq)
    return a->seq < b->seq ? -1 : 1;
  if (a->timestamp_ms != b->timestamp_ms)
    return a->timestamp_ms < b->timestamp_ms ? -1 : 1;
  return msg_oid_cmp(&a->id, &b->id);
}

static int by_set(const void *a, const void *b) {
  return strcmp(((const vertex *)a)->job->part_of, ((const vertex *)b)->job->part_of);
}

/* `members` is sorted by set. Returns NULL if the set has no blocked member. */
static vertex *first_member(vertex *members, size_t n, const char *set) {
  size_t low = 0, high = n;
  while (low < high) {
    size_t middle = low + (high - low) / 2;
    if (strcmp(members[middle].job->part_of, set) < 0)
      low = middle + 1;
    else
      high = middle;
  }
  return low < n && strcmp(members[low].job->part_of, set) == 0 ? &members[low] : NULL;
}

/* `graph` has room for two vertices per job, and the jobs' own come first. */
static void build_graph(msg_list *jobs, vertex *graph) {
  vertex *members = graph + jobs->n;
  size_t n = 0;
  qsort(jobs->at, jobs->n, sizeof *jobs->at, by_place_in_group);
  for (size_t i = 0; i < jobs->n; i++)
    if (jobs->at[i].part_of)
      members[n++] = (vertex){.job = &jobs->at[i], .is_member = true, .edge[TO_JOB] = &graph[i]};
  qsort(members, n, sizeof *members, by_set);
  for (size_t i = 1; i < n; i++)
    if (by_set(&members[i - 1], &members[i]) == 0)
      members[i - 1].edge[TO_NEXT_MEMBER] = &members[i];
  for (size_t i = 0; i < jobs->n; i++) {
    const msg_message *job = graph[i].job = &jobs->at[i];
    if (job->wait_for)
      graph[i].edge[TO_SET] = first_member(members, n, job->wait_for);
    if (i > 0 && job->group && compare_groups(job - 1, job) == 0)
      graph[i].edge[TO_GROUP] = &graph[i - 1];
  }
}

/* ---- the search ---- */

/* Returns a vertex on a cycle that can be reached from `v`, or NULL. The cycle runs along the edge
 * that each of its vertices followed last. Later searches skip all that this one has visited. */
static const vertex *find_cycle(vertex *v) {
  const vertex *cycle = NULL;
  while (v) {
    v->on_path = v->done = true;
    if (cycle || v->followed == EDGES) {
      v->on_path = false;
      v = v->parent;
      continue;
    }
    vertex *next = v->edge[v->followed++];
    if (next && next->on_path) {
      cycle = next;
    } else if (next && !next->done) {
      next->parent = v;
      v = next;
    }
  }
  return cycle;
}

static const vertex *next_job(const vertex *v) {
  do
    v = v->edge[v->followed - 1];
  while (v->is_member);
  return v;
}

static int report_cycle(const vertex *cycle, msg_doctor_fn fn, void *arg) {
  const vertex *first = next_job(cycle), *v = first;
  char id[MSG_OID_HEX + 1], advice[256];
  msg_str text = MSG_STR_INIT;
  msg_oid_hex(&first->job->id, id);
  msg_str_appendf(&text, "job %s", id);
  size_t steps = 0;
  do {
    bool for_set = v->followed - 1 == TO_SET;
    if (steps++ < NAMES_MAX)
      msg_str_appendf(&text, " -> %s '%s'", for_set ? "set" : "group",
                      msg_show(for_set ? v->job->wait_for : v->job->group).s);
    v = next_job(v);
  } while (v != first);
  if (steps > NAMES_MAX)
    msg_str_appendf(&text, " -> %zu more", steps - NAMES_MAX);
  msg_str_appendf(&text, " -> job %s", id);
  (void)snprintf(advice, sizeof advice,
                 "these jobs wait for each other and will never run: revive the others after you "
                 "cancel one, for example with DELETE FROM msg_jobs WHERE id = '%s'",
                 id);
  int rc = text.nomem ? MSG_NOMEM : fn(arg, "dependency cycle", text.s, advice);
  msg_str_clear(&text);
  return rc;
}

int msg_doctor_sets(msg_session *session, msg_doctor_fn fn, void *arg, msg_err *err) {
  msg_list jobs = MSG_LIST_INIT;
  vertex *graph = NULL;
  int rc = read_blocked(session, &jobs, err);
  if (rc != MSG_OK || jobs.n == 0)
    goto done;
  graph = msg_zalloc(2 * jobs.n * sizeof *graph);
  if (!graph) {
    rc = MSG_NOMEM;
    goto done;
  }
  build_graph(&jobs, graph);
  for (size_t i = 0, found = 0; rc == MSG_OK && i < jobs.n && found < CYCLES_MAX; i++) {
    const vertex *cycle = graph[i].done ? NULL : find_cycle(&graph[i]);
    if (cycle) {
      found++;
      rc = report_cycle(cycle, fn, arg);
    }
  }
done:
  msg_free(graph);
  msg_list_clear(&jobs);
  return rc == MSG_NOMEM ? msg_err_nomem(err) : rc;
}
