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
compiles() { echo "#include <stdio.h>" | "$1" -x c -fsyntax-only -; }
links() { echo "int main(void){return 0;}" | "$1" -x c "$2" -o /dev/null -; }
mongoc_found() { pkg-config --exists mongoc2 || pkg-config --exists 'libmongoc-1.0 >= 1.23'; }
archives_known() { [[ -n $(apt-get indextargets 'Origin: Debian') ]]; } # If not, an update follows.
formats() { [[ $(clang-format-14 --version) == *"version 14."* ]]; }

check_run() {
  need "gcc libc6-dev" compiles gcc
  need make command -v make
  need cmake command -v cmake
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
  need python3 test -x /usr/bin/python3
  need python3-croniter /usr/bin/python3 -c 'import croniter'
  need tzdata test -e /usr/share/zoneinfo/Europe/Berlin
  need python3-venv /usr/bin/python3 -c 'import ensurepip'
  ! command -v npm >/dev/null || need g++ command -v g++ # npm compiles better-sqlite3 for the tests.
  want openssl command -v openssl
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
  need python3-venv /usr/bin/python3 -c 'import ensurepip'
}
check_browser() {
  check_bindings
  need chromium command -v chromium
  need chromium-driver command -v chromedriver
}
check_dist() {
  check_run
  need python3-venv /usr/bin/python3 -c 'import ensurepip'
  need npm command -v npm
  check_linux
  check_windows
  check_macos
  need file command -v file
}
check_bindings() {
  check_run
  need python3-venv /usr/bin/python3 -c 'import ensurepip'
  need npm command -v npm
  need ccache command -v ccache
  need g++ command -v g++
}
check_drivers() {
  check_bindings
  check_sources
  need golang-go command -v go
  need "cargo rust-clippy" cargo clippy --version
  need rustfmt cargo fmt --version
  need "ruby ruby-sqlite3 ruby-activerecord" ruby -rsqlite3 -ractive_record -e ''
  need rubocop command -v rubocop
  need "php-cli php-sqlite3" php -r 'new SQLite3(":memory:");'
  need php-codesniffer command -v phpcs
  need default-jdk-headless command -v javac
  need maven command -v mvn
}
check_packages() {
  check_dist
  check_bindings
  check_musl
  need golang-go command -v go
  need cargo command -v cargo
  need default-jdk-headless command -v javac
  need maven command -v mvn
  need "gcc-aarch64-linux-gnu libc6-dev-arm64-cross" compiles aarch64-linux-gnu-gcc
  need qemu-user command -v qemu-aarch64
}
check_lint() {
  check_test
  need clang-tidy-14 command -v clang-tidy-14
  need shellcheck command -v shellcheck
  need npm command -v npm
}
check_sources() { # This is what it takes to build from Debian's source packages.
  need dpkg-dev command -v dpkg-source
  need tcl command -v tclsh
  need debian-archive-keyring archives_known
}
check_windows() {
  CMAKE_FLAGS=-DMSG_MONGODB=OFF check_run
  check_sources
  need g++-mingw-w64-x86-64-win32 compiles x86_64-w64-mingw32-g++-win32
}
check_macos() { # The build itself installs zig, from PyPI.
  CMAKE_FLAGS=-DMSG_MONGODB=OFF check_run
  check_sources
  need python3-venv /usr/bin/python3 -c 'import ensurepip'
  need lld-14 command -v ld64.lld-14
  need llvm-14 command -v llvm-objdump-14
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
  need python3 test -x /usr/bin/python3
  need tzdata test -e /usr/share/zoneinfo/Europe/Berlin
  need "wine wine64" test -x /usr/bin/wine -a -x /usr/lib/wine/wine64
}
check_sid() {
  need debootstrap test -e /usr/sbin/debootstrap
  need util-linux command -v unshare
}
check_newest() {
  check_test
  check_bindings
}
check_ci() {
  check_lint
  check_bindings
  need clang-14 compiles clang-14
  need libclang-rt-14-dev links clang-14 -fsanitize=address
  need clang-format-14 formats
  need llvm-14 command -v llvm-symbolizer-14 # The sanitizers' reports take their function names from it.
  check_windows
}

case $goal in
run | demo | browser | test | test-all | bench | lint | dist | bindings | drivers | packages | windows | macos | musl | wine | sid | newest | ci) "check_${goal/-/_}" ;;
*) echo "usage: install-deps.sh run|demo|browser|test|test-all|bench|lint|dist|bindings|drivers|packages|windows|macos|musl|wine|sid|newest|ci" >&2 && exit 2 ;;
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
