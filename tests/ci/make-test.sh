#!/usr/bin/env bash
# make-test.sh BUILD SET...: tests the extension and the packages, goes on after a failure, and ends
# with one summary. The set `quick` is tests/quick.txt, `rest` is what `make check` adds to it, and
# `all` is that of `make test-all`.
set -euo pipefail
build=$(realpath "$1")
MSG_SUMMARY=$(mktemp) # The package tests append their lines of the summary to this file.
trap 'rm -f "$MSG_SUMMARY"' EXIT
status=0

# test_extension TITLE CTEST_FLAG...
test_extension() {
  local results=$build/Testing/results.xml start=$SECONDS failed=
  # names STATUS: prints the tests with that status, apart from those that only provide the server.
  names() { sed -nE '/name="mongo\.(start|stop)".*"run"/d; s/^\s*<testcase name="([^"]+)".* status="'"$1"'".*/\1/p' "$results"; }
  mkdir -p "${results%/*}" && : >"$results"
  tests/ci/run-tests.sh "$build" --no-label-summary --output-junit "$results" "${@:2}" || failed=yes status=1
  {
    echo "PASSED: $(names run | wc -l) $1 of the extension, in $((SECONDS - start)) s."
    [[ -z $failed ]] || echo "FAILED: $1 of the extension, whose output is above: $(names fail | xargs)"
    sed -n "s/^NO MONGODB: /LEFT OUT: the $1 of the extension on MongoDB: /p" "$build/Testing/Temporary/LastTest.log"
  } >>"$MSG_SUMMARY"
}

test_packages() {
  MSG_SUMMARY=$MSG_SUMMARY MSG_BUILD=$build tests/ci/packages.sh "$1" && return
  status=1
  echo "FAILED: \`tests/ci/packages.sh $1\`, whose output is above." >>"$MSG_SUMMARY"
}

for set in "${@:2}"; do
  case $set in
  quick)
    MSG_TEST_PART=quick test_extension "quick tests" -L '^(partly-)?quick$'
    next="This was the quick set. \`make check\` also runs the rest, and \`make test-all\` adds the slow tests."
    ;;
  rest)
    MSG_TEST_PART=rest test_extension "other tests" -LE '^(quick|slow)$'
    next="\`make test-all\` also runs the slow tests, and all package tests on MongoDB."
    ;;
  all)
    test_extension tests
    next="\`.ci/run full\` also runs the sanitizers, the other platforms and the built packages."
    ;;
  *) echo "'$set' is not a set of tests. Give quick, rest or all." >&2 && exit 2 ;;
  esac
  test_packages "$set"
done

printf '\n===== summary of the tests =====\n'
cat "$MSG_SUMMARY"
((status)) || echo "All tests that ran have passed."
echo "$next"
exit "$status"
