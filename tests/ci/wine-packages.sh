#!/usr/bin/env bash
# wine-packages.sh DLL: tests the code of the Python package with conda-forge's newest Python for Windows.
# Run it through `wine.sh run`. The downloads are kept in $MSG_CACHE. Node.js 26 does not start under Wine 8.
set -euo pipefail
[[ -n ${MSG_TEST_MONGODB_URI:-} ]] || exec python3 "$(dirname "$0")/../support/mongod.py" run -- "$0" "$@"
mongodb=${MSG_TEST_MONGODB_URI/\/\?//packages?}
dll=$(realpath "$1")
cd "$(dirname "$0")/../.."
# shellcheck source=tests/ci/conda.sh
. tests/ci/conda.sh
app="$(dirname "$dll")/application é"

download() {
  CONDA_SUBDIR=win-64 conda "$PWD/conda" python
  python3 -m pip install --quiet --no-compile --target site-packages tzdata
}
tools=$(cached "$MSG_CACHE/wine-packages-$(declare -f download | cksum | cut -d ' ' -f 1)" download)

export WINEPATH=Z:$tools/conda/Library/bin
unset TZDIR PYTHONPATH PYTHONDONTWRITEBYTECODE
wine winecfg -v win10 2>/dev/null

# Under Wine, Python cannot write to a file of Linux.
python() { timeout 900 wine "$@" </dev/null 2>&1 | tr -d '\r'; }

rm -rf "$app"
# The virtual environment is made by hand, because the module venv needs CopyFile2, which Wine 8 lacks.
mkdir -p "$app/venv/Lib/site-packages"
install -D "$tools/conda/Lib/venv/scripts/nt/venvlauncher.exe" "$app/venv/Scripts/python.exe"
echo "home = Z:${tools//\//\\}\\conda" >"$app/venv/pyvenv.cfg"
cp -R bindings/python/sqlite_msg "$tools/site-packages/tzdata" "$app/venv/Lib/site-packages"
cp "$dll" "$app/venv/Lib/site-packages/sqlite_msg"
cp tests/packages/installation/test_platforms.py "$app"
# shellcheck disable=SC2016 # The backquotes are Markdown.
awk '/^```$/ && inside { exit } inside; /^```python$/ { inside = 1 }' README.md >"$app/readme.py"
cd "$app"

python venv/Scripts/python.exe readme.py | tee readme.log
grep -qF 'shipped tea' readme.log
python venv/Scripts/python.exe -m unittest -v test_platforms
# Python must be able to exit while it is connected to MongoDB.
sql="SELECT msg_await('news', 10), msg_enqueue('exit', 1)"
python venv/Scripts/python.exe -c "import ctypes, sqlite3, sqlite_msg, sys
db = sqlite3.connect('exit.db'); sqlite_msg.load(db, sys.argv[1]); db.execute(sys.argv[2]).fetchall()
ctypes.pythonapi.Py_IncRef(ctypes.py_object(db))" "$mongodb" "$sql"
