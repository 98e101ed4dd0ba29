#!/usr/bin/env bash
# run-tests.sh BUILD CTEST_FLAG...: runs the chosen tests of a build, and fails if there are none.
# $JOBS overrides how many run at once. Often only the end of a log is kept, so the first sanitizer
# report of each failed test is printed again at the end, or appended to the file $MSG_REPORTS.
set -euo pipefail
cores=$(getconf _NPROCESSORS_ONLN)
status=0
ctest --test-dir "$1" --output-on-failure --no-tests=error -j "${JOBS:-$((cores < 6 ? 2 * cores : 12))}" "${@:2}" ||
  status=$?
((status != 0)) || exit 0
[[ -z ${MSG_REPORTS:-} ]] || exec >>"$MSG_REPORTS"
awk '
  /^[0-9]+\/[0-9]+ Test: / { name = $3; report = ""; lines = ended = 0 }
  /^Test Failed\.$/ && lines { printf "\n===== sanitizer report of %s =====\n%s", name, report }
  /^<end of output>$/ { ended = 1 }
  !ended && (lines || /(WARNING|ERROR): [A-Za-z]+Sanitizer|: runtime error: /) {
    ended = /^SUMMARY: /
    if (++lines <= 80 || ended) report = report $0 "\n"
  }' "$1/Testing/Temporary/LastTest.log"
exit "$status"
