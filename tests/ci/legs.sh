# shellcheck shell=bash
# Runs the legs that .ci/run defines as the functions leg_NAME and prepare_NAME, and records in
# $MSG_CACHE/passed which of them have passed on which working tree.

# Prints one hash of the names, modes and contents of all files that git does not ignore, whether
# or not they are committed. It includes the variables that choose tests, servers or compilers,
# so that a part of a leg never counts as the whole.
tree_hash() (
  index=$(mktemp -d)/index
  trap 'rm -rf "${index%/*}"' EXIT
  git ls-files -z --cached --others --exclude-standard |
    GIT_INDEX_FILE=$index git update-index -z --add --remove --info-only --stdin || exit
  {
    GIT_INDEX_FILE=$index git ls-files --stage
    env | sed -nE '/^MSG_(REPORTS|DURATIONS)=/d; /^(MSG_\w+|FEATURE|NODE_CASE|SQLITE3|BUILD|CC|CFLAGS|CMAKE_FLAGS)=/p' | sort
  } | sha256sum | cut -c 1-16
)

# Removes the records of each working tree on which no leg has passed for 30 days.
remove_old_records() {
  # Another run may be removing the same folders.
  find "$MSG_CACHE/passed" -mindepth 1 -maxdepth 1 -mtime +29 -exec rm -rf {} + 2>/dev/null || true
}

# run_leg LEG: sets `result`. Do not call it in a condition, where bash would ignore the leg's errors.
run_leg() {
  local status
  printf '\n===== %s =====\n' "$1"
  set +e
  (
    set -e
    if declare -F "prepare_$1" >/dev/null; then "prepare_$1"; fi
    "leg_$1"
  )
  status=$?
  set -e
  result=ok
  ((status == 0)) || result="FAILED ($status)"
}

# run_legs RESUME LEG...: runs the legs, prints their summary and exits. If RESUME is `true`, it
# skips those that have passed on this working tree.
run_legs() {
  local resume=$1 leg start tree record result summary=() notes=() failed=0
  MSG_REPORTS=$(mktemp) # tests/ci/run-tests.sh collects the sanitizer reports of failed tests here.
  MSG_DURATIONS=$(mktemp) # The tests of the current leg append their times here.
  durations=$(mktemp)
  export MSG_REPORTS MSG_DURATIONS
  trap 'rm -f "$MSG_REPORTS" "$MSG_DURATIONS" "$durations"' EXIT
  remove_old_records
  for leg in "${@:2}"; do
    start=$SECONDS record=
    # The leg `deps` always runs, because it depends on the machine. Without git, nothing is recorded.
    if [[ $leg != deps ]] && tree=$(tree_hash); then record=$MSG_CACHE/passed/$tree/$leg; fi
    if $resume && [[ -s $record ]]; then
      summary+=("$(printf '%-15s' "$leg")skipped, because it passed on the working tree $tree $(<"$record")")
      echo "----- ${summary[-1]}"
      continue
    fi
    rm -f "$record"
    : >"$MSG_DURATIONS"
    run_leg "$leg"
    sed "s/\$/ in $leg/" "$MSG_DURATIONS" >>"$durations"
    summary+=("$(printf '%-15s%-14s%4d s' "$leg" "$result" $((SECONDS - start)))")
    echo "----- ${summary[-1]}"
    if [[ $result != ok ]]; then
      failed=1
      [[ $leg != deps ]] || break
    elif [[ -n $record && $(tree_hash) == "$tree" ]]; then
      mkdir -p "${record%/*}"
      echo "on $(date +%F), in $((SECONDS - start)) s" >"$record"
    elif [[ -n $record ]]; then
      notes+=("The working tree changed during the leg $leg, so --resume will run that leg again.")
    fi
  done
  cat "$MSG_REPORTS"
  printf '%s\n' '' '===== summary =====' "${summary[@]}" "$(printf '%-29s%4d s' total "$SECONDS")" "${notes[@]}"
  "$(dirname "${BASH_SOURCE[0]}")/slowest.sh" "$durations"
  exit "$failed"
}
