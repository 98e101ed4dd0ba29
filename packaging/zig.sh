#!/usr/bin/env bash
# zig.sh VERSION: installs that version of zig from PyPI into $MSG_CACHE, and prints a folder with
# the commands clang, clang++, ar and ranlib, which run it. CMake and ccache need a command of one word.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
MSG_CACHE=${MSG_CACHE:-$root/.cache}
# shellcheck source=tests/ci/debian.sh
. "$root/tests/ci/debian.sh"

install_zig() {
  local command
  python3 -m venv venv
  venv/bin/pip install --no-compile --target . "ziglang==$1"
  rm -rf venv
  for command in clang:cc clang++:c++ ar:ar ranlib:ranlib; do
    cat >"${command%:*}" <<SCRIPT
#!/bin/sh
export ZIG_GLOBAL_CACHE_DIR="$PWD/cache" ZIG_LOCAL_CACHE_DIR="$PWD/cache"
exec "$PWD/ziglang/zig" ${command#*:} "\$@"
SCRIPT
    chmod +x "${command%:*}"
  done
}

cached "$MSG_CACHE/zig-${1:?Name a version of zig.}-$(cksum <"$0" | cut -d ' ' -f 1)" install_zig "$1"
