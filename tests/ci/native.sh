#!/usr/bin/env bash
# native.sh [STEP...]: builds the extension without MongoDB in build-ci-native, and runs the tests
# that are portable. Without arguments it runs `deps build test python`.
#
# It is written for Debian and Ubuntu, for macOS with Homebrew and Apple's bash 3.2, and for Windows
# in the UCRT64 shell of MSYS2. There, $MSG_PYTHON must name a Python from python.org.
# $CMAKE_FLAGS adds to the flags of the build.
set -euo pipefail
cd "$(dirname "$0")/../.."
build=$PWD/build-ci-native
programs=(test_contract_local_file test_contract_local_memory test_ext_processes)
tests='^(contract\.local_.*|ext\.processes|sql\.(examples|schema))$'

case $(uname -s) in
Linux)
  system=linux library=msg.so venv_python=bin/python
  sqlite3=sqlite3 python=python3
  ;;
Darwin)
  system=macos library=msg.dylib venv_python=bin/python
  homebrew=$(brew --prefix)/opt
  sqlite3=$homebrew/sqlite/bin/sqlite3 python=$homebrew/python@3.15/bin/python3.15
  PATH=$homebrew/gnu-sed/libexec/gnubin:$PATH # The SQL tests use \b, which Apple's sed lacks.
  ;;
MINGW*)
  system=windows library=msg.dll venv_python=Scripts/python.exe
  build=$(cygpath --mixed "$build")
  sqlite3=$build/sqlite3.sh python=python
  [[ -z ${MSG_PYTHON:-} ]] || MSG_PYTHON=$(cygpath "$MSG_PYTHON")
  ;;
*) echo "native.sh does not support $(uname -s)." >&2 && exit 2 ;;
esac

step_deps() {
  local formula
  case $system in
  linux) CMAKE_FLAGS=-DMSG_MONGODB=OFF tests/ci/install-deps.sh test ;;
  macos)
    for formula in bash cmake cmocka gnu-sed ninja pcre2 pkgconf python@3.15 sqlite; do
      [[ -e $homebrew/$formula ]] || brew install "$formula"
    done
    ;;
  windows)
    pacman --sync --needed --noconfirm diffutils "$MINGW_PACKAGE_PREFIX"-{cmake,cmocka,gcc,ninja,pcre2,pkgconf,sqlite3}
    ;;
  esac
}

# Warnings are not errors here, because these compilers change without notice.
step_build() {
  # shellcheck disable=SC2086 # CMAKE_FLAGS is a list of words.
  cmake -S . -B "$build" -G Ninja -DMSG_MONGODB=OFF -DMSG_SQLITE3="$sqlite3" ${CMAKE_FLAGS:-}
  cmake --build "$build" --target msg "${programs[@]}"
}

prepare_windows() {
  mkdir -p "${build%%/*}/tmp" # The C tests use /tmp, which means that folder of the current drive.
  # MSYS2 must not take SQL for a path, and the expected output has no carriage returns.
  cat >"$sqlite3" <<'SH'
#!/usr/bin/env bash
set -o pipefail
MSYS2_ARG_CONV_EXCL='*' sqlite3.exe "$@" 2>&1 | tr -d '\r'
SH
  chmod +x "$sqlite3"
}

# One test runs at a time, because on macOS a send wakes the waits of all databases in its folder.
step_test() {
  [[ $system != windows ]] || prepare_windows
  ctest --test-dir "$build" --output-on-failure --no-tests=error -j 1 -R "$tests"
}

step_python() {
  local interpreter=$build/venv/$venv_python packages=(tzdata) site
  [[ $system == windows ]] ||
    packages+=('celery~=5.7' 'django~=6.1' 'Flask~=3.1' 'rich~=15.0' 'waitress~=3.1')
  "${MSG_PYTHON:-$python}" -m venv --clear "$build/venv"
  "$interpreter" -m pip install --quiet --no-compile --disable-pip-version-check "${packages[@]}"
  site=$("$interpreter" -c 'import os, sysconfig; print(sysconfig.get_path("purelib").replace(os.sep, "/"), end="")')
  cp -R bindings/python/sqlite_msg "$site"
  cp -R "$build/$library" sql "$site/sqlite_msg"
  "$interpreter" -m unittest discover -v -s tests/packages/installation -p test_platforms.py
}

(($#)) || set -- deps build test python
for step; do
  declare -F "step_$step" >/dev/null || { echo "usage: native.sh [deps|build|test|python]..." >&2 && exit 2; }
  "step_$step"
done
