#!/usr/bin/env bash
# packages.sh [STEP...]: builds the packages, installs them outside the checkout as a user would, and
# runs tests/packages/ on both stores. Without arguments it runs `prepare test`. The steps of
# `prepare` can be repeated singly. The steps from `local` to `embedding` build no package: they test
# the code of the Python and Node.js packages with the extension in $MSG_BUILD.
# $MSG_PACKAGE_TESTS chooses tests by their names. Third-party builds are kept in $MSG_CACHE.
set -euo pipefail
cd "$(dirname "$0")/../.."
export MSG_CACHE=${MSG_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/sqlite-msg}
cache=$MSG_CACHE/packages
work=$cache/work-$(cksum <<<"$PWD" | cut -d ' ' -f 1)
jdbc=org.xerial:sqlite-jdbc:3.55.0.0
hikari=(com.zaxxer:HikariCP:7.1.0 org.slf4j:slf4j-{api,nop}:2.0.20)
frameworks=('django~=6.1' gunicorn 'sqlalchemy~=2.1' 'alembic~=1.21' 'celery~=5.7' 'rich~=15.0' 'Flask~=3.1'
  'waitress~=3.1' tzdata 'sentry-sdk~=3.1' 'opentelemetry-sdk~=1.46' 'watchfiles~=1.3' mypy django-stubs
  aiosqlite gevent greenlet fastapi uvicorn auditwheel)
better_sqlite3=13
pnpm=12
no_node="Node.js 26 or newer is missing, or npm could not install better-sqlite3."
suite=tests/packages
build=$(realpath -m "${MSG_BUILD:-build}")
library=$build/tests/msg.so # The tests control the clock of this build.
server=(python3 tests/support/mongod.py run --)
without=(--without={dist,source}) # A copy of the code cannot run the tests with these needs.
read -ra chosen <<<"${MSG_PACKAGE_TESTS:-}"

# make dist, pip and npm compile the same sources in folders below $work. ccache makes that one job.
export CMAKE_C_COMPILER_LAUNCHER=ccache CCACHE_BASEDIR=$work CCACHE_DIR=$MSG_CACHE/ccache
export CC=gcc CMAKE_GENERATOR=Ninja # The commands must be the same, and pip and npm choose differently.
export npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false

# Makes $work/source a git repository of the working tree, including changes that are not committed.
copy_source() {
  mkdir "$work/source"
  git ls-files -z --cached --others --exclude-standard |
    tar -c --null --ignore-failed-read -T - | tar -x -C "$work/source"
  git -C "$work/source" init --quiet --initial-branch=main
  git -C "$work/source" add --all
  git -C "$work/source" -c user.name=test -c user.email=test@localhost commit --quiet -m Snapshot
}

step_snapshot() {
  rm -rf "$work"
  mkdir -p "$work"/{bin,tmp}
  copy_source
}

# The next two functions install what the tests import. They need no network once they have succeeded.
install_frameworks() (
  mkdir -p "$cache" && exec 9>"$cache/venv.lock" && flock 9
  local wanted
  wanted="$(python3 --version) ${frameworks[*]}"
  [[ $(cat "$cache/venv/installed" 2>/dev/null) != "$wanted" ]] || exit 0
  echo "Installing the Python frameworks for the tests into $cache/venv."
  python3 -m venv --clear "$cache/venv" && "$cache/venv/bin/pip" install --quiet --no-compile "${frameworks[@]}" &&
    echo "$wanted" >"$cache/venv/installed"
)

install_better_sqlite3() (
  mkdir -p "$cache/node" && cd "$cache/node" && exec 9>lock && flock 9
  node -e 'process.exit(+(parseInt(process.versions.node) < 26))' 2>/dev/null || exit 1
  [[ $(cat installed 2>/dev/null) != "$better_sqlite3" ]] || exit 0
  npm install --loglevel=error --prefix "$PWD" "better-sqlite3@$better_sqlite3" && echo "$better_sqlite3" >installed
)

step_frameworks() {
  install_frameworks
  install_better_sqlite3 || { echo "$no_node" >&2 && exit 1; }
}

# class_path GROUP:NAME:VERSION...: fetches the jars that the cache lacks, and prints their paths.
class_path() (
  mkdir -p "$cache" && exec 9>"$cache/jars.lock" && flock 9
  local artifact name jars=() IFS=:
  for artifact; do
    name=${artifact#*:}
    jars+=("$cache/${name/:/-}.jar")
    [[ -e ${jars[-1]} ]] ||
      mvn --batch-mode --quiet dependency:copy -Dartifact="$artifact" -DoutputDirectory="$cache" >&2 || exit 1
  done
  echo "${jars[*]}"
)

# Builds the Java example, and the Go and Rust programs that load the extension.
# The other drivers use the system's SQLite where they can.
build_examples() {
  local jar programs=$work/source/tests/packages/programs
  jar=$(class_path "$jdbc")
  ln -sf "$jar" "$work/bin/sqlite-jdbc.jar"
  javac -cp "$work/bin/sqlite-jdbc.jar" -d "$work/bin" "$work/source/examples/java/Orders.java"
  (cd "$programs/go" &&
    GOCACHE=$cache/go CGO_CFLAGS=-O0 go build -buildvcs=false -tags libsqlite3 -o "$work/bin/orders-go")
  cargo build --quiet --manifest-path "$programs/rust/Cargo.toml" --target-dir "$cache/cargo"
  cp "$cache/cargo/debug/orders" "$work/bin/orders-rust"
}

# install_packages FOLDER PIP_SOURCE NPM_SOURCE: makes an application folder with both packages.
install_packages() {
  local app=$work/$1
  rm -rf "$app"
  python3 -m venv --without-pip "$app/venv"
  TMPDIR=$work/tmp SKBUILD_BUILD_DIR=build-pip \
    "$cache/venv/bin/pip" --python "$app/venv/bin/python" install --quiet "$2"
  npm install --prefix "$app" --cache "$work/tmp/npm" "$3"
  link_frameworks "$app"
}

link_frameworks() {
  ln -s "$cache/node/node_modules/better-sqlite3" "$1/node_modules/"
  "$cache/venv/bin/python" -c 'import site; print(site.getsitepackages()[0])' \
    >"$(echo "$1"/venv/lib/*/site-packages)/frameworks.pth"
}

step_dist() {
  local dist=$work/source/dist
  make --no-print-directory -C "$work/source" dist
  install_packages built "$dist"/*manylinux*.whl "$dist"/*.tgz
  npm install --loglevel=error --prefix "$work/pnpm" "pnpm@$pnpm"
  dpkg-deb --extract "$dist"/*.deb "$work/deb"
  mkdir -p "$work/tarball"
  tar -xf "$dist"/*-linux-"$(uname -m)".tar.gz --strip-components=1 -C "$work/tarball"
}

# The prebuilt Linux libraries are tested in an sqlite3 for musl, and in one on the oldest supported glibc.
step_shells() {
  local libc libs sysroot
  for libc in glibc musl; do
    libs=$(tests/ci/cross-test-libs.sh "linux-$libc")
    ln -sf "$libs/bin/sqlite3" "$work/bin/sqlite3-$libc"
  done
  # shellcheck source=tests/ci/conda.sh
  . tests/ci/conda.sh
  sysroot=$(cached "$MSG_CACHE/glibc-2.28" conda "$MSG_CACHE/glibc-2.28" 'sysroot_linux-64=2.28')
  ln -sfn "$sysroot/x86_64-conda-linux-gnu/sysroot/lib64" "$work/glibc"
}

step_git() { install_packages git "git+file://$work/source" "git+file://$work/source"; }

step_aarch64() {
  local sysroot
  sysroot=$(tests/ci/arm64-sysroot.sh)
  ln -sfn "$sysroot" "$work/sysroot"
  PKG_CONFIG_SYSROOT_DIR=$sysroot PKG_CONFIG_LIBDIR=$sysroot/usr/lib/aarch64-linux-gnu/pkgconfig \
    cmake -S "$work/source" -B "$work/aarch64" -G Ninja --log-level=NOTICE -DCMAKE_SYSTEM_NAME=Linux \
    -DCMAKE_SYSTEM_PROCESSOR=aarch64 -DCMAKE_C_COMPILER=clang-22 -DCMAKE_C_COMPILER_TARGET=aarch64-linux-gnu \
    -DCMAKE_C_COMPILER_EXTERNAL_TOOLCHAIN=/usr -DCMAKE_SYSROOT="$sysroot" \
    -DCMAKE_BUILD_TYPE=None -DMSG_MONGODB=ON -DMSG_TESTS=OFF -DMSG_WERROR=ON
  ninja --quiet -C "$work/aarch64" msg
}

step_prepare() {
  tests/ci/install-deps.sh packages
  run snapshot frameworks dist shells git aarch64
}

# run_tests FLAG...: runs the chosen tests of $suite on the packages in $work. The flags are those of package_tests.py.
run_tests() (
  # The tests start thousands of processes. Each module is compiled once, and only the frameworks' bytecode is kept.
  export PYTHONDONTWRITEBYTECODE='' PYTHONPYCACHEPREFIX=$MSG_CACHE/packages/pycache
  trap 'rm -rf "$PYTHONPYCACHEPREFIX$work"' EXIT
  MSG_PACKAGES=$work MSG_BUILD=$build MONGOC_DISABLE_SHM=1 "${server[@]}" "$work/built/venv/bin/python" \
    tests/ci/package_tests.py --suite="$suite" --times="$MSG_CACHE/packages/times-$step.json" \
    ${MSG_SUMMARY:+"--summary=$MSG_SUMMARY"} "$@" "${chosen[@]}"
)

step_test() {
  local mongoc
  read -ra mongoc < <(pkg-config --silence-errors --cflags --libs mongoc2 ||
    pkg-config --cflags --libs libmongoc-1.0)
  mkdir -p "$work/tests/bin"
  cc tests/mongo/host_admin.c -o "$work/tests/bin/host_admin" "${mongoc[@]}"
  build_examples
  build=$work run_tests --without={clock,slow}
}

copy_node_package() {
  local node=$work/built/node_modules/sqlite-msg
  mkdir -p "$node"
  cp -R --parents package.json bindings/node "$node"
  [[ ${without[*]} == *node* ]] ||
    install -D "$library" "$(node -p 'require(process.argv[1]).LIBRARY' "$node/bindings/node/library.js")"
}

# copy_packages FOLDER: makes $work a temporary folder there, and copies the code of both packages to where
# pip and npm would put it. They get $library as their extension.
copy_packages() {
  local site
  work=$(mktemp -d "$1/msg-packages-XXXXXX")
  trap 'rm -rf "$work"' EXIT
  python3 -m venv --without-pip "$work/built/venv"
  site=$(echo "$work"/built/venv/lib/*/site-packages)
  cp -R bindings/python/sqlite_msg "$site"
  cp -R "$library" sql "$site/sqlite_msg"
  copy_node_package
  link_frameworks "$work/built"
}

# go_without WHAT: reports what the tests cannot use here. In CI that is an error.
go_without() {
  echo "NOT AVAILABLE: $1" >&2
  [[ ${MSG_REQUIRE_PACKAGES:-} != 1 ]] || exit 1
}

# test_checkout FLAG...: runs tests on a copy of the packages' code.
test_checkout() {
  if ! install_frameworks; then
    go_without "The Python frameworks could not be installed. That needs Python 3.15 and access to PyPI."
    echo "LEFT OUT: all package tests, because their frameworks are missing." | tee -a "${MSG_SUMMARY:-/dev/null}"
    return "${#chosen[@]}" # It is an error if the caller asked for particular tests.
  fi
  if ! install_better_sqlite3; then
    go_without "$no_node"
    without+=(--without=node)
  fi
  copy_packages "${TMPDIR:-/tmp}"
  run_tests "${without[@]}" "$@"
}

step_local() {
  ((${#chosen[@]})) || without+=(--without=slow)
  server=(env -u MSG_TEST_MONGODB_URI)
  test_checkout --without=mongodb "$@"
}

# The next three steps divide the tests of the step `all` among them.
step_quick() { step_all --part=quick --without=slow; }

step_rest() { step_all --part=rest --without=slow; }

step_slow() { test_checkout --only=slow; }

step_usual() { step_all --without=slow; }

step_all() {
  if [[ ! -x $build/tests/bin/host_admin ]] || ! python3 tests/support/mongod.py fetch >/dev/null; then
    go_without "There is no MongoDB server, or the extension was built without libmongoc."
    without+=(--without=mongodb) server=(env -u MSG_TEST_MONGODB_URI)
  fi
  test_checkout "$@"
}

# Runs tests/distant in real time, and prints their figures. The classes mostly wait, so many run at once.
step_distant() {
  local status=0
  suite=tests/distant library=$build/msg.so server=(python3 tests/distant/server.py)
  run frameworks
  copy_packages "${TMPDIR:-/tmp}"
  PYTHONPATH=$(printf '%s:' "$PWD"/tests/{packages,hosts,mongo,sql})$PWD/tests/support MSG_SO=$library \
    JOBS=${JOBS:-8} run_tests || status=$?
  [[ ! -e $work/figures ]] || sort "$work/figures"
  return "$status"
}

# Runs tests/drivers on a copy of the packages, beside the other drivers and their tools.
step_drivers() {
  tests/ci/install-deps.sh drivers
  run frameworks
  local tools
  tools=$(tests/ci/drivers.sh)
  MSG_DATA_TOOLS=$(tests/ci/data-tools.sh)
  MSG_JARS=$(class_path "$jdbc" "${hikari[@]}")
  export MSG_DATA_TOOLS MSG_JARS
  copy_packages "$tools"                       # Node.js finds the npm packages in the folder above.
  rm "$work/built/node_modules/better-sqlite3" # Prisma needs another version.
  PATH=$tools/node_modules/.bin:$PATH
  # Prisma's command would otherwise download its schema engine and look for updates.
  export PRISMA_SCHEMA_ENGINE_BINARY=/bin/false CHECKPOINT_DISABLE=1
  suite=tests/drivers
  PYTHONPATH=$(printf '%s:' "$PWD"/tests/packages/{node,workers})$PWD/tests/packages run_tests
}

# Builds and runs the programs in C, Go and Rust.
step_embedding() {
  tests/ci/install-deps.sh drivers
  run frameworks
  copy_packages "${TMPDIR:-/tmp}"
  copy_source
  export JOBS=1 # Each build needs all cores.
  suite=tests/embedding
  PYTHONPATH=$PWD/tests/packages run_tests
}

# Installs both packages from the git URL beside the newest frameworks, and runs the examples
# on them. The other tests run on a copy of the code.
step_newest() {
  work=$cache/newest-${work##*-} frameworks=("${frameworks[@]%~=*}") better_sqlite3=latest
  local cache=$work/frameworks # The snapshot empties $work, so each run takes the newest versions.
  export CCACHE_BASEDIR=$work
  run snapshot frameworks
  install_packages built "git+file://$work/source" "git+file://$work/source"
  chosen=(from_the_wheel from_the_tarball a_source_install)
  run_tests
  read -ra chosen <<<"${MSG_PACKAGE_TESTS:-}"
  test_checkout --without=slow
}

# Tests the dashboard and examples/bus in Chromium, with the code of both packages and $MSG_BUILD/msg.so.
step_browser() {
  tests/ci/install-deps.sh browser
  install_better_sqlite3 || { echo "$no_node" >&2 && exit 1; }
  packaging/venv.sh "$build" 'Flask~=3.1' 'waitress~=3.1' 'selenium~=4.51' fastapi uvicorn
  work=$build/browser library=$build/msg.so
  rm -rf "$work"
  copy_node_package
  ln -s "$cache/node/node_modules/better-sqlite3" "$work/built/node_modules/"
  MSG_PACKAGES=$work MSG_BUILD=$build MONGOC_DISABLE_SHM=1 PYTHONPATH=$PWD/tests/packages "${server[@]}" \
    "$build/venv/bin/python" -m unittest discover -v -s tests/packages/dashboard -p 'browser*.py' "${chosen[@]/#/-k}"
}

run() {
  local step start
  for step; do
    declare -F "step_$step" >/dev/null || { echo "There is no step '$step'." >&2 && exit 2; }
    start=$SECONDS
    ("step_$step")
    echo "packages: $step took $((SECONDS - start)) s"
  done
}

(($#)) || set -- prepare test
run "$@"
