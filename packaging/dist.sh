#!/usr/bin/env bash
# Fills dist/ with a wheel and an archive for this machine, for macOS and for Windows, with a .deb,
# and with one npm package for all of them. Each target is compiled once.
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
wheel unpack --dest "$work/plain" "$work"/*.whl
plain=$(echo "$work"/plain/*)
version=${plain##*-}
rm "$plain/sqlite_msg/msg.so"

# The npm package carries the wheels' libraries, and the sources for all other platforms.
tar -xf "$work/$(npm pack --silent --pack-destination "$work")" -C "$work"
rm -rf "$work/package/bindings/node/native"
library=$(node -p 'require(process.argv[1]).LIBRARY' "$work/package/bindings/node/library.js")
install -D "$work/wheel/sqlite_msg/msg.so" "$library"
[[ ! -d $work/wheel/sqlite_msg.libs ]] || mv "$work/wheel/sqlite_msg.libs" "$(dirname "$library")/.."

# add_target TARGET FILE WHEEL_PLATFORM NODE_PLATFORM NODE_ARCH: packs a cross-built library.
add_target() {
  local built=$build-$1/$2 licenses=$build-$1/licenses name=sqlite-msg-$version-$1 library
  install -D -m 644 "$(packaging/cross-libs.sh "$1")/share/licenses/pcre2" "$licenses/libpcre2-8.txt"

  cp -R "$plain" "$work/$1"
  cp "$built" "$work/$1/sqlite_msg"
  install -D -m 644 -t "$work/$1/sqlite_msg.libs/licenses" "$licenses"/*
  sed -i "s/^Tag: .*/Tag: py3-none-$3/" "$work/$1"/*.dist-info/WHEEL
  wheel pack --dest-dir "$work/out" "$work/$1"

  library=$(node -p 'require(process.argv[1]).libraryFor(...process.argv.slice(2))' \
    "$work/package/bindings/node/library.js" "$4" "$5")
  install -D "$built" "$library"
  cp -R "$work/$1/sqlite_msg.libs" "$(dirname "$library")/.."

  mkdir "$work/$name"
  cp -R "$built" "$licenses" LICENSE README.md CHANGELOG.md docs sql "$work/$name"
  if [[ $4 == win32 ]]; then
    (cd "$work" && python -m zipfile -c "out/$name.zip" "$name")
  else
    tar -czf "$work/out/$name.tar.gz" --owner=0 --group=0 -C "$work" "$name"
  fi
}

add_windows() {
  tests/ci/install-deps.sh windows
  packaging/cross.sh windows-x86_64 "$build-windows-x86_64" -DCMAKE_BUILD_TYPE=Release
  x86_64-w64-mingw32-strip "$build-windows-x86_64/msg.dll"
  # The DLL also contains parts of the MinGW-w64 runtime.
  install -D -m 644 /usr/share/doc/mingw-w64-common/copyright "$build-windows-x86_64/licenses/mingw-w64.txt"
  add_target windows-x86_64 msg.dll win_amd64 win32 x64
}

add_macos() {
  local arch oldest
  tests/ci/install-deps.sh macos
  for arch in arm64 x86_64; do
    packaging/cross.sh "macos-$arch" "$build-macos-$arch" -DCMAKE_BUILD_TYPE=Release
    oldest=$(llvm-objdump-14 --macho --private-headers "$build-macos-$arch/msg.dylib" | awk '$1 == "minos" {print $2}')
    add_target "macos-$arch" msg.dylib "macosx_${oldest/./_}_$arch" darwin "${arch/x86_64/x64}"
  done
}

if grep -qsx ID=debian /etc/os-release; then
  add_windows
  add_macos
else
  echo "warning: Windows and macOS are left out, because their builds use Debian's source packages" >&2
fi
(cd "$work/package" && npm pack --silent --pack-destination "$work/out")

cmake --build "$build" --target msg_static >/dev/null
cpack --config "$build/CPackConfig.cmake" -B "$work/cpack"

rm -rf "$dist"
mkdir "$dist"
mv "$work"/out/* "$work"/cpack/*.{deb,tar.gz} "$dist"
du -h "$dist"/*
