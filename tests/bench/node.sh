#!/usr/bin/env bash
# node.sh LIBRARY NAME FOLDER: runs the benchmark NAME of node_worker.js or node_agenda.js in FOLDER, on a copy of
# this checkout's npm package that has LIBRARY as its extension. peers.c starts it.
set -euo pipefail
cd "$(dirname "$0")/../.."
MSG_CACHE=${MSG_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/sqlite-msg}
# shellcheck source=tests/ci/debian.sh
. tests/ci/debian.sh
library=$1 name=$2 folder=$3
better_sqlite3=13
# Agenda's backend does not accept version 8 of mongodb.
agenda=(agenda@6.2.6 @agendajs/mongo-backend@4.0.3 mongodb@7.10.1)

if ! command -v npm >/dev/null || ! node -e 'process.exit(+(parseInt(process.versions.node) < 26))'; then
  echo "The benchmarks of Node.js are left out, because they need npm and Node.js 26 or newer." >&2
  exit 0
fi

driver=$MSG_CACHE/bench-better-sqlite3-$better_sqlite3
cached "$driver" npm install --no-audit --no-fund --prefix . "better-sqlite3@$better_sqlite3" >/dev/null

package=$folder/node_modules/sqlite-msg
mkdir -p "$package"
cp -R --parents package.json bindings/node "$package"
install -D "$library" "$(node -p 'require(path.resolve(process.argv[1])).LIBRARY' "$package/bindings/node/library.js")"
ln -sfn "$driver/node_modules/better-sqlite3" "$folder/node_modules/better-sqlite3"
cp tests/bench/node_*.js "$folder"
cd "$folder"
[[ $name == agenda ]] || exec node node_worker.js "$name"
peer=$MSG_CACHE/bench-agenda-$(cksum <<<"${agenda[*]}" | cut -d ' ' -f 1)
cached "$peer" npm install --no-audit --no-fund --ignore-scripts --prefix . "${agenda[@]}" >/dev/null
ln -sfn "$peer"/node_modules/{agenda,@agendajs,mongodb} node_modules
exec node node_agenda.js
