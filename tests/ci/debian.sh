# shellcheck shell=bash
# Sourced: what the machine's own apt configuration says about Debian, and Debian's source packages.

shopt -s inherit_errexit
MSG_CACHE=${MSG_CACHE:-/var/cache/sqlite-msg}

# Lines "URI RELEASE COMPONENT" of the Debian archives that apt uses here.
debian_archives() {
  local lines
  lines=$(apt-get indextargets --format '$(REPO_URI) $(RELEASE) $(COMPONENT)' \
    'Created-By: Packages' 'Origin: Debian' | sort -u)
  [[ -n $lines ]] || { echo "no Debian archive in apt's configuration, or no apt-get update yet" >&2 && return 1; }
  echo "$lines"
}

# The main archive's URI: the one that carries the release itself, not its updates.
debian_mirror() { debian_archives | awk '$2 !~ /-/ {print $1; exit}'; }

# cached FOLDER COMMAND...: prints FOLDER, after COMMAND has filled it unless an earlier run did.
# COMMAND runs inside FOLDER, and its output is shown only if it fails, or goes to descriptor 3. Do not
# call this function in a condition, where the shell would ignore the errors of COMMAND.
cached() (
  set -e
  folder=$1
  mkdir -p "$MSG_CACHE"
  exec 9>"$folder.lock"
  flock 9
  if [[ ! -e $folder/.complete ]]; then
    rm -rf "$folder"
    mkdir "$folder"
    cd "$folder"
    trap '[[ -e $folder/.complete ]] || tail -20 "$folder.log" >&3' EXIT
    exec 3>&2 4>&1 >"$folder.log" 2>&1
    "${@:2}"
    touch "$folder/.complete"
    exec >&4
  fi
  echo "$folder"
)

# unpack_source NAME VERSION: apt runs with a private state, so this needs neither root nor a
# deb-src line. If the archives do not serve VERSION, the newest one that they do serve is taken.
unpack_source() {
  local version
  local apt=(apt-get -q -o Dir::Etc::SourceList="$PWD/apt/sources.list" -o Dir::Etc::SourceParts="$PWD/apt/parts"
    -o Dir::State::Lists="$PWD/apt/lists" -o Dir::Cache="$PWD/apt" -o APT::Sandbox::User="$(id -un)")
  mkdir -p apt/lists/partial apt/parts
  debian_archives | sed 's|^|deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] |' >apt/sources.list
  cd apt || return
  "${apt[@]}" update
  for version in "$2" $(apt-cache "${apt[@]:1}" showsrc --only-source "$1" | sed -n 's/^Version: //p' | sort -rV); do
    ! "${apt[@]}" source "$1=$version" || break
  done
  cd .. || return
  mv apt/"$1"-*/* .
  rm -rf apt
  [[ $version == "$2" ]] || echo "The source of $1 $2 is not available, so $version is used." >&3
}

# debian_source PACKAGE: prints a folder with the patched source of an installed package.
debian_source() {
  local name version
  read -r name version < <(dpkg-query -W -f '${source:Package} ${source:Version}\n' "$1")
  cached "$MSG_CACHE/source-$name-$version" unpack_source "$name" "$version"
}

amalgamate() {
  "$1/configure" --disable-tcl
  make sqlite3.c sqlite3.h sqlite3ext.h shell.c
}

# Prints a folder with sqlite3.c, sqlite3.h, sqlite3ext.h and shell.c of Debian's SQLite.
debian_sqlite() {
  local source
  source=$(debian_source libsqlite3-dev)
  cached "$source-amalgamation" amalgamate "$source"
}

# Prints the compiler flags that give another build of SQLite the features of Debian's, one a line.
debian_sqlite_flags() {
  sqlite3 :memory: 'PRAGMA compile_options' | grep -E '^(ENABLE_|THREADSAFE=|MAX_|SECURE_DELETE)' | sed 's/^/-DSQLITE_/'
}

# install_sqlite_headers AMALGAMATION: fills include/, and describes it and lib/ to pkg-config.
install_sqlite_headers() {
  mkdir -p include lib/pkgconfig
  cp "$1/sqlite3.h" "$1/sqlite3ext.h" include
  cat >lib/pkgconfig/sqlite3.pc <<PC
Name: SQLite
Description: SQLite from Debian's source package
Version: $(sed -n 's/^#define SQLITE_VERSION  *"\(.*\)"/\1/p' include/sqlite3.h)
Libs: -L$PWD/lib -lsqlite3
Cflags: -I$PWD/include
PC
}
