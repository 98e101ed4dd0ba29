/* holds.h - which holds (store/hold.h) the relay writes and removes.
 *
 * A batch with members has a hold from the moment that an earlier part of its transaction reaches
 * the store, or that the store refuses it. If that part has edits, the hold precedes it. The hold
 * ends when the batch is stored or its members are discarded. The relay derives holds from the rows
 * of the members. Only a discard, which leaves no such row, records the removal as a row of its
 * own. */
#ifndef MSG_ENGINE_OUTBOX_HOLDS_H
#define MSG_ENGINE_OUTBOX_HOLDS_H

#include "base/str.h"
#include "engine/outbox/backlog.h"
#include "engine/outbox/record.h"

/* The holds that concern one delivery. Start with zeroes. */
typedef struct msg_holds {
  struct msg_hold {
    int64_t batch;
    char *name;
    msg_texts sets;
    msg_str body;
  } * at;
  size_t n, cap;
  uint64_t last_serial; /* The entries up to this one were examined. */
} msg_holds;

/** Collects the holds for a delivery that starts at `first`. The entries up to `held_serial` have
 *  theirs already. The caller holds the backlog's mutex. Returns MSG_OK or MSG_NOMEM. */
int msg_holds_gather_locked(msg_holds *holds, const msg_entry *first, const msg_receipt *receipt,
                            uint64_t held_serial);
/** Adds the record changes that belong into one transaction with the unit's receipt. */
int msg_holds_add_changes(const msg_holds *holds, msg_unit_builder *builder, msg_err *err);
void msg_holds_clear(msg_holds *holds);
/** Adds the names of the holds that end when the rows with these sorted keys are discarded. */
int msg_holds_of_discarded(const msg_backlog *b, const msg_row_keys *discarded, msg_texts *names,
                           msg_err *err);
/** Appends one discarded member of each set to `members`. The keys must be sorted.
 *  Errors: MSG_NOMEM; MSG_MISUSE if a job that would fail with such a set stays in the outbox,
 *  because it could be stored after that failure. */
int msg_discarded_members(const msg_backlog *b, const msg_row_keys *discarded, msg_list *members,
                          msg_err *err);
/** Returns whether the record removes the hold of discarded members. */
bool msg_record_ends_hold(const msg_record *record);

#endif
