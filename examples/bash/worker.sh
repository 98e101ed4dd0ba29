#!/usr/bin/env bash
# Runs a command for each job of a topic, with the job's value on its standard input.
# The exit status 0 finishes the job, and any other retries it. See docs/languages/shell.md.
set -euo pipefail
(($# >= 3)) || { echo "Usage: $0 FILE TOPIC COMMAND [ARGUMENT...]" >&2 && exit 2; }
file=$1 pattern=$2
shift 2
type -P -- "$1" >/dev/null || { echo "The command $1 was not found." >&2 && exit 2; }

# The value goes through a file, because bash would change some bytes and arguments have a size limit.
value_file=$(mktemp)
trap 'rm -f "$value_file"' EXIT
stopping=false
trap 'stopping=true' TERM

# One sqlite3 process stays open, so that the extension renews the lease while the command runs.
coproc SQLITE {
  trap '' TERM
  exec "${SQLITE3:-sqlite3}" -batch -bail -init /dev/null -list -cmd '.timeout 60000' "$file"
}

# Runs a statement and sets `row` to its last row, which may be empty. An SQL error ends the worker.
query() {
  local line
  row=
  printf '%s;\n.print end\n' "$1" >&"${SQLITE[1]}"
  while IFS= read -r line; do
    [[ $line != end ]] || return 0
    row=$line
  done <&"${SQLITE[0]}"
  exit 1
}

quote() { printf "'%s'" "${1//\'/\'\'}"; }

query "SELECT load_extension($(quote "${MSG_SO:-build/msg}"))"
query "SELECT msg_open() IS NOT NULL"
claim="SELECT id, token, attempts, writefile($(quote "$value_file"), value), replace(topic, char(10), ' ')
       FROM msg_claim($(quote "$pattern"), 1, NULL, '1s') WHERE renew = 1"

until $stopping; do
  query "$claim"
  [[ -n $row ]] || continue
  IFS='|' read -r id token attempt size _ <<<"$row"
  topic=${row#*|*|*|*|}
  if [[ -z $size || $size -ne $(wc -c <"$value_file") ]]; then
    query "SELECT msg_release('$id', '$token', NULL, 1)"
    echo "The value of job $id could not be written to $value_file." >&2
    exit 1
  fi
  if JOB_ID=$id JOB_TOPIC=$topic JOB_ATTEMPT=$attempt env -- "$@" <"$value_file"; then
    query "SELECT msg_ack('$id', '$token')"
  else
    query "SELECT msg_retry('$id', 'The command exited with status $?.', '$token')"
  fi
  [[ $row == 1 ]] || echo "Job $id was cancelled or taken over while its command ran." >&2
done
echo .quit >&"${SQLITE[1]}"
wait
