#!/usr/bin/env bash
# toolchain.sh: installs GCC, CMake, Python and Node.js from conda-forge, because those of Debian 12 are too old,
# and prints a folder to put first on the PATH. It needs a python3 of any version that has the module venv.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/ci/conda.sh
. tests/ci/conda.sh

install_toolchain() {
  local name
  mkdir bin
  # In a shared environment, the solver settles a conflict between the programs' libraries with old versions.
  conda "$PWD/gcc" gcc=16 gxx=16
  conda "$PWD/cmake" cmake=4.4
  conda "$PWD/python" python=3.15 pip
  conda "$PWD/node" nodejs=26
  ln -s "$PWD"/{cmake/bin/{cmake,cpack,ctest},python/bin/python3,node/bin/{node,npm,npx}} bin
  # This compiler uses the system's headers and libraries only if it is told to.
  for name in cc gcc c++ g++; do
    printf '#!/bin/sh\nexec "%s" --sysroot=/ "$@"\n' "$PWD/gcc/bin/$name" >"bin/$name"
    chmod +x "bin/$name"
  done
}
folder=$(cached "$MSG_CACHE/toolchain-$(declare -f install_toolchain | cksum | cut -d ' ' -f 1)" install_toolchain)
echo "$folder/bin"
