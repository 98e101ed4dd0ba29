#!/usr/bin/env bash
# The demonstration of `make run-mongodb` delivers each message once, and does so on MongoDB.
# test-labels: slow
set -euo pipefail

output=$(bash "$MSG_SOURCE/sql/examples/run-mongodb.sh" 2>&1) || { echo "$output" && exit 1; }
grep '^Done: [0-9]* messages, each exactly once' <<<"$output"
grep -F "msg_open('env:MSG_TARGET')" <<<"$output"
grep '^  ok  *direct message received by atlas  *hello$' <<<"$output"
# The length of the report's path depends on the build folder.
if grep -v '^Report: ' <<<"$output" | LC_ALL=C.UTF-8 grep -E '^.{101}'; then
  echo "FAILED: these lines are wider than 100 columns" && exit 1
fi
