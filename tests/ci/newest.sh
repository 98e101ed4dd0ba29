#!/usr/bin/env bash
# newest.sh FOLDER: installs the newest Python, Node.js and SQLite of conda-forge anew, into
# FOLDER/python, FOLDER/node and FOLDER/sqlite. The downloads are kept in $MSG_CACHE.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/ci/conda.sh
. tests/ci/conda.sh

# Each program has an environment of its own. In a shared one, the solver settles a conflict between
# their libraries by taking a version that is years old.
rm -rf "$1"/{python,node,sqlite}
conda "$1/python" python libsqlite croniter
conda "$1/node" nodejs
conda "$1/sqlite" sqlite

"$1/python/bin/python" -c 'import sqlite3, sys; print("Python", sys.version.split()[0], "with SQLite", sqlite3.sqlite_version)'
echo "Node.js $("$1/node/bin/node" --version)"
echo "sqlite3 $("$1/sqlite/bin/sqlite3" :memory: 'SELECT sqlite_version()')"
