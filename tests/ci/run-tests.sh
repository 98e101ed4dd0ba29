#!/usr/bin/env bash
# run-tests.sh BUILD CTEST_FLAG...: runs the chosen tests of a build, and fails if there are none.
# $JOBS overrides how many run at once.
set -euo pipefail
cores=$(getconf _NPROCESSORS_ONLN)
exec ctest --test-dir "$1" --output-on-failure --no-tests=error -j "${JOBS:-$((cores < 6 ? 2 * cores : 12))}" "${@:2}"
