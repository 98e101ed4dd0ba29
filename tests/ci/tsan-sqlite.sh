#!/usr/bin/env bash
# Builds Debian's own SQLite, from its source package, with ThreadSanitizer, into $MSG_CACHE, and
# prints the folder of its sqlite3.pc. Without it TSan sees races through SQLite that are none, and
# not those that are.
set -euo pipefail
. "$(dirname "$0")/debian.sh"
cc=${CC:-gcc}
version=$(dpkg-query -W -f '${source:Version}' libsqlite3-dev)

build() {
  local sqlite options
  sqlite=$(debian_sqlite)
  install_sqlite_headers "$sqlite"
  mapfile -t options < <(debian_sqlite_flags)
  options+=(-DHAVE_USLEEP) # Without it, every wait of a busy handler lasts a whole second.
  "$cc" -g1 -Og -fno-omit-frame-pointer -fsanitize=thread -fPIC -shared "${options[@]}" -Wl,-soname,libsqlite3.so.0 \
    "$sqlite/sqlite3.c" -o lib/libsqlite3.so.0 -lm -lpthread -ldl
  ln -s libsqlite3.so.0 lib/libsqlite3.so
}

prefix=$(cached "$MSG_CACHE/sqlite-tsan-$version-$("$cc" -dumpversion)-$(cksum <"$0" | cut -d ' ' -f 1)" build)
echo "$prefix/lib/pkgconfig"
