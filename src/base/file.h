/* file.h - identifies files and reads small ones. Paths are UTF-8 on Windows. */
#ifndef MSG_BASE_FILE_H
#define MSG_BASE_FILE_H

#include <stddef.h>
#include <stdint.h>

#include "base/platform/library.h"

/* This is the same for all names of a file, and differs between files that exist together. */
typedef struct msg_file_id {
  uint64_t device, inode;
} msg_file_id;

/** Returns false if there is no such file. This leaves SQLite's locks on the file alone. */
bool msg_file_identify(const char *path, msg_file_id *out);

/** Tell whether `path` still names the file `id`. */
static inline bool msg_file_is(const char *path, const msg_file_id *id) {
  msg_file_id now;
  return msg_file_identify(path, &now) && now.device == id->device && now.inode == id->inode;
}

/** The same for a file that SQLite has held open since it was identified. Windows lets nobody move
 *  such a file, and the answer would cost it an open. */
static inline bool msg_file_is_still(const char *path, const msg_file_id *id) {
  return !MSG_OPEN_FILES_CAN_MOVE || msg_file_is(path, id);
}

/** Read at most *size bytes of a regular file, and set *size to their number. Never use this on a
 *  database, because closing a file drops the process's POSIX locks on it.
 *  Errors: MSG_NOTFOUND, also for a folder or a device; MSG_IO. */
int msg_file_read(const char *path, void *bytes, size_t *size);

/** Make the creation and deletion of the absolute `path`'s neighbours durable. As in SQLite, this
 *  does nothing on Windows or where a folder cannot be synced. */
void msg_file_sync_folder(const char *path);

/** Return how many bytes this process may still write to the disk of the file `path`, or
 *  UINT64_MAX if the system does not say. */
uint64_t msg_file_free_bytes(const char *path);

/* How many descriptors of this process name a path, and how many named it until it was deleted. */
typedef struct msg_descriptors {
  int open, deleted;
} msg_descriptors;

/** Count the descriptors of the absolute `path` with `suffix` appended, without opening that file.
 *  Only Linux lists them, so elsewhere both counts are 0. */
msg_descriptors msg_file_count_descriptors(const char *path, const char *suffix);

/** Return the folder of the system's time zone files, or NULL if it has none. */
const char *msg_file_zone_folder(void);

#endif
