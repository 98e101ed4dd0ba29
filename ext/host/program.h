/* program.h - what SQLite compiled a running statement of the host to. */
#ifndef MSG_EXT_PROGRAM_H
#define MSG_EXT_PROGRAM_H

#include <stdint.h>

#include "ext/host/sqlite.h"

typedef struct msg_program {
  bool opens; /* it may open a table, which fails once DDL has expired it */
  int results;
  uint64_t schemas; /* one bit a schema that it reads, by number */
} msg_program;

/* This is one row of EXPLAIN. The programs of triggers follow the main one, each from address 0. */
typedef struct msg_instruction {
  bool is_in_trigger;
  int address, p1, p2, p3, p5;
  const char *opcode, *p4; /* Neither is NULL. */
} msg_instruction;

/** Takes one or more names of opcodes, which are separated by spaces. */
bool msg_instruction_is(const msg_instruction *in, const char *opcodes);
/** Tells whether the instruction has this opcode, and works on this virtual table. */
bool msg_instruction_is_on(const msg_instruction *in, const char *opcode,
                           const sqlite3_vtab *table);

/** A visitor returns an SQLite code. Any but SQLITE_OK ends the visit. */
typedef int (*msg_program_visitor)(void *arg, const msg_instruction *instruction);
/** Fills the zeroed *out by EXPLAIN, which lists the program without running it, and shows each
 *  instruction to `visit` unless that is NULL. Returns an SQLite code. */
int msg_program_visit(sqlite3 *db, sqlite3_stmt *running, msg_program *out,
                      msg_program_visitor visit, void *arg);

#endif
