#include "ext/functions/dropped_rows.h"

#include <string.h>

#include "base/err.h"
#include "base/mem.h"

typedef struct msg_receiving_loop {
  int cursor;
  int next_address;    /* The cursor advances here. This is 0 outside of the loop. */
  int known_terms;     /* The table tests this many conditions before it takes a message. */
  int tested_terms;    /* The loop has tested this many so far. */
  bool has_new_column; /* It has read a column since its last test. */
  bool reads_key, aggregates;
} loop;

/* The plan has a line for each term that the table tests itself (vtab/conditions.c). */
static int count_terms(const char *plan) {
  int count = 0;
  for (; (plan = strchr(plan, '\n')); plan++)
    count++;
  return count;
}

/* These jump if a condition fails, or if a join finds no row with the key. */
static bool rejects_row(const msg_instruction *in) {
  static const char *const OPCODES[] = {
      "If", "IfNot",  "IsNull", "NotNull", "Eq",     "Ne",     "Lt",       "Le",        "Gt",
      "Ge", "SeekGE", "SeekGT", "SeekLE",  "SeekLT", "Filter", "NotFound", "SeekRowid", NULL};
  return msg_instruction_is_among(in, OPCODES);
}

/* A term reads columns, and then tests them. BETWEEN is two terms that share one read. A jump after
 * an aggregate's step is no term, because it only skips other aggregates. */
static void follow(loop *l, const msg_receiver *receiver, const msg_instruction *in) {
  if (in->p1 == l->cursor && msg_instruction_is(in, "VColumn")) {
    l->has_new_column = true;
    l->reads_key |= in->p2 < 64 && (receiver->key_columns >> in->p2 & 1);
  }
  l->aggregates |= msg_instruction_is(in, "AggStep");
  const bool may_be_term = l->has_new_column || msg_instruction_is(in, "Gt");
  if (may_be_term && !l->aggregates && in->p2 == l->next_address && rejects_row(in)) {
    l->tested_terms++;
    l->has_new_column = false;
  }
}

int msg_dropped_rows_visit(msg_dropped_rows *d, const msg_receiver *receiver,
                           const msg_instruction *in, bool *found) {
  if (msg_instruction_is_on(in, "VOpen", receiver->table)) {
    if (msg_grow(&d->loops, &d->cap, d->count + 1, sizeof *d->loops) != MSG_OK)
      return SQLITE_NOMEM;
    d->loops[d->count++] = (loop){.cursor = in->p1};
  }
  for (size_t i = 0; i < d->count && !in->is_in_trigger; i++) {
    loop *l = &d->loops[i];
    if (in->p1 == l->cursor && msg_instruction_is(in, "VFilter")) {
      /* Without a row, VFilter jumps to the instruction after the loop. */
      *l = (loop){l->cursor, .next_address = in->p2 - 1, .known_terms = count_terms(in->p4)};
    } else if (in->p1 == l->cursor && msg_instruction_is(in, "VNext")) {
      /* SQLite tests the known terms again, but those reject nothing. */
      *found |= in->address == l->next_address && l->tested_terms > l->known_terms && !l->reads_key;
      l->next_address = 0;
    } else if (l->next_address != 0) {
      follow(l, receiver, in);
    }
  }
  return SQLITE_OK;
}

void msg_dropped_rows_clear(msg_dropped_rows *d) {
  msg_free(d->loops);
}
