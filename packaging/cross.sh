#!/usr/bin/env bash
# cross.sh TARGET BUILD [CMAKE_FLAG...]: builds the extension in the folder BUILD, so that it needs
# only the libraries of the operating system. TARGET names a file of cmake/toolchains.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
(($# >= 2)) || { echo "usage: cross.sh TARGET BUILD [CMAKE_FLAG...]" >&2 && exit 2; }
prefixes=$("$root/packaging/cross-libs.sh" "$1" "${@:3}")
flags=(-DMSG_MONGODB=OFF)
[[ $prefixes != *-mongo-c-driver-* ]] || flags=(-DMSG_MONGODB=ON -DMSG_MONGODB_STATIC=ON)
[[ $prefixes != *-linux-*-openssl-* ]] || flags+=(-DMSG_BUNDLED_OPENSSL=ON)

# CMake remembers the libraries that it has found, so a build starts again when they change.
grep -qsF "$prefixes" "$2/CMakeCache.txt" || rm -f "$2/CMakeCache.txt"
export PKG_CONFIG_LIBDIR=/nonexistent PKG_CONFIG_PATH=
cmake -S "$root" -B "$2" -G Ninja --log-level=NOTICE -Wno-unused-cli \
  --toolchain "$root/cmake/toolchains/$1.cmake" -DCMAKE_PREFIX_PATH="$prefixes" \
  "${flags[@]}" -DMSG_TESTS=OFF "${@:3}" >/dev/null
cmake --build "$2" --target msg
