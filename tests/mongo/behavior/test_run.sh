#!/usr/bin/env bash
# The demonstration of `make run-mongodb` delivers each message once, and does so on MongoDB.
# test-labels: slow
set -euo pipefail

output=$(bash "$MSG_SOURCE/sql/examples/run-mongodb.sh" 2>&1) || { echo "$output" && exit 1; }
grep '^Done: [0-9]* messages, each exactly once' <<<"$output"
grep -F "msg_open('env:MSG_TARGET')" <<<"$output"
