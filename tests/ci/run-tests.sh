#!/usr/bin/env bash
# run-tests.sh BUILD CTEST_FLAG...: runs the chosen tests of a build, and fails if there are none.
# $JOBS overrides how many run at once. Often only the end of a log is kept, so the first sanitizer
# report of each failed test is printed again at the end, or appended to the file $MSG_REPORTS.
# The results are in BUILD/Testing/results.xml, and each test's time is appended to $MSG_DURATIONS.
set -euo pipefail
cores=$(getconf _NPROCESSORS_ONLN)
status=0
results=$(realpath -m "$1/Testing/results.xml")
mkdir -p "${results%/*}" && : >"$results"
ctest --test-dir "$1" --output-on-failure --no-tests=error --no-label-summary --output-junit "$results" \
  -j "${JOBS:-$((cores < 4 ? 3 * cores : 12))}" "${@:2}" || status=$?
sed -nE 's/^\s*<testcase name="([^"]+)".* time="([0-9.]+)".*/\2 \1/p' "$results" >>"${MSG_DURATIONS:-/dev/null}"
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
