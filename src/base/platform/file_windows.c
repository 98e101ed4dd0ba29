/* file_windows.c - base/file.h on Windows. */
#include "base/file.h"

#ifdef _WIN32

#include <string.h>
#include <wchar.h>
#include <windows.h>

#include "base/err.h"
#include "base/hash.h"

/* Opens a file without keeping others from writing, renaming or deleting it. The path is made
 * absolute and gets the prefix that lifts the limit of 260 characters. A name such as CON or COM1
 * stands for a device in every folder, and is not opened. */
static HANDLE open_file(const char *path, DWORD access) {
  enum { PREFIX_MAX = 8, CURRENT_FOLDER_MAX = 1024 };
  DWORD size = (DWORD)strlen(path) + CURRENT_FOLDER_MAX;
  wchar_t *given = LocalAlloc(LMEM_FIXED, (2 * (size_t)size + PREFIX_MAX) * sizeof *given);
  if (!given)
    return INVALID_HANDLE_VALUE;
  wchar_t *full = given + size + PREFIX_MAX;
  HANDLE file = INVALID_HANDLE_VALUE;
  DWORD error = ERROR_FILE_NOT_FOUND, n = 0;
  if (MultiByteToWideChar(CP_UTF8, 0, path, -1, given, (int)size))
    n = GetFullPathNameW(given, size, full, NULL);
  if (n < 3 || n >= size || (wcsncmp(full, L"\\\\.\\", 4) == 0 && !wcschr(full + 4, L'\\')))
    goto done;
  if (full[0] != L'\\')
    full = wmemcpy(full - 4, L"\\\\?\\", 4);
  else if (!wcschr(L"?.", full[2]) || full[3] != L'\\')
    full = wmemcpy(full - 6, L"\\\\?\\UNC", 7);
  file = CreateFileW(full, access, FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE, NULL,
                     OPEN_EXISTING, FILE_FLAG_BACKUP_SEMANTICS, NULL);
  error = GetLastError();
done:
  LocalFree(given);
  SetLastError(error);
  return file;
}

void msg_file_sync_folder(const char *path) {
  (void)path;
}

uint64_t msg_file_free_bytes(const char *path) {
  enum { LONGEST = 1024 };
  wchar_t file[LONGEST], volume[LONGEST];
  ULARGE_INTEGER bytes;
  bool is_known = MultiByteToWideChar(CP_UTF8, 0, path, -1, file, LONGEST) &&
                  GetVolumePathNameW(file, volume, LONGEST) &&
                  GetDiskFreeSpaceExW(volume, &bytes, NULL, NULL);
  return is_known ? bytes.QuadPart : UINT64_MAX;
}

/* Locks belong to the handle that took them, so closing this one drops none. */
bool msg_file_identify(const char *path, msg_file_id *out) {
  HANDLE file = open_file(path, FILE_READ_ATTRIBUTES);
  if (file == INVALID_HANDLE_VALUE)
    return false;
  FILE_ID_INFO long_id;
  BY_HANDLE_FILE_INFORMATION info;
  uint64_t volume = 0, id[2] = {0, 0};
  if (GetFileInformationByHandleEx(file, FileIdInfo, &long_id, sizeof long_id)) {
    volume = long_id.VolumeSerialNumber;
    memcpy(id, &long_id.FileId, sizeof id); /* ReFS needs all 128 bits. */
  } else if (GetFileInformationByHandle(file, &info)) {
    volume = info.dwVolumeSerialNumber;
    id[0] = (uint64_t)info.nFileIndexHigh << 32 | info.nFileIndexLow;
  }
  CloseHandle(file);
  /* Some file systems have no ids. The path serves there, as SQLite's open files cannot move. */
  if ((id[0] == 0 && id[1] == 0) || id[0] == UINT64_MAX)
    id[0] = msg_hash_text(MSG_HASH_INIT, path);
  *out = (msg_file_id){msg_hash_bytes(volume, &id[1], sizeof id[1]), id[0]};
  return true;
}

int msg_file_read(const char *path, void *bytes, size_t *size) {
  HANDLE file = open_file(path, GENERIC_READ);
  if (file == INVALID_HANDLE_VALUE) {
    DWORD error = GetLastError();
    return error == ERROR_FILE_NOT_FOUND || error == ERROR_PATH_NOT_FOUND ||
                   error == ERROR_INVALID_NAME
               ? MSG_NOTFOUND
               : MSG_IO;
  }
  BY_HANDLE_FILE_INFORMATION info;
  DWORD got = 0;
  int rc = MSG_NOTFOUND;
  if (GetFileType(file) == FILE_TYPE_DISK && GetFileInformationByHandle(file, &info) &&
      !(info.dwFileAttributes & FILE_ATTRIBUTE_DIRECTORY))
    rc = ReadFile(file, bytes, (DWORD)*size, &got, NULL) ? MSG_OK : MSG_IO;
  CloseHandle(file);
  if (rc == MSG_OK)
    *size = got;
  return rc;
}

msg_descriptors msg_file_count_descriptors(const char *path, const char *suffix) {
  (void)path, (void)suffix;
  return (msg_descriptors){0, 0};
}

const char *msg_file_zone_folder(void) {
  return NULL;
}

#endif
