#!/usr/bin/env bash
# new-files.sh follows old files through moves and edits, and reports every other file.
set -euo pipefail
new_files=$(cd "$(dirname "$0")" && pwd)/new-files.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
export GIT_CONFIG_GLOBAL=/dev/null
commit() { git add -A && git -c user.name=test -c user.email=test@example.org commit -qm step; }

git init -q
mkdir sub
seq 100 199 >renamed.c && seq 200 299 >rewritten.c && seq 300 399 >unstaged.c && commit
base=$(git rev-parse HEAD)
mv renamed.c second.c && commit
seq 400 499 >second.c && commit
mv second.c sub/third.c && commit
rm rewritten.c && seq 500 599 >sub/rewritten.c && commit
seq 600 699 >renamed.c && seq 700 799 >new.c && commit
mv new.c sub/ && commit
mv unstaged.c sub/
seq 800 899 >untracked.c

diff <("$new_files" "$base") <(printf '%s\n' renamed.c sub/new.c untracked.c)
if "$new_files" 0123456 2>/dev/null; then
  echo "A missing commit was accepted." && exit 1
fi
