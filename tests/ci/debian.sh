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
# COMMAND runs inside FOLDER, and its output is shown only if it fails. Do not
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

unpack_source() {
  dpkg-source --no-copy --extract "$1" unpacked
  mv unpacked/* .
}

# debian_source NAME [RELEASE]: prints a folder with the newest patched source of a package in that
# release of Debian, by default the machine's. If the archives list a version that they do not serve,
# the previous one is taken, unless MSG_REQUIRE_NEWEST is 1. apt runs with a private state, so this
# needs neither root nor a deb-src line.
debian_source() (
  set -e
  own=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
  release=${2:-$own}
  mkdir -p "$MSG_CACHE/apt-$release"/{lists/partial,parts}
  cd "$MSG_CACHE/apt-$release"
  exec 8>sources.lock
  flock 8
  apt=(-qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts="$PWD/parts"
    -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)")
  if [[ -z $(find . -maxdepth 1 -name versions -mmin -60) ]]; then
    debian_archives | sed -nE "s/ $own(-security)? main$/ $release\1 main/p" |
      sed 's|^|deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] |' >sources.list
    apt-get "${apt[@]}" --error-on=any update >&2
    /usr/lib/apt/apt-helper cat-file lists/*_Sources* |
      awk '/^Package: / { name = $2 } /^Version: / { print name, $2 }' >versions.new
    mv versions.new versions
  fi
  if [[ ${MSG_REQUIRE_NEWEST:-} == 1 ]] && ! grep -q -- '-security main$' sources.list; then
    echo "The sources would lack security updates. Add Debian's security archive to apt." >&2 && exit 1
  fi
  for version in $(sed -n "s/^$1 //p" versions | sort -urV); do
    folder=$MSG_CACHE/source-$1_${version#*:}
    if [[ -e $folder/.complete ]] || apt-get "${apt[@]}" source --download-only "$1=$version" &>download.log; then
      cached "$folder" unpack_source "$PWD/$1_${version#*:}.dsc"
      exit
    fi
    echo "The source of $1 $version cannot be downloaded, and older ones may lack security updates." >&2
    [[ ${MSG_REQUIRE_NEWEST:-} != 1 ]] || break
  done
  echo "There is no usable source of $1 for Debian $release. See $PWD/download.log." >&2
  exit 1
)

amalgamate() {
  "$1/configure" --disable-tcl
  make sqlite3.c sqlite3.h sqlite3ext.h shell.c
}

# Prints a folder with sqlite3.c, sqlite3.h, sqlite3ext.h and shell.c of Debian's SQLite.
debian_sqlite() {
  local source
  source=$(debian_source sqlite3)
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
