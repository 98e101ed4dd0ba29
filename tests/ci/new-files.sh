#!/usr/bin/env bash
# new-files.sh COMMIT: print the files of the working tree that did not exist at COMMIT under any
# name. Moves are followed commit by commit, so later edits do not make a moved file new.
set -euo pipefail
base=$1
if ! git cat-file -e "$base^{commit}" 2>/dev/null; then
  echo "new-files.sh: commit $base is missing; use a full clone (git fetch --unshallow)" >&2
  exit 1
fi
git() { command git -c core.quotePath=false -c diff.renameLimit=0 "$@"; }
{
  git ls-tree -r --name-only "$base" | sed 's/^/old\t/'
  git log --reverse --topo-order --format=tformat:end --name-status -M40% "$base..HEAD"
  echo end
  git diff --name-status -M40% HEAD
  git ls-files --others --exclude-standard | sed 's/^/A\t/'
  echo end
  git ls-files --cached --others --exclude-standard | sed 's/^/now\t/'
} | awk -F '\t' '
  function name(path) { sub(/.*\//, "", path); return path }
  $1 == "old" { old[$2] }
  $1 ~ /^R/ && $2 in old { delete old[$2]; old[$3] }
  # Git misses a move that rewrites most of the file. The unchanged file name identifies it.
  $1 == "D" && $2 in old { delete old[$2]; deleted[name($2)] }
  $1 == "A" { added[$2] }
  $1 == "end" {
    for (path in added) if (name(path) in deleted) old[path]
    delete added; delete deleted
  }
  $1 == "now" && !($2 in old) { print $2 }
' | while read -r file; do [[ ! -f $file ]] || echo "$file"; done | sort -u
