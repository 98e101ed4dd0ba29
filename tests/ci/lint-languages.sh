#!/usr/bin/env bash
# lint-languages.sh: run gofmt, go vet, rustfmt, clippy, rubocop, php -l and phpcs on the Go, Rust, Ruby and PHP files.
# Files that existed in version 0.1.0 are exempt. This is apart from lint.sh because the gate needs none of these languages.
set -euo pipefail
cd "$(dirname "$0")/../.."
files=$(tests/ci/new-files.sh 38603b4)
mapfile -t go_files < <(grep '\.go$' <<<"$files")
mapfile -t ruby_files < <(grep '\.rb$' <<<"$files")
mapfile -t php_files < <(grep '\.php$' <<<"$files")
# The tests of tests/drivers build with the same cache and flags.
export GOCACHE=${MSG_CACHE:-/var/cache/sqlite-msg}/drivers/go CGO_CFLAGS=-O0
export CARGO_TARGET_DIR=${MSG_CACHE:-/var/cache/sqlite-msg}/drivers/cargo
PKG_CONFIG_PATH=$(realpath "${MSG_BUILD:-build}") # The Go package needs sqlite-msg.pc.
export PKG_CONFIG_PATH

failed=()
gofmt -d "${go_files[@]}" | diff /dev/null - || failed+=(gofmt)
while read -r folder; do
  go vet -C "$folder" -tags libsqlite3 . || failed+=(go-vet)
done < <(dirname "${go_files[@]}" | sort -u)
for crate in {bindings,examples}/rust/Cargo.toml; do
  cargo fmt --manifest-path "$crate" --check || failed+=(rustfmt)
  CC='ccache gcc' cargo clippy --quiet --manifest-path "$crate" --all-targets --all-features -- -D warnings ||
    failed+=(clippy)
done
rubocop --config tests/ci/rubocop.yml --cache false --format quiet "${ruby_files[@]}" || failed+=(rubocop)
for file in "${php_files[@]}"; do
  php -d display_errors=stderr -l "$file" >/dev/null || failed+=(php)
done
phpcs -q --standard=tests/ci/phpcs.xml "${php_files[@]}" || failed+=(phpcs)

if ((${#failed[@]})); then
  echo "lint-languages: findings from ${failed[*]}" >&2
  exit 1
fi
echo "lint-languages: no findings in the crates and in $((${#go_files[@]} + ${#ruby_files[@]} + ${#php_files[@]})) new files"
