#!/usr/bin/env bash
# Unpacks Debian's arm64 builds of SQLite, PCRE2 and libmongoc into $MSG_CACHE and prints the folder.
# apt runs with a private state, so the packages of this machine are not touched.
set -euo pipefail
packages=(libmongoc-dev libpcre2-dev libsqlite3-dev sqlite3)
sysroot=${MSG_CACHE:-/var/cache/sqlite-msg}/sysroot-arm64-$(cksum <<<"${packages[*]}" | cut -d ' ' -f 1)

if [[ ! -d $sysroot ]]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work/lists/partial" "$work/archives/partial" "$sysroot.new"
  touch "$work/status"
  apt=(apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64
    -o Dir::State::Lists="$work/lists" -o Dir::State::status="$work/status" -o Dir::Cache="$work"
    -o Acquire::Languages=none -o APT::Sandbox::User="$(id -un)")
  "${apt[@]}" update >&2
  "${apt[@]}" install --download-only --no-install-recommends "${packages[@]}" >&2
  for package in "$work"/archives/*.deb; do
    dpkg-deb --extract "$package" "$sysroot.new"
  done
  # An absolute link would point out of the sysroot.
  find "$sysroot.new" -type l -lname '/*' | while read -r link; do
    ln -sfn "$sysroot$(readlink "$link")" "$link"
  done
  mv "$sysroot.new" "$sysroot"
fi
echo "$sysroot"
