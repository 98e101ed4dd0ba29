#!/usr/bin/env bash
# cross.sh TARGET BUILD [CMAKE_FLAG...]: builds the extension for another system, with the local
# store only, in the folder BUILD. TARGET names a file of cmake/toolchains.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
(($# >= 2)) || { echo "usage: cross.sh TARGET BUILD [CMAKE_FLAG...]" >&2 && exit 2; }
prefix=$("$root/packaging/cross-libs.sh" "$1")

# CMake remembers the libraries that it has found, so a build starts again when they change.
grep -qsF "$prefix/" "$2/CMakeCache.txt" || rm -f "$2/CMakeCache.txt"
cmake -S "$root" -B "$2" -G Ninja --log-level=NOTICE --no-warn-unused-cli \
  --toolchain "$root/cmake/toolchains/$1.cmake" -DCMAKE_PREFIX_PATH="$prefix" \
  -DMSG_MONGODB=OFF -DMSG_TESTS=OFF "${@:3}" >/dev/null
cmake --build "$2" --target msg
