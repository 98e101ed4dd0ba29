#!/usr/bin/env bash
# cross-libs.sh TARGET: prints a prefix with what a cross-build needs from other projects, which is
# a static PCRE2 and the headers of SQLite. Both come from Debian's source packages.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
MSG_CACHE=${MSG_CACHE:-$root/.cache}
# shellcheck source=tests/ci/debian.sh
. "$root/tests/ci/debian.sh"
toolchain=$root/cmake/toolchains/${1:?Name a toolchain file of cmake/toolchains.}.cmake
[[ -e $toolchain ]] || { echo "'$1' is not a target: there is no file $toolchain." >&2 && exit 2; }
sqlite=$(debian_sqlite)
pcre2=$(debian_source libpcre2-dev)

build() {
  install_sqlite_headers "$sqlite"
  cmake -S "$pcre2" -B pcre2 -G Ninja --toolchain "$toolchain" --install-prefix "$PWD" \
    -DCMAKE_INSTALL_LIBDIR=lib -DCMAKE_BUILD_TYPE=None -DCMAKE_C_FLAGS=-O2 -DPCRE2_STATIC_PIC=ON \
    -DCMAKE_C_VISIBILITY_PRESET=hidden -DPCRE2_BUILD_TESTS=OFF -DPCRE2_BUILD_PCRE2GREP=OFF
  cmake --build pcre2 --target install
  rm -rf pcre2
  # Without this macro, PCRE2's header declares its functions as imports from a DLL.
  sed -i '/^Cflags:/s/$/ -DPCRE2_STATIC/' lib/pkgconfig/libpcre2-8.pc
  install -D -m 644 "$pcre2/LICENCE" share/licenses/pcre2
}

key=$(cat "$0" "${toolchain%-*}"-* - <<<"$sqlite $pcre2" | cksum | cut -d ' ' -f 1)
cached "$MSG_CACHE/cross-$1-$key" build
