#!/usr/bin/env bash
# Fills dist/ with a wheel and an archive for each target of cmake/toolchains, with one npm package
# for all of them, and with a .deb and a tarball that use this system's libraries.
set -euo pipefail
cd "$(dirname "$0")/.."
grep -qsx ID=debian /etc/os-release ||
  { echo "make dist needs Debian, because it builds from Debian's source packages. Use a container." >&2 && exit 1; }
tests/ci/install-deps.sh dist
export MSG_REQUIRE_NEWEST=${MSG_REQUIRE_NEWEST:-1}
build=$PWD/build-dist
dist=$PWD/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/out"

tools=${MSG_CACHE:-$PWD/.cache}/dist-tools
[[ -x $tools/bin/pip ]] || python3 -m venv "$tools"
PATH=$tools/bin:$PATH
pip install --quiet --no-compile wheel 'scikit-build-core>=1.2'

# Each target's wheel is the wheel of a source install with another library in it.
pip wheel --quiet --no-build-isolation --config-settings build-dir="$build" --wheel-dir "$work" .
wheel unpack --dest "$work/plain" "$work"/*.whl
plain=$(echo "$work"/plain/*)
version=${plain##*-}
rm "$plain/sqlite_msg/msg.so"

# The npm package carries the wheels' libraries, and the sources for all other platforms.
tar -xf "$work/$(npm pack --silent --pack-destination "$work")" -C "$work"
rm -rf "$work/package/bindings/node/native"

# compile TARGET: builds the library, and collects the licences of the code in it.
compile() {
  local prefixes prefix licenses=$work/$1/licenses
  packaging/cross.sh "$1" "$build-$1" -DCMAKE_BUILD_TYPE=Release -DCMAKE_MODULE_LINKER_FLAGS_RELEASE=-s
  mkdir -p "$licenses"
  IFS=';' read -ra prefixes < <(packaging/cross-libs.sh "$1")
  for prefix in "${prefixes[@]}"; do
    [[ ! -d $prefix/licenses ]] || cp "$prefix"/licenses/* "$licenses"
  done
}

# pack TARGET FILE WHEEL_PLATFORM NODE_PLATFORM NODE_ARCH [ARCHIVE_SUFFIX]
pack() {
  local built=$build-$1/$2 licenses=$work/$1/licenses wheel=$work/$1/wheel name=sqlite-msg-$version-$1${6:-} library
  cp -R "$plain" "$wheel"
  cp "$built" "$wheel/sqlite_msg"
  install -D -m 644 -t "$wheel/sqlite_msg.libs/licenses" "$licenses"/*
  sed -i "s/^Tag: .*/Tag: py3-none-$3/" "$wheel"/*.dist-info/WHEEL
  wheel pack --dest-dir "$work/out" "$wheel"

  library=$(node -p 'require(process.argv[1]).libraryFor(...process.argv.slice(2))' \
    "$work/package/bindings/node/library.js" "$4" "$5")
  install -D "$built" "$library"
  cp -R "$wheel/sqlite_msg.libs" "$(dirname "$library")/.."

  mkdir "$work/$name"
  cp -R "$built" "$licenses" LICENSE README.md CHANGELOG.md CONTRIBUTING.md docs sql "$work/$name"
  if [[ $4 == win32 ]]; then
    (cd "$work" && python -m zipfile -c "out/$name.zip" "$name")
  else
    tar -czf "$work/out/$name.tar.gz" --owner=0 --group=0 -C "$work" "$name"
  fi
}

arch=$(uname -m)
compile linux-glibc
pack linux-glibc msg.so "manylinux_2_28_$arch" linux "$(node -p process.arch)" "-$arch"
compile linux-musl
pack linux-musl msg.so "musllinux_1_2_$arch" linuxmusl "$(node -p process.arch)" "-$arch"

compile windows-x86_64
# The DLL also contains parts of the MinGW-w64 runtime.
cp /usr/share/doc/mingw-w64-common/copyright "$work/windows-x86_64/licenses/mingw-w64.txt"
pack windows-x86_64 msg.dll win_amd64 win32 x64

for arch in arm64 x86_64; do
  compile "macos-$arch"
  oldest=$(llvm-objdump-22 --macho --private-headers "$build-macos-$arch/msg.dylib" | awk '$1 == "minos" {print $2}')
  pack "macos-$arch" msg.dylib "macosx_${oldest/./_}_$arch" darwin "${arch/x86_64/x64}"
done
packaging/npm-prebuilt.sh "$work/package" "$work/out"

cmake --build "$build" --target msg_static >/dev/null
cpack --config "$build/CPackConfig.cmake" -B "$work/cpack"

rm -rf "$dist"
mkdir "$dist"
mv "$work"/out/* "$work"/cpack/*.{deb,tar.gz} "$dist"
du -h "$dist"/*
