#!/usr/bin/env bash
# make-test.sh BUILD test|test-all: tests the extension and then the packages, even if the extension's
# tests fail. The last lines say what was left out and what failed.
set -euo pipefail
flags=(-LE '^slow$') packages=local
[[ $2 == test ]] || flags=() packages=all
failed=()
tests/ci/run-tests.sh "$1" "${flags[@]}" || failed+=("tests of the extension, which ctest lists above")
no_mongodb=$(sed -n 's/^NO MONGODB: //p' "$1/Testing/Temporary/LastTest.log")
MSG_BUILD=$1 tests/ci/packages.sh "$packages" || failed+=("tests of the packages")

[[ $2 != test ]] || echo "LEFT OUT: the slow tests of the extension. \`make test-all\` runs them."
[[ -z $no_mongodb ]] || echo "LEFT OUT: the tests of the extension on MongoDB: $no_mongodb"
if ((${#failed[@]})); then
  printf 'FAILED: %s.\n' "${failed[@]}" >&2
  exit 1
fi
echo "All tests that ran have passed."
