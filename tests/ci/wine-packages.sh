#!/usr/bin/env bash
# wine-packages.sh DLL: tests the code of the Python and Node.js packages with conda-forge's Python
# and Node.js for Windows. Run it through `wine.sh run`. The downloads are kept in $MSG_CACHE.
set -euo pipefail
dll=$(realpath "$1")
cd "$(dirname "$0")/../.."
# shellcheck source=tests/ci/debian.sh
. tests/ci/debian.sh
tests/ci/install-deps.sh bindings
root=$PWD
app="$(dirname "$dll")/application é"

download() {
  /usr/bin/python3 -m venv installer
  installer/bin/pip install --quiet --only-binary=:all: 'py-rattler==0.28.*'
  CONDA_SUBDIR=win-64 installer/bin/python "$root/tests/support/conda.py" "$PWD/conda" 'python 3.12.*' 'nodejs 22.*'
  installer/bin/pip install --quiet --no-compile --target site-packages tzdata
  npm install --loglevel=error --no-audit --no-fund --ignore-scripts --prefix . better-sqlite3@13
  rm -rf installer conda.cache
}
tools=$(cached "$MSG_CACHE/wine-packages-$(declare -f download | cksum | cut -d ' ' -f 1)" download)

export WINEPATH=Z:$tools/conda/Library/bin
unset TZDIR PYTHONPATH PYTHONDONTWRITEBYTECODE
wine winecfg -v win10 2>/dev/null

# Under Wine, Python cannot write to a file of Linux, and Node.js cannot write to a pipe of Linux.
python() { wine "$@" </dev/null 2>&1 | tr -d '\r'; }

rm -rf "$app"
mkdir -p "$app/node_modules/sqlite-msg"
python "$tools/conda/python.exe" -m venv --without-pip "Z:$app/venv"
cp -R bindings/python/sqlite_msg "$tools/site-packages/tzdata" "$app/venv/Lib/site-packages"
cp "$dll" "$app/venv/Lib/site-packages/sqlite_msg"
cp -R --parents package.json bindings/node "$app/node_modules/sqlite-msg"
cp -R "$tools/node_modules/better-sqlite3" "$app/node_modules"
install -D -t "$app/node_modules/sqlite-msg/bindings/node/native/win32-x64/lib" "$dll"
cp tests/packages/test_platforms.py tests/packages/{node.test.js,node_driver.js} "$app"
# shellcheck disable=SC2016 # The backquotes are Markdown.
awk '/^```$/ && inside { exit } inside; /^```python$/ { inside = 1 }' README.md >"$app/readme.py"
cd "$app"

python venv/Scripts/python.exe readme.py | tee readme.log
grep -qF "[('tea',)]" readme.log
python venv/Scripts/python.exe -m unittest -v test_platforms
trap 'cat node.log' EXIT
# These cases need POSIX signals, MongoDB, a VFS of Unix, or sh.
left_out='a signal (lets|stops)|misuse is refused|the same VFS|a missing library'
MSG_TARGETS=local SQLITE_USE_URI=1 wine "$tools/conda/node.exe" --test-reporter=spec --test-skip-pattern="$left_out" \
  node.test.js </dev/null >node.log 2>&1
