#!/usr/bin/env bash
# slowest.sh FILE: prints the line of a summary that names the five slowest tests. Each line of FILE has
# a test's seconds and its name.
set -euo pipefail
LC_ALL=C sort -rn "$1" |
  awk 'NR <= 5 { printf "%s %s (%.0f s)", NR == 1 ? "SLOWEST:" : ",", substr($0, length($1) + 2), $1 } END { if (NR) print "." }'
