#!/usr/bin/env bash
# data-tools.sh: installs the programs that tests/drivers/test_data_tools.py runs, and prints their folder.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/ci/conda.sh
. tests/ci/conda.sh

litestream='litestream=0.5'
modules=('datasette~=0.65' 'pandas~=3.1' 'sqlite-utils~=4.4')

install() {
  python3 -m venv .
  bin/pip install --quiet --only-binary=:all: "${modules[@]}"
  conda "$PWD/litestream" "$litestream"
  ln -s ../litestream/bin/litestream bin/
}
cached "$MSG_CACHE/data-tools-$(cksum <<<"$litestream ${modules[*]}" | cut -d ' ' -f 1)" install
