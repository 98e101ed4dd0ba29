/* claiming.h - a claim at work, shared by the files it is in: claim_candidates.c, claim_owner.c,
 * claim_mark.c, claim_hold.c, claim_window.c, claim_prediction.c, claim.c, claimable.c. */
#ifndef MSG_MONGO_CLAIMING_H
#define MSG_MONGO_CLAIMING_H

#include "store/mongo/catalog/place.h"
#include "store/mongo/client/pool.h"
#include "store/mongo/membership/tend.h"

typedef struct msg_mongo_candidate {
  msg_oid id;
  int64_t priority, at_ms;
  size_t spot;                    /* where it is */
  bool is_new;                    /* It has had no attempt, and has no group. */
  enum msg_claim_sharing sharing; /* These two are known only where they could cut a claim. */
  size_t bytes;
} msg_mongo_candidate;

/* A place at which is claimed. */
typedef struct msg_mongo_claim_spot {
  msg_mongo_session s;
  msg_texts topics;
  bool mortal; /* some of its candidates have a delete_at */
  bool swept;  /* This claim swept the place before its first query. */
} msg_mongo_claim_spot;

typedef struct msg_mongo_claiming {
  msg_mongo_use *u;
  const msg_actor *actor;
  const msg_claim *claim;
  bool peeks;        /* A job that has used up its attempts stays a candidate, and is not buried. */
  bool among_offers; /* Only the offered jobs are candidates, and the spots have no topics. */
  msg_mongo_claim_spot *spots;
  size_t spot_count;
  msg_mongo_candidate *picked; /* of a round, in order of delivery */
  size_t picked_count, picked_cap;
  int losses;        /* rounds that tried to mark jobs and won none */
  int64_t marked_ms; /* The oldest lease of this claim began at this monotonic time. */
  size_t handed;     /* Earlier rounds have won this many jobs. */
  /* These belong to claim_prediction.c. */
  bool predicts;          /* This claim is of a kind that makes and uses predictions. */
  bool trusts_prediction; /* This round marks the predicted job without a query. */
  msg_mongo_prediction prediction, next; /* These are for this claim, and for the next one. */
  /* That round finds out these two after its mark. The id is zero if no job is ready. */
  msg_mongo_candidate first_ready;
  bool is_ready_elsewhere;
  /* the one at work: borrowed from its spot */
  msg_mongo_session *s;
  msg_texts topics;
  int64_t now_ms;
  /* of a round */
  msg_mongo_candidate *at;
  size_t n, cap;
  size_t seen;         /* rows of the last page */
  bool mortal;         /* one of them has a delete_at */
  bool moves_dying;    /* One of the dying may have to move (lifecycle/dead_letters.h). */
  msg_mongo_ids dying; /* candidates with too many attempts */
  msg_mongo_ids ids;   /* to be marked, then marked */
  msg_mongo_ids locked;
  msg_mongo_ids shared; /* The claim gives these back, mostly because they have another mark too. */
  size_t
      *unread_bytes; /* For each of `ids`, this is the size of a large job that is not read yet. */
  msg_list got;      /* read back after the mark */
  char token[MSG_OID_HEX + 1];
} msg_mongo_claiming;

/** Tell whether the request's batch could refuse a job. It always has room for a first one. */
static inline bool msg_mongo_claim_may_be_cut(const msg_claim *q) {
  return q->batch && q->batch->n + q->count > 1;
}

/* ---- claim.c ---- */

/** Find where: the topics' places, and the node's lane, in which somebody may have put an exclusive
 *  message for it. With `skip_idle`, collections without any job may be left out. */
int msg_mongo_claiming_find(msg_mongo_session *s, msg_mongo_claiming *c, bool skip_idle,
                            msg_err *err);
/** To work at one of the spots. */
void msg_mongo_claiming_go(msg_mongo_claiming *c, size_t spot);
typedef int (*msg_mongo_claiming_fn)(msg_mongo_session *s, msg_mongo_claiming *c, void *arg,
                                     msg_err *err);
/** Run the work with a client, within write_timeout_ms; once more where indexes were lost. Clears
 *  *c, of which actor and claim are set. */
int msg_mongo_claiming_run(msg_session *base, msg_mongo_claiming *c, const char *what,
                           msg_mongo_claiming_fn work, void *arg, msg_err *err);

/* ---- claim_hold.c ---- */

/** How many to look for to find `count` that no other claim of this process is at. */
size_t msg_mongo_claiming_ask(msg_mongo_claiming *c, size_t count);
/** The first `count` that no other is at stay picked, as far as they fit into the claim's batch,
 *  and are this one's until it lets go. */
void msg_mongo_claiming_hold(msg_mongo_claiming *c, size_t count);
/** Nothing is picked any more. */
void msg_mongo_claiming_let_go(msg_mongo_claiming *c);

/* ---- claim_window.c ---- */

/** Estimate how many processes compete with this claim, including its own. */
size_t msg_mongo_window_rivals(const msg_mongo_claiming *c);
/** Return the number of the batch that the next round should take. The first batch is 0. */
size_t msg_mongo_window_draw(const msg_mongo_claiming *c);
/** Move that batch of c->picked to the front, or an earlier one if too few jobs have the priority
 *  of the first. A batch has `count` jobs. */
void msg_mongo_window_choose(msg_mongo_claiming *c, size_t count, size_t batch);
/** Widen or narrow the window, by how many of c->picked are in c->got. */
void msg_mongo_window_adapt(const msg_mongo_claiming *c);

/* ---- claim_prediction.c ---- */

/** Move the prediction for the claim's pattern into the claim, so that no other uses it. */
void msg_mongo_prediction_take(const msg_mongo_session *s, msg_mongo_claiming *c);
/** Leave c->next to the next claim. */
void msg_mongo_prediction_keep(const msg_mongo_session *s, msg_mongo_claiming *c);
/** Tell whether one command can search all the topics of the claim's spots. */
bool msg_mongo_prediction_fits(const msg_mongo_claiming *c);
/** Set c->next after a query for two candidates, of which the claim takes the first. */
void msg_mongo_predict_from_picked(msg_mongo_claiming *c);
/** Return the stages that find the ready jobs which could precede the predicted one. They run on
 *  the collection of c->s, with the hint sq_claim. Their rows have no _id. */
bson_t *msg_mongo_prediction_stages(const msg_mongo_claiming *c);
void msg_mongo_prediction_note_row(msg_mongo_claiming *c, const bson_t *row);
/** After those rows, tell whether the marked job was the first to deliver. If so, set c->next. */
bool msg_mongo_prediction_confirm(msg_mongo_claiming *c, const bson_t *marked);

/* ---- the steps ---- */

/** What may be claimed, of these topics. */
void msg_mongo_append_ready(bson_t *filter, const msg_mongo_claiming *c, char *const *topics,
                            size_t n);
/** Read a candidate from a job's document. Its id is zero unless that is an ObjectId. */
msg_mongo_candidate msg_mongo_candidate_of(const bson_t *doc);
/** Which is delivered first. */
int msg_mongo_candidate_cmp(const void *a, const void *b);
/** The first `count` that nobody has locked go to c->ids; those to bury to c->dying. */
int msg_mongo_find_free(msg_mongo_claiming *c, size_t count, msg_err *err);
/** Which of the ids are locked now. A lock whose time is over only waits for its removal. */
int msg_mongo_read_locks(msg_mongo_claiming *c, const msg_mongo_ids *ids, msg_mongo_ids *locked,
                         msg_err *err);
/** A lock was met: from now on they are looked at before the mark, too. */
void msg_mongo_note_locked(msg_mongo_session *s);
/** Tell whether a claim has lately met the lock of a Java node at this place. */
bool msg_mongo_meets_locks(msg_mongo_session *s);
/** Mark those of c->ids that are still free, under a new c->token. After an error any of them may
 *  bear it. `err` is not NULL. */
int msg_mongo_mark_claimed(msg_mongo_claiming *c, msg_err *err);
/** After the mark: those that are mine alone go to c->got, from the others I step back. */
int msg_mongo_read_back(msg_mongo_claiming *c, msg_err *err);
/** Returns whether the claim must return the jobs that it has, because their leases are running. */
bool msg_mongo_claiming_is_late(const msg_mongo_claiming *c);

#endif
