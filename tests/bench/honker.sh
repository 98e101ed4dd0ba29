#!/usr/bin/env bash
# honker.sh VENV VERSION: installs honker's wheel into the Python environment VENV. The wheel's copy of SQLite needs
# glibc 2.38, which Debian 12 lacks. Python's library takes its place, so all products also run on the same SQLite.
set -euo pipefail
packages=$("$1/bin/python" -c 'import site; print(site.getsitepackages()[0])')
"$1/bin/pip" install --quiet --disable-pip-version-check --upgrade --only-binary=:all: \
  --platform "manylinux_2_38_$(uname -m)" --target "$packages" "honker==$2"
module=$("$1/bin/python" -c 'import _sqlite3; print(_sqlite3.__file__)')
ln -sf "$(ldd "$module" | awk '/libsqlite3/ { print $3 }')" "$packages"/honker.libs/libsqlite3-*
