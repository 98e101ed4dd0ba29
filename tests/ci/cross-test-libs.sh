#!/usr/bin/env bash
# cross-test-libs.sh TARGET: prints a prefix with what the tests of a cross-build need:
# SQLite as a library and as a shell in bin/, and cmocka. Both are built from Debian's source packages.
set -euo pipefail
# shellcheck source=tests/ci/debian.sh
. "$(dirname "$0")/debian.sh"
toolchain=$(realpath "$(dirname "$0")/../../cmake/toolchains/$1.cmake")
sqlite=$(debian_sqlite)
cmocka=$(debian_source cmocka)

build() {
  local flags=(-G Ninja --toolchain "$toolchain" --install-prefix "$PWD" -DCMAKE_INSTALL_LIBDIR=lib)
  # Otherwise zig gives stdin, stdout and stderr the same address in a program for musl.
  flags+=(-DCMAKE_POSITION_INDEPENDENT_CODE=ON)
  install_sqlite_headers "$sqlite"
  cat >CMakeLists.txt <<CMAKE
cmake_minimum_required(VERSION 4.4)
project(sqlite C)
add_compile_options($(debian_sqlite_flags))
add_library(library STATIC "$sqlite/sqlite3.c")
set_target_properties(library PROPERTIES OUTPUT_NAME sqlite3)
target_compile_options(library PRIVATE -O1)
add_executable(sqlite3 "$sqlite/shell.c")
target_link_libraries(sqlite3 library)
install(TARGETS library sqlite3)
CMAKE
  cmake -S . -B sqlite "${flags[@]}"
  cmake --build sqlite --target install

  cmake -S "$cmocka" -B cmocka "${flags[@]}" -DWITH_STATIC_LIB=ON -DWITH_EXAMPLES=OFF -DPICKY_DEVELOPER=OFF
  cmake --build cmocka --target install
  mv lib/libcmocka-static.a lib/libcmocka.a
  rm -rf bin/*cmocka.dll lib/libcmocka.{dll.a,so*} cmocka sqlite
}

key=$(cat "$0" "$toolchain" - <<<"$sqlite $cmocka" | cksum | cut -d ' ' -f 1)
cached "$MSG_CACHE/test-libs-$1-$key" build
