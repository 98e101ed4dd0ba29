# shellcheck shell=bash
# cross-libs.sh sources this file. A function windows_NAME is part of the cache key of the library NAME.

# Sets the caller's `flags` and `libraries` for a build with MinGW.
# shellcheck disable=SC2034
windows_mongo-c-driver() {
  local header
  # libmongoc spells these headers with capitals, which MinGW's files do not have.
  # Its test for PBKDF2 would fail for the same reason.
  for header in Mstcpip.h WinDNS.h Windows.h; do echo "#include <${header,,}>" >"work/$header"; done
  flags=(-DENABLE_SSL=WINDOWS -DENABLE_SASL=SSPI -DHAVE_BCRYPT_PBKDF2=ON -DCMAKE_C_FLAGS="-I$PWD/work -DUTF8PROC_STATIC")
  libraries='-lsecur32 -lcrypt32 -lbcrypt -ldnsapi -lws2_32 -lstdc++'
  libraries+=' -Wl,--undefined=__imp_gethostname' # libbson needs it, but pkg-config puts libbson after ws2_32.
}
