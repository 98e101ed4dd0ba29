#!/usr/bin/env bash
# wine.sh build [CMAKE_FLAG...]   builds msg.dll and its tests in build-ci-wine
# wine.sh test [CTEST_FLAG...]    runs those tests under Wine, and lists the cases that are left out
# wine.sh run COMMAND...          runs a command that uses `wine`
#
# Wine gets a prefix of its own in the build folder, and its server ends with this script.
set -euo pipefail
cd "$(dirname "$0")/../.."
build=$PWD/build-ci-wine
export MSG_HOST_ADMIN=$build-linux/tests/bin/host_admin MSG_LINUX_SO=$build-linux/msg.so

step_build() {
  local libs
  tests/ci/install-deps.sh test
  tests/ci/install-deps.sh wine
  libs=$(tests/ci/cross-test-libs.sh windows-x86_64)
  mkdir -p "$build"
  # The shell ends its lines as Windows does.
  cat >"$build/sqlite3" <<SH
#!/usr/bin/env bash
set -o pipefail
wine "$libs/bin/sqlite3.exe" "\$@" 2>&1 | tr -d '\r'
SH
  chmod +x "$build/sqlite3"
  # This path is searched first, so the tests find an SQLite that has a library.
  packaging/cross.sh windows-x86_64 "$build" -DMSG_WERROR=ON -DCMAKE_BUILD_TYPE=None -DMSG_TESTS=ON \
    -DCMAKE_PREFIX_PATH="$libs;$(packaging/cross-libs.sh windows-x86_64)" \
    -DCMAKE_CROSSCOMPILING_EMULATOR=wine -DMSG_SQLITE3="$build/sqlite3" "$@" >/dev/null
  ninja --quiet -C "$build" -j "$(nproc)"
  # The MongoDB tests start their servers with host_admin, and exchange jobs with msg.so.
  cmake -S . -B "$build-linux" -G Ninja -DMSG_WERROR=ON -DCMAKE_BUILD_TYPE=None >/dev/null
  ninja --quiet -C "$build-linux" -j "$(nproc)" host_admin msg
}

start_wine() {
  # Wine names files in the encoding of the locale. Without its debugger, a crash ends a program.
  export WINEPREFIX=$build/prefix WINEDLLOVERRIDES='mscoree,mshtml,winedbg.exe=' LC_ALL=C.UTF-8
  export WINEDEBUG=-all,err+virtual TZDIR=/usr/share/zoneinfo
  mkdir -p "$WINEPREFIX"
  trap 'wineserver --kill' EXIT
  # Wine's services would keep the output of the first test open if that test started them.
  { wineserver --persistent && wineboot; } </dev/null >"$build/wineboot.log" 2>&1 ||
    { cat "$build/wineboot.log" >&2 && return 1; }
}

step_test() {
  step_run tests/ci/run-tests.sh "$build" "$@"
  # On every system, the contract suite skips what a store does not offer.
  tr -d '\r' <"$build/Testing/Temporary/LastTest.log" | awk '
    /^[0-9]+\/[0-9]+ Test: / { test = $3 }
    /^\[ RUN +\] / { name = substr($0, 14); reason = "" }
    /^NOT ON WINDOWS: / { reason = substr($0, 17); marked++; print "left out: " test " " name ": " reason }
    /^\[ +OK \] / { passed++ }
    /^\[ +SKIPPED \] / && name && !reason && test !~ /^contract/ { print "SKIPPED WITHOUT A REASON: " test " " name; bad = 1 }
    /^\[ +(OK|SKIPPED) \] / { name = "" }
    END { printf "%d C cases passed, and %d cannot exist on Windows.\n", passed, marked; exit bad }'
}

step_run() {
  # Wine cannot start a program if Linux happens to put the heap at an address that Windows reserves.
  local fixed_addresses=()
  ! setarch -R true 2>/dev/null || fixed_addresses=(setarch -R)
  start_wine
  "${fixed_addresses[@]}" "$@"
}

[[ ${1:-} =~ ^(build|test|run)$ ]] || { echo "usage: wine.sh build|test|run [ARGUMENT...]" >&2 && exit 2; }
"step_$1" "${@:2}"
