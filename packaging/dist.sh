#!/usr/bin/env bash
# Builds the wheel, the npm package, a .deb and a tarball into dist/, all from one compilation.
set -euo pipefail
cd "$(dirname "$0")/.."
tests/ci/install-deps.sh dist
build=$PWD/build-dist
dist=$PWD/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

tools=${MSG_CACHE:-$PWD/.cache}/dist-tools
[[ -x $tools/bin/pip ]] || /usr/bin/python3 -m venv "$tools"
PATH=$tools/bin:$PATH
pip install --quiet --no-compile auditwheel patchelf wheel 'scikit-build-core>=0.11'

# auditwheel copies PCRE2, libmongoc and the libraries that they need into the wheel.
pip wheel --quiet --no-build-isolation --config-settings build-dir="$build" --wheel-dir "$work" .
auditwheel repair --wheel-dir "$work/repaired" "$work"/*.whl
wheel unpack --dest "$work/unpacked" "$work"/repaired/*.whl
mv "$work"/unpacked/* "$work/wheel"
packaging/licenses.sh "$build/msg.so" "$work/wheel/sqlite_msg.libs"
mkdir "$work/out"
wheel pack --dest-dir "$work/out" "$work/wheel"

# The npm package carries the wheel's libraries, and the sources for all other platforms.
tar -xf "$work/$(npm pack --silent --pack-destination "$work")" -C "$work"
rm -rf "$work/package/bindings/node/native"
library=$(node -p 'require(process.argv[1]).LIBRARY' "$work/package/bindings/node/library.js")
install -D "$work/wheel/sqlite_msg/msg.so" "$library"
[[ ! -d $work/wheel/sqlite_msg.libs ]] || mv "$work/wheel/sqlite_msg.libs" "$(dirname "$library")/.."
(cd "$work/package" && npm pack --silent --pack-destination "$work/out")

cmake --build "$build" --target msg_static >/dev/null
cpack --config "$build/CPackConfig.cmake" -B "$work/cpack"

rm -rf "$dist"
mkdir "$dist"
mv "$work"/out/* "$work"/cpack/*.{deb,tar.gz} "$dist"
du -h "$dist"/*
