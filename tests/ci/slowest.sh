#!/usr/bin/env bash
# slowest.sh FILE: prints the line of a summary that names the five slowest tests. Each line of FILE has
# a test's seconds and its name. The start and the end of the server are no tests.
set -euo pipefail
sed -E '/ mongo\.(start|stop)( |$)/d' "$1" | LC_ALL=C sort -rn |
  awk 'NR <= 5 { printf "%s %s (%.0f s)", NR == 1 ? "SLOWEST:" : ",", substr($0, length($1) + 2), $1 } END { if (NR) print "." }'
