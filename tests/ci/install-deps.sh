#!/usr/bin/env bash
# install-deps.sh GOAL: install from apt what is missing for a goal. With nothing missing apt is
# not touched. Neither root nor password-less sudo: print the line to run, and exit 1 unless it is
# only MongoDB that would be left out.
set -euo pipefail
goal=${1:-}
missing=() # without which it does not go
wanted=()  # what MongoDB needs

# need PACKAGES COMMAND...: PACKAGES are missing if COMMAND fails.
need() {
  local packages=$1
  shift
  # shellcheck disable=SC2206 # a list of words
  "$@" >/dev/null 2>&1 || missing+=($packages)
}
# want PACKAGE COMMAND...: the same for MongoDB, unless the build is told to leave it out.
want() { [[ ${CMAKE_FLAGS:-} == *-DMSG_MONGODB=OFF* ]] || "${@:2}" >/dev/null 2>&1 || wanted+=("$1"); }
# require WHAT COMMAND...: ends the script if COMMAND fails. This is for what Debian 12 has only in an older version.
require() {
  ! "${@:2}" >/dev/null 2>&1 || return 0
  echo "$1 or newer is missing. Install it, and put it first on the PATH; see docs/start/install.md." >&2
  exit 1
}
at_least() { printf '%s\n' "$1" "$2" | sort --version-sort --check; }
compiles() { echo "#include <stdio.h>" | "$1" -x c -fsyntax-only -; }
links() { echo "int main(void){return 0;}" | "$1" -x c "$2" -o /dev/null -; }
mongoc_found() { pkg-config --exists mongoc2 || pkg-config --exists 'libmongoc-1.0 >= 1.23'; }
archives_known() { [[ -n $(apt-get indextargets 'Origin: Debian') ]]; } # If not, an update follows.
formats() { [[ $(clang-format-14 --version) == *"version 14."* ]]; }

check_python() { require "Python 3.15" python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))'; }
check_node() { require "Node.js 26" node -e 'process.exit(+(parseInt(process.versions.node) < 26))'; }
check_languages() {
  require "Go 1.27" at_least go1.27 "$(go env GOVERSION 2>/dev/null)"
  require "Rust 1.100" at_least "cargo 1.100" "$(cargo --version 2>/dev/null)"
  require "Java 25" at_least "javac 25" "$(javac --version 2>/dev/null)"
  require "Maven 3.10" at_least 3.10 "$(mvn --version --quiet 2>/dev/null)"
}
check_run() {
  require "GCC 16" at_least 16 "$(gcc -dumpversion 2>/dev/null)"
  require "CMake 4.4" at_least "cmake version 4.4" "$(cmake --version 2>/dev/null | head -1)"
  need libc6-dev compiles gcc
  need make command -v make
  need ninja-build command -v ninja
  need pkg-config command -v pkg-config
  need sqlite3 command -v "${SQLITE3:-sqlite3}"
  need libsqlite3-dev pkg-config --exists sqlite3
  need libpcre2-dev pkg-config --exists libpcre2-8
  need iso-codes test -e /usr/share/iso-codes/json
  want libmongoc-dev mongoc_found
}
check_test() {
  check_run
  need libcmocka-dev pkg-config --exists cmocka
  need git command -v git
  check_python
  need tzdata test -e /usr/share/zoneinfo/Europe/Berlin
  want openssl command -v openssl
  want curl command -v curl
}
check_test_all() {
  check_test
  need chromium command -v chromium
  need prometheus command -v promtool
}
check_bench() {
  check_test
  need nats-server command -v nats-server
}
check_demo() {
  check_run
  check_python
}
check_browser() {
  check_bindings
  need chromium command -v chromium
  need chromium-driver command -v chromedriver
}
check_dist() {
  check_run
  check_python
  check_node
  check_linux
  check_windows
  check_macos
  need file command -v file
}
check_bindings() {
  check_run
  check_python
  check_node
  need ccache command -v ccache
}
check_drivers() {
  check_bindings
  check_sources
  check_languages
  need "ruby ruby-sqlite3 ruby-activerecord" ruby -rsqlite3 -ractive_record -e ''
  need rubocop command -v rubocop
  need "php-cli php-sqlite3" php -r 'new SQLite3(":memory:");'
  need php-codesniffer command -v phpcs
}
check_packages() {
  check_dist
  check_bindings
  check_musl
  check_languages
  need "gcc-aarch64-linux-gnu libc6-dev-arm64-cross" compiles aarch64-linux-gnu-gcc
  need clang-22 compiles clang-22
  need qemu-user command -v qemu-aarch64
}
check_lint() {
  check_test
  need clang-tidy-22 command -v clang-tidy-22
  need shellcheck command -v shellcheck
  check_node
}
check_sources() { # This is what it takes to build from Debian's source packages.
  need cmake test -x /usr/bin/cmake # packaging/cross-libs.sh needs this older one beside CMake 4.4.
  need dpkg-dev command -v dpkg-source
  need tcl command -v tclsh
  need debian-archive-keyring archives_known
}
check_windows() {
  CMAKE_FLAGS=-DMSG_MONGODB=OFF check_run
  check_sources
  need clang-22 compiles clang-22
  need g++-mingw-w64-x86-64-win32 compiles x86_64-w64-mingw32-g++-win32
}
check_macos() { # The build itself installs zig, from PyPI.
  CMAKE_FLAGS=-DMSG_MONGODB=OFF check_run
  check_sources
  check_python
  need lld-22 command -v ld64.lld-22
  need llvm-22 command -v llvm-objdump-22
}
check_linux() {
  check_demo
  check_sources
}
check_musl() {
  check_test
  check_linux
  need musl-tools compiles musl-gcc
}
check_wine() {
  check_windows
  need libcmocka-dev pkg-config --exists cmocka
  check_python
  need tzdata test -e /usr/share/zoneinfo/Europe/Berlin
  need "wine wine64" test -x /usr/bin/wine -a -x /usr/lib/wine/wine64
}
check_sid() {
  need debootstrap test -e /usr/sbin/debootstrap
  need util-linux command -v unshare
}
check_ci() {
  check_lint
  check_bindings
  need clang-22 compiles clang-22
  need libclang-rt-22-dev links clang-22 -fsanitize=address
  need clang-format-14 formats
  need mold command -v ld.mold
  need llvm-22 command -v llvm-symbolizer-22 # The sanitizers' reports take their function names from it.
  check_windows
}

case $goal in
run | demo | browser | test | test-all | bench | lint | dist | bindings | drivers | packages | windows | macos | musl | wine | sid | ci) "check_${goal/-/_}" ;;
*) echo "usage: install-deps.sh run|demo|browser|test|test-all|bench|lint|dist|bindings|drivers|packages|windows|macos|musl|wine|sid|ci" >&2 && exit 2 ;;
esac
((${#missing[@]} + ${#wanted[@]})) || exit 0

root=()
[[ $(id -u) == 0 ]] || root=(sudo)
line="${root[*]} apt-get install -y --no-install-recommends ${missing[*]} ${wanted[*]}"
unable() {
  echo "$*" >&2
  ((${#missing[@]} == 0)) || exit 1
  echo "going on without MongoDB" >&2
  exit 0
}
command -v apt-get >/dev/null || unable "missing (Debian's package names): ${missing[*]} ${wanted[*]}"
((${#root[@]} == 0)) || sudo -n true 2>/dev/null || unable "missing packages; run:  ${line# }"
echo "installing: ${missing[*]} ${wanted[*]}"
quietly=$(dirname "$0")/quietly.sh
"$quietly" "Reading the package lists" "${root[@]}" apt-get update -q
unpacked=$(mktemp -d)
trap 'rm -rf "$unpacked"' EXIT
# take_program PACKAGE PATH: installing this package would start a server, so only one program is taken from it.
take_program() {
  [[ " ${missing[*]} " == *" $1 "* ]] || return 0
  read -ra missing <<<"${missing[*]/$1/}"
  (cd "$unpacked" && apt-get download -q "$1" && dpkg-deb -x "$1"_*.deb .)
  "${root[@]}" install "$unpacked$2" /usr/local/bin/
}
take_program prometheus /usr/bin/promtool
take_program nats-server /usr/sbin/nats-server
"$quietly" Installing "${root[@]}" env DEBIAN_FRONTEND=noninteractive \
  apt-get install -yq --no-install-recommends "${missing[@]}" "${wanted[@]}"
