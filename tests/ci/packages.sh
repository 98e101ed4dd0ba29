#!/usr/bin/env bash
# packages.sh [STEP...]: builds the packages, installs them outside the checkout as a user would, and
# runs tests/packages/ on both stores. Without arguments it runs `prepare test`. The steps of
# `prepare` can be repeated singly. The step `bindings` builds no package: it tests the code of the
# Python and Node.js packages with build/msg.so. Third-party builds and the results are kept
# in $MSG_CACHE.
set -euo pipefail
cd "$(dirname "$0")/../.."
export MSG_CACHE=${MSG_CACHE:-/var/cache/sqlite-msg}
cache=$MSG_CACHE/packages
work=$cache/work-$(cksum <<<"$PWD" | cut -d ' ' -f 1)
jdbc=3.50.3.0
python=${MSG_PYTHON:-/usr/bin/python3}
frameworks=('django~=5.2' 'django-tasks~=0.12' gunicorn 'sqlalchemy~=2.0' 'alembic~=1.13' 'celery~=5.7' 'rich~=15.0'
  'Flask~=3.1' 'waitress~=3.0' tzdata 'sentry-sdk~=3.1' 'opentelemetry-sdk~=1.46' 'watchfiles~=1.0' mypy django-stubs
  aiosqlite gevent greenlet fastapi uvicorn auditwheel)
better_sqlite3=12
suite=tests/packages

# make dist, pip and npm compile the same sources in folders below $work. ccache makes that one job.
export CMAKE_C_COMPILER_LAUNCHER=ccache CCACHE_BASEDIR=$work CCACHE_DIR=$MSG_CACHE/ccache
export CC=gcc CMAKE_GENERATOR=Ninja # The commands must be the same, and pip and npm choose differently.
export npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false

# A git repository of the working tree, including changes that are not committed.
step_snapshot() {
  rm -rf "$work"
  mkdir -p "$work"/{source,bin,tmp}
  git ls-files -z --cached --others --exclude-standard |
    tar -c --null --ignore-failed-read -T - | tar -x -C "$work/source"
  git -C "$work/source" init --quiet --initial-branch=main
  git -C "$work/source" add --all
  git -C "$work/source" -c user.name=test -c user.email=test@localhost commit --quiet -m Snapshot
}

# What the Python and Node.js tests import. better-sqlite3 compiles its own SQLite, unoptimised.
step_frameworks() {
  [[ -x $cache/venv/bin/pip ]] || "$python" -m venv "$cache/venv"
  "$cache/venv/bin/pip" install --quiet --no-compile "${frameworks[@]}"
  # With PYTHONDONTWRITEBYTECODE set, each process of a test would otherwise compile its framework.
  "$cache/venv/bin/python" -m compileall -q -j 0 "$cache/venv/lib"
  mkdir -p "$cache/node"
  if ! (cd "$cache/node" && node -e 'require("better-sqlite3")(":memory:")' 2>/dev/null); then
    rm -rf "$cache/node/node_modules"
    CFLAGS=-O0 CXXFLAGS=-O0 npm_config_build_from_source=true \
      npm_config_nodedir=$(node -p 'path.resolve(process.execPath, "../..")') \
      npm install --prefix "$cache/node" "better-sqlite3@$better_sqlite3"
  fi
}

# The other drivers use the system's SQLite where they can.
step_examples() {
  [[ -e $cache/sqlite-jdbc-$jdbc.jar ]] || mvn --batch-mode --quiet dependency:copy \
    -Dartifact="org.xerial:sqlite-jdbc:$jdbc" -DoutputDirectory="$cache"
  ln -sf "$cache/sqlite-jdbc-$jdbc.jar" "$work/bin/sqlite-jdbc.jar"
  javac -cp "$work/bin/sqlite-jdbc.jar" -d "$work/bin" examples/java/Orders.java
  (cd examples/go &&
    GOCACHE=$cache/go CGO_CFLAGS=-O0 go build -buildvcs=false -tags libsqlite3 -o "$work/bin/orders-go")
  cargo build --quiet --manifest-path "$work/source/examples/rust/Cargo.toml" --target-dir "$cache/cargo"
  cp "$cache/cargo/debug/orders" "$work/bin/orders-rust"
}

# install_packages FOLDER PIP_SOURCE NPM_SOURCE: makes an application folder with both packages.
install_packages() {
  local app=$work/$1
  rm -rf "$app"
  "$python" -m venv --without-pip "$app/venv"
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
    -DCMAKE_SYSTEM_PROCESSOR=aarch64 -DCMAKE_C_COMPILER=aarch64-linux-gnu-gcc -DCMAKE_SYSROOT="$sysroot" \
    -DCMAKE_BUILD_TYPE=None -DMSG_MONGODB=ON -DMSG_TESTS=OFF -DMSG_WERROR=ON
  ninja --quiet -C "$work/aarch64" msg
}

step_prepare() {
  tests/ci/install-deps.sh packages
  run snapshot frameworks examples dist shells git aarch64
}

# run_tests BUILD NAME_PART...: BUILD is the folder that has tests/bin/host_admin for mongod.py.
# Each part has a process and a database of its own, and fails if it names no test. The tests wait
# for much of their time, so two parts run at once on each core.
run_tests() {
  # shellcheck disable=SC2016 # The inner shell expands these variables.
  printf '%s\n' "${@:2}" | MSG_PACKAGES=$work MSG_BUILD=$1 MONGOC_DISABLE_SHM=1 \
    /usr/bin/python3 tests/support/mongod.py run -- xargs -n 1 -P "${JOBS:-$((2 * $(nproc)))}" bash -c '
      output=$("$MSG_PACKAGES/built/venv/bin/python" -m unittest discover -v -s "$1" -k "$2" 2>&1)
      status=$?
      printf "\n== %s\n%s\n" "$2" "$output"
      ((status == 0)) && [[ $output != *"Ran 0 tests"* ]]' bash "$suite"
}

# run_tests_except BUILD REGEX...: runs every test in tests/packages whose name matches no REGEX.
run_tests_except() {
  local found parts
  found=$(MSG_PACKAGES=$work MSG_BUILD=$1 "$work/built/venv/bin/python" tests/ci/package-parts.py "${@:2}")
  mapfile -t parts <<<"$found"
  run_tests "$1" "${parts[@]}"
}

# $MSG_PACKAGE_TESTS selects tests by a part of their name.
step_test() {
  local mongoc
  read -ra mongoc < <(pkg-config --silence-errors --cflags --libs mongoc2 ||
    pkg-config --cflags --libs libmongoc-1.0)
  mkdir -p "$work/tests/bin"
  cc tests/mongo/host_admin.c -o "$work/tests/bin/host_admin" "${mongoc[@]}"
  if [[ -n ${MSG_PACKAGE_TESTS:-} ]]; then
    run_tests "$work" "$MSG_PACKAGE_TESTS"
  else
    run_tests_except "$work"
  fi
}

# Copies the code of both packages and the built library to where pip and npm would put them.
copy_packages() {
  local site node
  rm -rf "$work"
  "$python" -m venv --without-pip "$work/built/venv"
  site=$(echo "$work"/built/venv/lib/*/site-packages)
  cp -R bindings/python/sqlite_msg "$site"
  cp -R build/msg.so sql "$site/sqlite_msg"
  node=$work/built/node_modules/sqlite-msg
  mkdir -p "$node"
  cp -R --parents package.json bindings/node "$node"
  install -D build/msg.so "$(node -p 'require(process.argv[1]).LIBRARY' "$node/bindings/node/library.js")"
  link_frameworks "$work/built"
  "$python" -m compileall -q "$site/sqlite_msg" # pip does this too.
}

step_bindings() {
  tests/ci/install-deps.sh bindings
  run frameworks
  local work=$cache/bindings-${work##*-}
  copy_packages
  # The first three need `make dist` or another language, and the others are too slow for the gate.
  run_tests_except "$PWD/build" \
    'test_(targets|linux)\.' \
    'test_install\.(?!.*has_the_sql_scripts)' \
    'test_examples\.(?!.*(sqlalchemy|blocks_of_the_manual))' \
    'test_steps_kill\..*test_slow' \
    'test_django\.MongoDB\.(?!test_the_contract)'
}

# Runs tests/drivers with build/msg.so. $MSG_PACKAGE_TESTS selects tests by a part of their name.
step_drivers() {
  tests/ci/install-deps.sh drivers
  run frameworks
  local tools suite=tests/drivers files=(tests/drivers/test_*.py)
  tools=$(tests/ci/drivers.sh)
  local work=$tools/work-${work##*-} # Node.js finds the npm packages in the folder above.
  copy_packages
  rm "$work/built/node_modules/better-sqlite3" # That one is built for another Node.js.
  files=("${files[@]##*/}")
  [[ -z ${MSG_PACKAGE_TESTS:-} ]] || files=("$MSG_PACKAGE_TESTS")
  # Prisma's command would otherwise download its schema engine and look for updates.
  PATH=$tools/node/bin:$tools/node_modules/.bin:$PATH PYTHONPATH=$PWD/tests/packages \
    PRISMA_SCHEMA_ENGINE_BINARY=/bin/false CHECKPOINT_DISABLE=1 run_tests "$PWD/build" "${files[@]%py}"
}

# Installs both packages from the git URL with $MSG_PYTHON and the Node.js on the PATH, beside the
# newest frameworks. It leaves out the tests that need `make dist` or another language, and takes
# host_admin from build-ci-newest.
step_newest() {
  local work=$cache/newest-${work##*-} frameworks=("${frameworks[@]%~=*}") better_sqlite3=latest
  local cache=$work/frameworks # The snapshot empties $work, so each run takes the newest versions.
  export CCACHE_BASEDIR=$work
  run snapshot frameworks
  install_packages built "git+file://$work/source" "git+file://$work/source"
  run_tests_except "$PWD/build-ci-newest" \
    'test_(targets|linux)\.' \
    'test_install\.(?!.*a_source_install)' \
    'test_examples\.(?!.*(sqlalchemy|from_the_wheel|from_the_tarball))'
}

# Tests the dashboard in Chromium, with the code of the Python package and build/msg.so.
step_browser() {
  tests/ci/install-deps.sh browser
  packaging/venv.sh build 'Flask~=3.1' 'waitress~=3.0' 'selenium~=4.25'
  mkdir -p build/browser/built
  MSG_PACKAGES=$PWD/build/browser MSG_BUILD=$PWD/build MONGOC_DISABLE_SHM=1 /usr/bin/python3 tests/support/mongod.py run -- \
    build/venv/bin/python -m unittest discover -v -s tests/packages -p browser.py
}

run() {
  local step start
  for step; do
    declare -F "step_$step" >/dev/null || { echo "There is no step '$step'." >&2 && exit 2; }
    start=$SECONDS
    "step_$step"
    echo "packages: $step took $((SECONDS - start)) s"
  done
}

(($#)) || set -- prepare test
run "$@"
