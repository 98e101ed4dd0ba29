#include "ext/connection/wal.h"

enum { REGION_BYTES = 32768, FORMAT = 3007000, FRAME_HEADER_BYTES = 24 };

/* See "The WAL-Index Header" in https://sqlite.org/walformat.html. */
typedef struct header {
  uint32_t format, unused, change;
  uint16_t flags, page_bytes; /* A page size of 65,536 is stored as 1. */
  uint32_t frames, others[19], copied_frames;
} header;

bool msg_wal_read_index(sqlite3 *db, const char *schema, msg_wal_index *out) {
  sqlite3_file *file = NULL;
  volatile void *region = NULL;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_FILE_POINTER, (void *)&file);
  if (!file || !file->pMethods || file->pMethods->iVersion < 2 || !file->pMethods->xShmMap ||
      file->pMethods->xShmMap(file, 0, REGION_BYTES, 0, &region) != SQLITE_OK || !region)
    return false;
  const volatile header *h = region;
  if (h->format != FORMAT)
    return false;
  int64_t frames = h->frames, page_bytes = h->page_bytes == 1 ? 65536 : h->page_bytes;
  out->last_commit = h->change;
  out->needed_bytes = h->copied_frames < frames ? frames * (page_bytes + FRAME_HEADER_BYTES) : 0;
  return true;
}

int64_t msg_wal_file_bytes(sqlite3 *db, const char *schema) {
  sqlite3_file *file = NULL;
  sqlite3_int64 bytes = 0;
  sqlite3_file_control(db, schema, SQLITE_FCNTL_JOURNAL_POINTER, (void *)&file);
  return file && file->pMethods && file->pMethods->xFileSize(file, &bytes) == SQLITE_OK ? bytes : 0;
}
