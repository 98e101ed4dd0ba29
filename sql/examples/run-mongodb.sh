#!/usr/bin/env bash
# Runs the demonstration of run.sh on a temporary MongoDB server (`make run-mongodb`).
# MSG_BUILD is the build directory; the other variables are those of run.sh.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

if [[ ${1:-} != --server-started ]]; then
  exec python3 -B "$here/../../tests/support/mongod.py" run -- bash "$0" --server-started
fi
DEMO_TARGET=${MSG_TEST_MONGODB_URI/\/\?//demo?} exec bash "$here/run.sh"
