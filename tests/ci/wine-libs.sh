#!/usr/bin/env bash
# Prints a prefix with what the tests need on Windows: SQLite as a library and as bin/sqlite3.exe,
# and cmocka. Both are built from Debian's source packages.
set -euo pipefail
# shellcheck source=tests/ci/debian.sh
. "$(dirname "$0")/debian.sh"
toolchain=$(realpath "$(dirname "$0")/../../cmake/toolchains/windows-x86_64.cmake")
cc=x86_64-w64-mingw32-gcc-win32
sqlite=$(debian_sqlite)
cmocka=$(debian_source cmocka)

build() {
  local options
  install_sqlite_headers "$sqlite"
  mapfile -t options < <(debian_sqlite_flags)
  "$cc" -O1 "${options[@]}" -c "$sqlite/sqlite3.c"
  x86_64-w64-mingw32-ar rcs lib/libsqlite3.a sqlite3.o
  mkdir bin
  "$cc" "${options[@]}" -Iinclude "$sqlite/shell.c" sqlite3.o -o bin/sqlite3.exe

  cmake -S "$cmocka" -B cmocka -G Ninja --toolchain "$toolchain" --install-prefix "$PWD" \
    -DCMAKE_INSTALL_LIBDIR=lib -DWITH_STATIC_LIB=ON -DWITH_EXAMPLES=OFF -DPICKY_DEVELOPER=OFF
  cmake --build cmocka --target install
  mv lib/libcmocka-static.a lib/libcmocka.a
  rm -rf bin/*cmocka.dll lib/libcmocka.dll.a cmocka sqlite3.o
}

key=$(cat "$0" "$toolchain" - <<<"$sqlite $cmocka" | cksum | cut -d ' ' -f 1)
cached "$MSG_CACHE/wine-$key" build
