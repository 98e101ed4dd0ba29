#!/usr/bin/env bash
# venv.sh BUILD PACKAGE...: makes BUILD/venv, a Python environment with these packages from PyPI and
# with a copy of this checkout's package, which uses the extension in BUILD.
set -euo pipefail
venv=$1/venv
[[ -x $venv/bin/pip ]] || python3 -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check "${@:2}"
package=$("$venv/bin/python" -c 'import site; print(site.getsitepackages()[0])')/sqlite_msg
rm -rf "$package"
cp -RL "$(dirname "$0")/../bindings/python/sqlite_msg" "$package"
cp -R "$(dirname "$0")/../sql" "$package"
for library in "$1"/msg.so "$1"/msg.dylib; do
  [[ ! -e $library ]] || cp "$library" "$package"
done
