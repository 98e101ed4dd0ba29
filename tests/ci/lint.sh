#!/usr/bin/env bash
# lint.sh [FILE...]: run clang-tidy, ruff, shellcheck and actionlint on the given files, or on all files,
# and mypy and tsc on those that are not tests. Files that existed in version 0.1.0 are exempt.
# If one of them is in the Python package, import-linter checks the layers in pyproject.toml.
# The first use installs pinned versions of ruff, mypy, import-linter, tsc and actionlint into $MSG_CACHE.
set -euo pipefail
released=38603b4
# mypy reads the types of those in the second line.
python_tools=(ruff==0.17.8 mypy==2.5.0 import-linter==2.18
  rich==15.0.0 Flask==3.1.3 SQLAlchemy==2.1.11 aiosqlite==0.22.1 fastapi==0.171.0)
node_tools=(typescript@7.1.2 @types/node@26.6.13 @types/better-sqlite3@9.6.0)
actionlint_version=1.7.12
workflows='^\.github/workflows/.*\.ya?ml$'

root=$(cd "$(dirname "$0")/../.." && pwd)
files=$(cd "$root" && tests/ci/new-files.sh "$released")
if (($#)); then
  given=$(find "$@" -type f -exec realpath --relative-to="$root" {} +)
  files=$(grep -Fx "$given" <<<"$files" || true)
fi
cd "$root"
cache=${MSG_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/sqlite-msg}
tools=$cache/lint-$(cksum <<<"${python_tools[*]} ${node_tools[*]}" | cut -d ' ' -f 1)

# install_tools python|node: install that set of tools unless it is complete already.
install_tools() (
  mkdir -p "$tools/$1"
  exec 9>"$tools/$1.lock"
  flock 9
  [[ ! -e $tools/$1.done ]] || exit 0
  if [[ $1 == python ]]; then
    python3 -m venv "$tools/python"
    "$tools/python/bin/pip" install --quiet --no-compile --only-binary=:all: "${python_tools[@]}"
  else
    npm install --loglevel=error --no-audit --no-fund --ignore-scripts --prefix "$tools/node" "${node_tools[@]}"
  fi
  touch "$tools/$1.done"
)

# choose PATTERN [EXCEPT]: put the matching files into `chosen`, and fail if there are none.
choose() {
  mapfile -t chosen < <(grep -E "$1" <<<"$files" | grep -vE "${2:-^$}")
  ((${#chosen[@]}))
}

# tidy RECORDS FILE FLAG...: run clang-tidy, unless the file has passed and neither it nor a header has changed since.
tidy() {
  local record=$1/${2//\//-} sources
  if ! sha256sum --check --status "$record" 2>/dev/null; then
    touch "$work/${record##*/}.start"
    clang-tidy-22 --quiet "$2" -- "${@:3}" "-Wp,-MD,$work/${record##*/}"
    mapfile -t sources < <(sed '1s/^[^:]*://; s/\\$//' "$work/${record##*/}" | xargs realpath --relative-base=.)
    [[ -n $(find "${sources[@]}" -newer "$work/${record##*/}.start") ]] || sha256sum "${sources[@]}" >"$record"
  fi
  touch "$record"
}

# fail TOOL: notes that a tool has found something. The C files are checked in another process.
fail() { echo "$1" >>"$work/failed"; }

lint_c() {
  local mongoc flags macro records
  # Explicit flags also cover headers and files that belong to no CMake target.
  mongoc=$(pkg-config --exists mongoc2 && echo mongoc2 || echo libmongoc-1.0)
  read -ra flags <<<"$(pkg-config --cflags sqlite3 libpcre2-8 cmocka "$mongoc" | sed -E 's/(^| )-I/ -isystem /g')"
  flags+=(-xc -std=c23 -fno-caret-diagnostics -I. -Isrc -Itests -Ibindings/c -D_GNU_SOURCE -DMSG_HAVE_MONGODB=1)
  for macro in MSG_VERSION MSG_SO_PATH BENCH_PYTHON BENCH_PEERS BENCH_NODE BENCH_MONGOD BENCH_BUILD; do
    flags+=("-D$macro=\"lint\"")
  done
  records=$cache/tidy/$({ echo "${flags[@]}" && clang-tidy-22 --version && cat .clang-tidy tests/.clang-tidy; } |
    sha256sum | cut -c 1-16)
  mkdir -p "$records"
  find "$cache/tidy" -type f -mtime +29 -delete
  export work && export -f tidy
  printf '%s\n' "${chosen[@]}" |
    xargs -P "$(nproc)" -I {} bash -o pipefail -euc 'tidy "$@"' bash "$records" {} "${flags[@]}" || fail clang-tidy
}

work=$(mktemp -d)
trap 'wait; rm -rf "$work"' EXIT
if choose '\.[ch]$'; then lint_c; fi & # The other tools use only one core.
c_process=$!
if choose '\.sh$'; then
  shellcheck --external-sources --source-path=SCRIPTDIR "${chosen[@]}" || fail shellcheck
fi
if choose "$workflows"; then
  MSG_CACHE=$cache
  # shellcheck source=tests/ci/conda.sh
  . tests/ci/conda.sh
  actionlint=$cache/actionlint-$actionlint_version
  cached "$actionlint" conda "$actionlint" "actionlint==$actionlint_version" >/dev/null
  "$actionlint/bin/actionlint" -oneline "${chosen[@]}" || fail actionlint
fi
if choose '\.pyi?$'; then
  install_tools python
  "$tools/python/bin/ruff" check --quiet --no-cache --output-format=concise "${chosen[@]}" || fail ruff
fi
if choose '\.pyi?$' '^(tests|bindings/python)/'; then
  # One run for each folder, because scripts in different folders may have the same module name.
  while read -r folder; do
    choose "^${folder#.}/?[^/]*\.pyi?$"
    "$tools/python/bin/mypy" --no-error-summary --cache-dir="$tools/mypy-linux" "${chosen[@]}" || fail mypy
  done < <(dirname "${chosen[@]}" | sort -u)
fi
if choose '^bindings/python/.*\.pyi?$'; then
  for platform in linux win32 darwin; do
    "$tools/python/bin/mypy" --no-error-summary --platform "$platform" --cache-dir="$tools/mypy-$platform" \
      "${chosen[@]}" || fail "mypy-$platform"
  done
  report=$(PYTHONPATH=bindings/python "$tools/python/bin/lint-imports" --no-cache) || {
    echo "$report"
    fail import-linter
  }
fi
if choose '\.[cm]?[jt]s$' '^tests/'; then
  install_tools node
  modules=$tools/node/node_modules
  while read -r project; do
    "$modules/.bin/tsc" -p "$project" --skipLibCheck --typeRoots "$modules/@types" || fail tsc
  done < <(git ls-files --cached --others --exclude-standard '*tsconfig.json' ':!tests')
fi

wait "$c_process"
if [[ -e $work/failed ]]; then
  echo "lint: findings from $(xargs <"$work/failed")" >&2
  exit 1
fi
echo "lint: no findings in $(grep -cE -e "$workflows" -e '\.([ch]|sh|pyi?|[cm]?[jt]s)$' <<<"$files") new files"
