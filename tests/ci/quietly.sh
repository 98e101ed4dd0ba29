#!/usr/bin/env bash
# quietly.sh TITLE COMMAND...: shows the command's progress in one line on stderr, followed by the
# compiler's warnings. The whole output appears only if the command fails.
set -euo pipefail
lines_per_dot=15
log=$(mktemp)
trap 'rm -f "$log"' EXIT

print_dots() {
  local lines=0
  while read -r _; do
    ((++lines % lines_per_dot)) || printf .
  done
}

exec >&2
printf '%s ...' "$1"
status=0
# The command gets no input, because nobody would see its questions.
"${@:2}" </dev/null 2>&1 | tee "$log" | print_dots || status=$?
if ((status == 0)); then
  echo " done in $SECONDS s"
  grep -aE '^[^:]+:[0-9]+:[0-9]+: warning: ' "$log" || true
else
  echo " FAILED"
  cat "$log"
fi
exit "$status"
