#include "ext/functions/lost_rows.h"

#include <string.h>

#include "base/err.h"
#include "base/hash.h"
#include "base/mem.h"

#define TESTS  "If IfNot IsNull NotNull Eq Ne Lt Le Gt Ge"
#define STORES "Insert IdxInsert SorterInsert Delete"
/* Each of these either goes on or jumps to P2. */
#define BRANCHES                                                                                   \
  TESTS " ElseEq IfPos IfNotZero IfNullRow IfEmpty Once Found NotFound NotExists NoConflict"       \
        " Filter SeekRowid SeekGE SeekGT SeekLE SeekLT IdxGE IdxGT IdxLE IdxLT Rewind Last Sort"   \
        " SorterSort VFilter Next Prev SorterNext VNext RowSetTest Yield DecrJumpZero"

enum { HALT_ABORT = 2, HALT_FAIL = 3 }; /* An instruction that halts has these in P2. */

/* This is an instruction. A link to another one is its address, or 0. */
typedef struct msg_vertex {
  char opcode[16];
  int p1, p2, p3;
  msg_side_effect effect;
  int bucket, next_in_bucket; /* These form a hash table by opcode and operand. */
  int origin;                 /* The last walk that came here began at that address. */
  uint64_t joins;             /* It came with each of these values of walk.here.join. */
  int supplier;               /* A reader's Yield has its row from this Yield of the coroutine. */
} vertex;

typedef struct walk {
  msg_lost_rows *p;
  int origin;
  bool writes, must_store, has_yielded, is_out_of_memory;
  /* `join` is 0, or stands for the LEFT JOIN that has found no partner so far. */
  struct position {
    int address, join;
  } here, *todo;
  size_t todo_count, todo_cap;
  enum msg_loss loss;
} walk;

static const vertex *at(const msg_lost_rows *p, int address) {
  static const vertex NOTHING = {.opcode = "Noop"};
  return (size_t)address < p->length ? &p->program[address] : &NOTHING;
}

static bool is(const vertex *v, const char *opcodes) {
  return msg_instruction_is(&(msg_instruction){.opcode = v->opcode}, opcodes);
}

static int operand(const vertex *v) {
  return is(v, "Integer NewRowid") ? v->p2 : v->p1;
}

static int *bucket(const msg_lost_rows *p, const char *opcode, int key) {
  return &p->program[(msg_hash_text(MSG_HASH_INIT, opcode) + (unsigned)key) % p->length].bucket;
}

static int find(const msg_lost_rows *p, const char *opcode, int key, int previous) {
  int i = previous ? at(p, previous)->next_in_bucket : *bucket(p, opcode, key);
  while (i && !(is(at(p, i), opcode) && operand(at(p, i)) == key))
    i = at(p, i)->next_in_bucket;
  return i;
}

/* Sets `i` to each instruction of `p` with this opcode and operand. Of the Yields, it finds only
 * those that read a coroutine, because a long VALUES has one of the others for each row. */
#define FOR_EACH(opcode, key) for (int i = 0; (i = find(p, opcode, key, i));)

/* --- branches that lose nothing ------------------------------------------------------------ */

/* Maps a LEFT JOIN to one of the bits of vertex.joins, of which the first means none. */
static int join_of(int flag_register) {
  return 1 + flag_register % 63;
}

/* Tells whether the jump of this branch is impossible or harmless. */
static bool never_drops(const walk *w, const vertex *v) {
  const msg_lost_rows *p = w->p;
  const int here = w->here.address;
  const vertex *call = at(p, w->origin), *before = at(p, here - 1);
  if (is(v, "IfPos") && !v->p3) /* A LEFT JOIN without a partner goes on to its row of NULLs. */
    return join_of(v->p1) == w->here.join;
  if (is(v, "IfPos")) /* The OFFSET may be 0. */
    FOR_EACH ("Integer", v->p1)
      if (at(p, i)->p1 == 0)
        return true;
  if (is(v, "Found")) /* DISTINCT has shown an equal row. */
    return is(at(p, here + 2), "IdxInsert") && at(p, here + 2)->p1 == v->p1;
  /* UPDATE asks whether it has found its row, and seeks it again after a trigger or REPLACE. */
  for (int i = here; is(v, "NotExists NotFound IsNull") && i < v->p2; i++) {
    const vertex *store = at(p, i);
    const bool has_rowid = is(before, "Rowid") && before->p1 == store->p1 && before->p2 == v->p1;
    if (is(v, "IsNull") ? is(store, "Insert") && (store->p3 == v->p1 || has_rowid)
                        : is(store, STORES) && store->p1 == v->p1)
      return true;
  }
  /* The first branch after a call may be about its result, as in WHERE msg_ack(...) or in
   * json_each(msg_call(...)). */
  int first_branch = w->origin;
  while (first_branch < here && !is(at(p, first_branch), BRANCHES))
    first_branch++;
  return is(call, "Function") && first_branch == here &&
         (is(v, "VFilter") || (is(v, TESTS) && (v->p1 == call->p3 || v->p3 == call->p3)));
}

static bool always_jumps(const walk *w, const vertex *v) {
  const msg_lost_rows *p = w->p;
  if (is(v, "NotExists")) /* The id of the new row may be a literal NULL. */
    FOR_EACH ("NewRowid", v->p3)
      if (i < w->here.address && !is(at(p, i - 1), "NotNull"))
        return true;
  /* A call that runs only once has already done so. */
  return is(v, "Once") && w->here.address < w->origin && w->origin < v->p2;
}

/* An empty inner table may end the outer loop too, which loses its row as going on would. */
static int jump_target(const walk *w, const vertex *v) {
  const vertex *last = at(w->p, v->p2 - 1);
  const bool ends_outer_loop = is(last, "Next Prev VNext") && last->p2 <= w->here.address;
  return is(v, "Rewind Last IfEmpty") && ends_outer_loop ? v->p2 - 1 : v->p2;
}

/* --- the walk ------------------------------------------------------------------------------ */

static void go(walk *w, int address) {
  if (msg_grow(&w->todo, &w->todo_cap, w->todo_count + 1, sizeof *w->todo) != MSG_OK)
    w->is_out_of_memory = true;
  else if ((size_t)address < w->p->length)
    w->todo[w->todo_count++] = (struct position){address, w->here.join};
}

static void lose(walk *w, enum msg_loss loss) {
  w->loss = loss > w->loss ? loss : w->loss;
}

/* Tells whether the walk has opened this temporary table, which a later subquery then fills. */
static bool has_opened(const walk *w, const char *opcode, int cursor) {
  const msg_lost_rows *p = w->p;
  FOR_EACH (opcode, cursor)
    if (at(p, i)->origin == w->origin)
      return true;
  return false;
}

static bool is_output(const walk *w, const vertex *v) {
  if (is(v, STORES))
    return !has_opened(w, "OpenEphemeral", v->p1) && !has_opened(w, "SorterOpen", v->p1) &&
           !has_opened(w, "OpenAutoindex", v->p1);
  /* The output of a statement that changes a view is that view's trigger. */
  return is(v, "ResultRow VUpdate AggStep RowSetAdd") || (is(v, "Program") && !w->writes);
}

static void pass_output(walk *w, const vertex *v) {
  const msg_lost_rows *p = w->p;
  const vertex *opening = at(p, w->here.address - 4);
  if (is(v, STORES)) /* A sorter with a limit counts it down, and finds the row to drop. */
    FOR_EACH ("Last", v->p1)
      if (is(at(p, i - 1), "IfNotZero"))
        lose(w, MSG_LOSS_SORTED);
  /* A send's row is not stored yet if it is being sorted. With a trigger or RETURNING, INSERT ...
   * SELECT also first copies its rows into a temporary table. */
  const bool is_copy = is(opening, "OpenEphemeral") && opening->p1 == v->p1 &&
                       is(at(p, w->here.address - 3), "Yield");
  const int reader =
      is(v, "SorterInsert") || is_copy ? find(p, is_copy ? "Rewind" : "SorterSort", v->p1, 0) : 0;
  if (w->must_store && reader)
    go(w, reader + 1);
}

/* A statement can undo itself if it may write several rows, or has a trigger or RETURNING. */
static bool has_journal(const walk *w) {
  bool has = w->p->is_trigger || w->has_yielded;
  for (const vertex *v = &w->p->program[w->origin]; !has && v < w->p->program + w->p->length; v++)
    has = is(v, "Program ResultRow") || (is(v, "Next Prev") && v->p2 <= w->origin);
  return has;
}

static void pass_end(walk *w, const vertex *v) {
  const bool fails = is(v, "Halt HaltIfNull") && v->p1 != SQLITE_OK;
  const bool is_duplicate = v->p1 == SQLITE_CONSTRAINT_PRIMARYKEY ||
                            v->p1 == SQLITE_CONSTRAINT_UNIQUE || v->p1 == SQLITE_CONSTRAINT_ROWID;
  if (w->must_store && (!fails || v->p2 == HALT_FAIL))
    lose(w, MSG_LOSS_UNSTORED);
  else if (w->must_store && is_duplicate && v->p2 == HALT_ABORT && !has_journal(w))
    lose(w, MSG_LOSS_DUPLICATE);
  if (is(v, "HaltIfNull"))
    go(w, w->here.address + 1);
}

/* An INSERT may ignore the row of a message that was received or settled, as a duplicate. */
static void hand_over(walk *w, const vertex *v) {
  const msg_lost_rows *p = w->p;
  w->has_yielded = true;
  FOR_EACH ("Yield", v->p1) {
    p->program[i].supplier = w->here.address;
    if (w->must_store || !is(at(p, i - 1), "OpenWrite"))
      go(w, i + 1);
  }
}

/* The subroutine of a LEFT JOIN on OR also has a later caller, for rows that have no partner. */
static void return_to_callers(walk *w, const vertex *v) {
  const msg_lost_rows *p = w->p;
  const int first = find(p, "Gosub", v->p1, 0), here = w->here.address;
  FOR_EACH ("Gosub", v->p1)
    if (i < here || first > here)
      go(w, i + 1);
  if (v->p3 || !first)
    go(w, here + 1);
}

static void follow_control(walk *w, const vertex *v) {
  const msg_lost_rows *p = w->p;
  if (is(v, "Integer")) /* A LEFT JOIN notes in a register whether it has found a partner. */
    FOR_EACH ("IfPos", v->p2)
      if (!at(p, i)->p3)
        w->here.join = v->p1 ? 0 : join_of(v->p2);
  const bool branches = is(v, BRANCHES) && v->p2;
  if (is(v, "Return")) {
    return_to_callers(w, v);
  } else if (is(v, "Jump")) {
    go(w, v->p1);
    go(w, v->p2);
    go(w, v->p3);
  } else if ((is(v, "Goto Gosub InitCoroutine") && v->p2) || (branches && always_jumps(w, v)) ||
             (is(v, "DecrJumpZero") && !w->has_yielded)) { /* A scalar subquery has its value. */
    go(w, v->p2);
  } else {
    go(w, w->here.address + 1);
    if (branches && !never_drops(w, v))
      go(w, jump_target(w, v));
  }
}

static void visit(walk *w, const vertex *v) {
  const vertex *origin = at(w->p, w->origin);
  if (v == origin || (is(origin, "VFilter") && is(v, "VNext") && v->p1 == origin->p1)) {
    lose(w, w->must_store ? MSG_LOSS_UNSTORED : MSG_LOSS_DROPPED);
  } else if (is(v, "Halt HaltIfNull EndCoroutine Trace")) {
    pass_end(w, v);
  } else if (is(v, "Yield") && !v->p2) {
    hand_over(w, v);
  } else if (v->supplier && at(w->p, v->supplier)->origin == w->origin) {
    lose(w, w->must_store ? MSG_LOSS_UNSTORED : MSG_LOSS_NONE); /* The reader wants the next row. */
    go(w, v->supplier + 1);
  } else if (is_output(w, v)) {
    pass_output(w, v);
  } else {
    follow_control(w, v);
  }
}

static void walk_from(walk *w, int origin, msg_side_effect effect) {
  msg_lost_rows *p = w->p;
  w->origin = origin;
  w->must_store = effect.sends && w->writes;
  w->has_yielded = false;
  w->here.join = 0;
  w->loss = MSG_LOSS_NONE;
  for (go(w, origin + 1); w->todo_count > 0 && !w->is_out_of_memory;) {
    w->here = w->todo[--w->todo_count];
    vertex *v = &p->program[w->here.address];
    const uint64_t joins = v->origin == origin ? v->joins : 0;
    v->origin = origin;
    v->joins = joins | UINT64_C(1) << w->here.join;
    if (v->joins != joins)
      visit(w, v);
  }
  if (effect.is_table && w->loss == MSG_LOSS_DROPPED)
    FOR_EACH ("VColumn", at(p, origin)->p1)
      if (at(p, i)->p2 < 64 && (p->key_columns >> at(p, i)->p2 & 1))
        return;
  if (w->loss > p->loss) {
    p->loss = w->loss;
    p->effect = effect;
  }
}

/* --- programs ------------------------------------------------------------------------------ */

/* In a trigger, a Trace begins each statement, and a SELECT has no output at all. */
int msg_lost_rows_finish(msg_lost_rows *p) {
  for (int i = (int)p->length - 1; i > 0; i--) {
    vertex *v = &p->program[i];
    int *first = bucket(p, v->opcode, operand(v));
    v->next_in_bucket = *first;
    *first = is(v, "Yield") && !v->p2 ? *first : i;
  }
  walk w = {.p = p};
  for (int start = 1, end; (size_t)start < p->length; start = end + 1) {
    bool has_output = w.writes = false;
    for (end = start; (size_t)end < p->length && !is(at(p, end), "Trace"); end++) {
      w.writes |= is(at(p, end), "OpenWrite");
      has_output |= is(at(p, end), "OpenWrite ResultRow VUpdate Program");
    }
    for (int i = start; has_output && i < end && !w.is_out_of_memory; i++) {
      const vertex *v = at(p, i), *named = is(v, "VFilter") ? at(p, find(p, "VOpen", v->p1, 0)) : v;
      if (named->effect.name && !is(v, "VOpen"))
        walk_from(&w, i, named->effect);
    }
  }
  msg_free(w.todo);
  p->length = 0;
  return w.is_out_of_memory ? SQLITE_NOMEM : SQLITE_OK;
}

int msg_lost_rows_add(msg_lost_rows *p, const msg_instruction *in, msg_side_effect effect) {
  if ((in->address == 0 && msg_lost_rows_finish(p) != SQLITE_OK) ||
      msg_grow(&p->program, &p->cap, p->length + 1, sizeof *p->program) != MSG_OK)
    return SQLITE_NOMEM;
  vertex *v = &p->program[p->length++];
  *v = (vertex){.p1 = in->p1, .p2 = in->p2, .p3 = in->p3, .effect = effect};
  memcpy(v->opcode, in->opcode, strnlen(in->opcode, sizeof v->opcode - 1));
  p->is_trigger = in->is_in_trigger;
  return SQLITE_OK;
}
