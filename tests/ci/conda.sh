# shellcheck shell=bash
# Sourced from the root of the checkout. `conda FOLDER PACKAGE...` installs packages of conda-forge into FOLDER.
# shellcheck source=tests/ci/debian.sh
. tests/ci/debian.sh

install_rattler() {
  python3 -m venv .
  bin/pip install --quiet --only-binary=:all: 'py-rattler==0.30.*'
}
rattler=$(cached "$MSG_CACHE/rattler-0.30" install_rattler)
conda_script=$PWD/tests/support/conda.py
conda() { CONDA_PKGS_DIRS=$MSG_CACHE/conda "$rattler/bin/python" "$conda_script" "$@"; }
