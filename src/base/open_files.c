#include "base/open_files.h"

#include "base/thread.h"

enum { NO_GENERATION = -1 };

static msg_open_file *files; /* The global lock guards this list. */

void msg_open_file_add(msg_open_file *file, const char *path) {
  /* Windows has no fork, and identifying a file would cost it an open. */
  if (!MSG_OPEN_FILES_CAN_MOVE || !msg_file_identify(path, &file->id))
    return;
  file->generation = msg_fork_generation();
  msg_global_lock();
  file->next = files;
  file->link = &files;
  if (files)
    files->link = &file->next;
  files = file;
  msg_global_unlock();
}

void msg_open_file_remove(msg_open_file *file) {
  msg_global_lock();
  if (file->link)
    *file->link = file->next;
  if (file->next)
    file->next->link = file->link;
  *file = (msg_open_file){0};
  msg_global_unlock();
}

bool msg_open_file_is_inherited(const msg_open_file *file) {
  const int generation = msg_fork_generation();
  if (generation == 0)
    return false;
  msg_global_lock();
  const msg_open_file *other = files;
  while (other && (other->generation == generation || other->id.device != file->id.device ||
                   other->id.inode != file->id.inode))
    other = other->next;
  msg_global_unlock();
  return other != NULL;
}

void msg_open_file_mark_inherited(msg_open_file *file) {
  msg_global_lock();
  file->generation = NO_GENERATION;
  msg_global_unlock();
}
