#!/usr/bin/env bash
# make-test.sh BUILD SET...: tests the extension and the packages, goes on after a failure, and ends
# with one summary. The set `quick` is tests/quick.txt, `rest` is what `make check` adds to it, and
# `all` is that of `make test-all`. With $FEATURE, the tests of that feature run instead, on both
# stores, and only the set `all` includes the slow ones. $MSG_TEST_LABEL narrows the set `rest` to a label.
set -euo pipefail
here=$(dirname "$0") build=$(realpath "$1")
sets=("${@:2}")
summary=$(mktemp) durations=$(mktemp) # The package tests append their lines to these files too.
trap 'cat "$durations" >>"${MSG_DURATIONS:-/dev/null}"; rm -f "$summary" "$durations"' EXIT
status=0

# test_extension TITLE CTEST_FLAG...
test_extension() {
  local results=$build/Testing/results.xml start=$SECONDS failed=
  # names STATUS: prints the tests with that status, apart from those that only provide the server.
  names() { sed -nE '/name="mongo\.(start|stop)".*"run"/d; s/^\s*<testcase name="([^"]+)".* status="'"$1"'".*/\1/p' "$results"; }
  MSG_DURATIONS=$durations tests/ci/run-tests.sh "$build" "${@:2}" || failed=yes status=1
  {
    echo "PASSED: $(names run | wc -l) $1 of the extension, in $((SECONDS - start)) s."
    [[ -z $failed ]] || echo "FAILED: $1 of the extension, whose output is above: $(names fail | xargs)"
    sed -n "s/^NO MONGODB: /LEFT OUT: the $1 of the extension on MongoDB: /p" "$build/Testing/Temporary/LastTest.log"
  } >>"$summary"
}

test_packages() {
  MSG_SUMMARY=$summary MSG_DURATIONS=$durations MSG_BUILD=$build tests/ci/packages.sh "$1" && return
  status=1
  echo "FAILED: the tests of the packages, whose output is above." >>"$summary"
}

test_set() {
  case $1 in
  quick)
    MSG_TEST_PART=quick test_extension "quick tests" -L '^(partly-)?quick$'
    next="This was the quick set. \`make check\` also runs the rest, and \`make test-all\` adds the slow tests."
    ;;
  rest)
    local left_out='quick|slow|repeat'
    [[ ${MSG_TEST_FULL:-} != 1 ]] || left_out='quick|slow'
    MSG_TEST_PART=rest test_extension "other tests" -LE "^($left_out)\$" ${MSG_TEST_LABEL:+-L "$MSG_TEST_LABEL"}
    next="\`make test-all\` also runs the slow tests, all repetitions, and each case on both stores."
    ;;
  all)
    test_extension tests
    next="\`.ci/run full\` also runs the sanitizers, the other platforms and the built packages."
    ;;
  *) echo "'$1' is not a set of tests. Give quick, rest or all." >&2 && exit 2 ;;
  esac
  test_packages "$1"
}

test_feature() {
  local extension packages flags=(-LE '^slow$') step=usual
  extension=$(python3 "$here/features.py" "$FEATURE" extension)
  packages=$(python3 "$here/features.py" "$FEATURE" packages)
  next="These were the tests of $FEATURE. \`make test-all FEATURE=$FEATURE\` adds its slow tests."
  [[ ${sets[*]} != all ]] || flags=() step=all next="These were all tests of $FEATURE."
  [[ -z $extension ]] || test_extension tests -R "$extension" "${flags[@]}"
  [[ -z $packages ]] || MSG_PACKAGE_TESTS=$packages test_packages "$step"
}

[[ ${sets[*]} != all ]] || export MSG_TEST_FULL=1
if [[ -n ${FEATURE:-} ]]; then
  test_feature
else
  for set in "${sets[@]}"; do test_set "$set"; done
fi

printf '\n===== summary of the tests =====\n'
cat "$summary"
"$here/slowest.sh" "$durations"
((status)) || echo "All tests that ran have passed."
echo "$next"
exit "$status"
