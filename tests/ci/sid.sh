#!/usr/bin/env bash
# sid.sh build, then sid.sh test:
# The tests in a Debian sid chroot: the newest SQLite, libmongoc (2.x), gcc and cmocka. Root
# only. The chroot is kept in $MSG_CACHE, upgraded before each use and made anew when that fails. No
# -Werror: a new compiler's new warnings are not ours to fix on its day.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
source=$(cd "$here/../.." && pwd)
cd "$source"
# shellcheck source=tests/ci/conda.sh
. tests/ci/conda.sh
root=$MSG_CACHE/sid
packages=(gcc libc6-dev make ninja-build pkgconf libsqlite3-dev sqlite3 libcmocka-dev python3 iso-codes
  tzdata ccache libpcre2-dev
  libmongoc-dev openssl) # for MongoDB, and its tests

mkdir -p "$MSG_CACHE"
exec 9>"$MSG_CACHE/sid.lock"
flock 9

fresh() {
  rm -rf --one-file-system "$root" "$root.new"
  debootstrap --variant=minbase sid "$root.new" "$(debian_mirror)" >"$MSG_CACHE/sid-debootstrap.log" 2>&1 ||
    { tail -20 "$MSG_CACHE/sid-debootstrap.log" && return 1; }
  mv "$root.new" "$root"
}
# Debootstrap does not ask whether a mirror is up to date, so neither do upgrades.
upgrade() {
  {
    chroot "$root" apt-get -o Acquire::Check-Valid-Until=false update -q &&
      chroot "$root" env DEBIAN_FRONTEND=noninteractive apt-get -yq full-upgrade &&
      chroot "$root" env DEBIAN_FRONTEND=noninteractive apt-get -yq install --no-install-recommends "${packages[@]}" &&
      chroot "$root" apt-get clean
  } >"$MSG_CACHE/sid-upgrade.log" 2>&1
}

# inside SCRIPT: in the chroot's /src, with the newest mongod. The mounts die with the namespace.
# CMake comes from conda-forge, because that of sid can be older than the build requires.
inside() {
  local mongod cmake
  cmake=$(cached "$MSG_CACHE/cmake-4.4" conda "$MSG_CACHE/cmake-4.4" cmake=4.4)
  mongod=$(MSG_TEST_MONGODB_VERSION=8.3 python3 "$source/tests/support/mongod.py" fetch)
  unshare --mount --pid --fork bash -euc '
    root=$1
    mount --bind "${2%/bin/mongod}" "$root/opt/mongodb"
    mount --bind "$4" "$root/opt/cmake"
    ln -sf /opt/cmake/bin/{cmake,ctest} "$root/usr/local/bin"
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
    mount --rbind /sys "$root/sys"
    mount -t tmpfs tmpfs "$root/tmp"
    exec chroot "$root" env -i -C /src PATH=/opt/mongodb/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
      HOME=/root LANG=C.UTF-8 CMAKE_C_COMPILER_LAUNCHER=ccache MSG_REQUIRE_MONGODB="${MSG_REQUIRE_MONGODB:-}" \
      MSG_TEST_FULL="${MSG_TEST_FULL:-}" \
      bash -euc "$3"
  ' bash "$root" "$mongod" "$1" "$cmake"
}

case ${1:-} in
build)
  if [[ ! -d $root ]] || ! upgrade; then
    fresh
    upgrade || { tail -20 "$MSG_CACHE/sid-upgrade.log" && exit 1; }
  fi
  rm -rf --one-file-system "$root/src"
  mkdir -p "$root/src" "$root"/opt/{mongodb,cmake}
  find "$source" -mindepth 1 -maxdepth 1 ! -name .git ! -name 'build*' -exec cp -Rt "$root/src" {} +
  echo "$source" >"$root/src/.checkout"
  inside 'gcc --version | head -1; cmake --version | head -1
    for library in sqlite3 libpcre2-8 cmocka mongoc2; do echo "$library $(pkg-config --modversion $library)"; done
    cmake -B build -G Ninja --log-level=NOTICE -DCMAKE_BUILD_TYPE=None -DCMAKE_C_FLAGS=-O1 >/dev/null
    ninja --quiet -C build -j "$(nproc)"'
  ;;
test)
  [[ $(<"$root/src/.checkout") == "$source" ]] || { echo "another checkout was built meanwhile" >&2 && exit 1; }
  # The tests of `make check` whose result a newer library or server can change, then the slow tests
  # that depend most on them.
  inside 'run() { tests/ci/run-tests.sh build "$@"; }
    run -LE "^slow$" -E "^(ci\.(walls|new_files|package_tests|scripts)|sql\.links|hosts\.cron|mongo\.(layouts|golden_layouts|ambiguous))"
    run -L "^slow$" -R "^(unit\.|ext\.|mongo\.(plans|lag|driver)$)"'
  ;;
*) echo "usage: sid.sh build|test" >&2 && exit 2 ;;
esac
