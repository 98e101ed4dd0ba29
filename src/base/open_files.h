/* open_files.h - lists the database files that the connections of this process have open.
 *
 * The connections of a process share SQLite's record of their locks on a file. A forked child
 * inherits that record, but not the locks. The record lasts until the last connection to the file
 * closes, so it also misleads the connections that the child opens meanwhile. */
#ifndef MSG_BASE_OPEN_FILES_H
#define MSG_BASE_OPEN_FILES_H

#include "base/file.h"

/* This stands for one file of one connection. It is unlisted while it is zeroed. */
typedef struct msg_open_file {
  /* The global lock guards these three members. */
  struct msg_open_file *next;
  struct msg_open_file **link; /* This is the pointer that points to the entry. */
  int generation;              /* This is msg_fork_generation() of the process with the locks. */
  msg_file_id id;
} msg_open_file;

/** Lists a zeroed entry until msg_open_file_remove, unless there is no such file. */
void msg_open_file_add(msg_open_file *file, const char *path);
void msg_open_file_remove(msg_open_file *file);
/** Tells whether any connection to the same file is inherited from a parent process. */
bool msg_open_file_is_inherited(const msg_open_file *file);
/** Makes the entry count as inherited from now on. */
void msg_open_file_mark_inherited(msg_open_file *file);

#endif
