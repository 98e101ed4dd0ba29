#!/usr/bin/env bash
# cross-libs.sh TARGET [CMAKE_FLAG...]: builds the static libraries that a cross-build with these flags needs
# from Debian's source packages, and prints their prefixes as a CMAKE_PREFIX_PATH.
# A prefix has its licence in licenses/.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export MSG_CACHE=${MSG_CACHE:-$root/.cache}
# shellcheck source=tests/ci/debian.sh
. "$root/tests/ci/debian.sh"
target=${1:?Name a toolchain file of cmake/toolchains.}
toolchain=$root/cmake/toolchains/$target.cmake
[[ -e $toolchain ]] || { echo "'$target' is not a target: there is no file $toolchain." >&2 && exit 2; }
release=trixie # Debian 13 gets security updates, and its libmongoc needs no ICU.
export PKG_CONFIG_LIBDIR=/nonexistent PKG_CONFIG_PATH=

# cmake_install SOURCE FLAG...: this uses Debian's CMake, because version 4.4 rejects utf8proc and libmongoc.
cmake_install() {
  /usr/bin/cmake -S "$1" -B work/build -G Ninja --toolchain "$toolchain" --install-prefix "$PWD" \
    -DCMAKE_INSTALL_LIBDIR=lib -DCMAKE_BUILD_TYPE=Release -DCMAKE_{C,CXX}_FLAGS_RELEASE='-O2 -DNDEBUG' \
    -DCMAKE_POSITION_INDEPENDENT_CODE=ON -DCMAKE_C_VISIBILITY_PRESET=hidden -DBUILD_SHARED_LIBS=OFF "${@:2}"
  /usr/bin/cmake --build work/build --target install
}

# with_toolchain COMMAND...: runs a command with the toolchain in CC, CFLAGS, AR and RANLIB.
with_toolchain() {
  local variables
  cat >toolchain.cmake <<'CMAKE'
include(${toolchain})
list(TRANSFORM CMAKE_C_COMPILER_TARGET PREPEND --target=)
file(WRITE toolchain.env "CC=${CMAKE_C_COMPILER} ${CMAKE_C_COMPILER_TARGET}
CFLAGS=${CMAKE_C_FLAGS_INIT} -O2 -fPIC\nAR=${CMAKE_AR}\nRANLIB=${CMAKE_RANLIB}\n")
CMAKE
  cmake -Dtoolchain="$toolchain" -P toolchain.cmake
  mapfile -t variables <toolchain.env
  env "${variables[@]}" "$@"
}

# Each of the following functions installs the source in $1 into the current folder.

build_pcre2() {
  cmake_install "$1" -DPCRE2_STATIC_PIC=ON -DPCRE2_BUILD_TESTS=OFF -DPCRE2_BUILD_PCRE2GREP=OFF
  # Without this macro, PCRE2's header declares its functions as imports from a DLL.
  sed -i '/^Cflags:/s/$/ -DPCRE2_STATIC/' lib/pkgconfig/libpcre2-8.pc
  cp "$1/LICENCE.md" licenses/pcre2.txt
}

build_zlib() { # The CMake project of zlib changes its source, and always builds a shared library too.
  (cd work && with_toolchain "$1/configure" --static --prefix="${PWD%/*}" && make install)
  cp "$1/LICENSE" licenses/zlib.txt
}

build_libzstd() {
  cmake_install "$1/build/cmake" -DZSTD_BUILD_{SHARED,PROGRAMS,TESTS,DICTBUILDER}=OFF \
    -DZSTD_{LEGACY,MULTITHREAD}_SUPPORT=OFF
  cp "$1/LICENSE" licenses/zstd.txt
}

build_snappy() { # Debian's source builds the static library only beside a shared one.
  cmake_install "$1" -DSNAPPY_BUILD_{TESTS,BENCHMARKS}=OFF -DBUILD_SHARED_LIBS=ON
  rm -rf bin lib/libsnappy.{so*,dll.a}
  cp "$1/COPYING" licenses/snappy.txt
}

build_utf8proc() {
  cmake_install "$1"
  cp "$1/LICENSE.md" licenses/utf8proc.txt
}

# This OpenSSL ignores openssl.cnf, which is written for the system's own build and its modules.
# Windows gets OpenSSL too, because with Secure Channel libmongoc has no TLS 1.3, and permanently
# adds a tlsCAFile to the trusted roots of the whole machine.
build_openssl() {
  local system=mingw64
  [[ $target != linux-* ]] || system=linux-$(uname -m)
  (cd work && with_toolchain "$1/Configure" "$system" --prefix="${PWD%/*}" --libdir=lib --openssldir=/etc/ssl \
    no-{shared,module,dso,engine,autoload-config,atexit,async,apps,tests,docs} \
    no-{legacy,quic,dtls,cmp,cms,ct,ts,srp,srtp,comp,bf,cast,idea,mdc2,seed,whirlpool,sm2,sm3,sm4})
  make -C work -j "$(nproc)" install_dev
  cp "$1/LICENSE.txt" licenses/openssl.txt
}

# $2 has the prefixes of the other libraries.
build_mongo-c-driver() {
  local flags=(-DENABLE_SASL=OFF) libraries='-lresolv -lc++' header
  cp -R "$1" work/source
  if [[ $target == windows-* ]]; then
    # libmongoc spells these headers with capitals, which MinGW's files do not have.
    for header in Mstcpip.h WinDNS.h Windows.h; do echo "#include <${header,,}>" >"work/$header"; done
    # libmongoc lets d2i_X509 advance a pointer that belongs to the certificate store of Windows.
    sed -i 's/(const unsigned char \*\*) &\(cert->pbCertEncoded\)/\&(const unsigned char *){\1}/' \
      work/source/src/libmongoc/src/mongoc/mongoc-openssl.c
    # libmongoc treats warnings as errors, and MinGW warns where it prints a DWORD as an int of the same size.
    flags=(-DENABLE_SASL=SSPI -DCMAKE_C_FLAGS="-w -I$PWD/work -DUTF8PROC_STATIC")
    libraries='-lsecur32 -lcrypt32 -lbcrypt -ldnsapi -lws2_32 -lstdc++'
    libraries+=' -Wl,--undefined=__imp_gethostname' # libbson needs it, but pkg-config puts libbson after ws2_32.
  fi
  cmake_install work/source -DCMAKE_PREFIX_PATH="$2" "${flags[@]}" -DENABLE_{STATIC,SRV,SNAPPY,ZSTD,MONGODB_AWS_AUTH}=ON \
    -DENABLE_SSL=OPENSSL -DENABLE_ZLIB=SYSTEM -DUSE_BUNDLED_UTF8PROC=OFF -DENABLE_EXTRA_ALIGNMENT=OFF \
    -DENABLE_{SHARED,TESTS,EXAMPLES,UNINSTALL,SHM_COUNTERS,CLIENT_SIDE_ENCRYPTION,AUTOMATIC_INIT_AND_CLEANUP}=OFF
  # The generated list lacks some of the static libraries.
  libraries="-lmongoc-static-1.0 -lbson-static-1.0 -lz -lzstd -lsnappy -lutf8proc -lssl -lcrypto $libraries"
  sed -i "s|^Libs:.*|Libs: -L$PWD/lib -L${2//;//lib -L}/lib $libraries|" lib/pkgconfig/libmongoc-static-1.0.pc
  cat "$1"/{COPYING,THIRD_PARTY_NOTICES} "$1"/src/{libbson,libmongoc}/THIRD_PARTY_NOTICES >licenses/mongo-c-driver.txt
}

build() {
  mkdir work licenses
  "build_$1" "${@:2}"
  rm -rf work share
}

# library NAME [PREFIXES]: prints the prefix of a library. A new source, recipe or toolchain builds it again.
library() {
  local source key
  source=$(debian_source "$1" "$release")
  key=$(cat "${toolchain%-*}"-* "${toolchain%/*}/zig.cmake" - \
    <<<"$source ${2:-} $(declare -f "build_$1" cmake_install with_toolchain)" | cksum | cut -d ' ' -f 1)
  cached "$MSG_CACHE/cross-$target-$1-$key" build "$1" "$source" "${@:2}"
}

sqlite=$(debian_sqlite)
prefixes=$(cached "$sqlite-headers" install_sqlite_headers "$sqlite")
prefixes+=";$(library pcre2)"
# zig lacks the frameworks with which libmongoc uses Apple's certificates.
if [[ $target != macos-* && $* != *-DMSG_MONGODB=OFF* ]]; then
  needed=$(library zlib)
  for name in libzstd snappy utf8proc openssl; do needed+=";$(library "$name")"; done
  prefixes+=";$needed;$(library mongo-c-driver "$needed")"
fi
echo "$prefixes"
