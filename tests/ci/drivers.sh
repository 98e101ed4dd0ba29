#!/usr/bin/env bash
# drivers.sh: installs the Node.js and the npm packages that tests/drivers uses, and prints their folder.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/ci/conda.sh
. tests/ci/conda.sh

nodejs='nodejs=26'
# Prisma's adapter needs version 12 of better-sqlite3. Another version beside it would be a second copy of SQLite.
modules=(better-sqlite3@12 bun@1.5 drizzle-kit@0.31 drizzle-orm@0.45 esbuild@0.28 kysely@0.29 libsql@0.5 @libsql/client@0.18
  prisma@7.10 @prisma/client@7.10 @prisma/adapter-better-sqlite3@7.10 piscina@5.4 tsx@4.23 typescript@7.1 valibot@1.6
  zod@4.6)

install() {
  conda "$PWD/node" "$nodejs"
  export PATH=$PWD/node/bin:$PATH
  # The install scripts of Prisma and better-sqlite3 would download binaries from outside the registry.
  npm install --no-audit --no-fund --ignore-scripts --prefix . "${modules[@]}"
  (cd node_modules/bun && node install.js)
  CFLAGS=-O0 CXXFLAGS=-O0 JOBS=max npm_config_nodedir=$PWD/node npm run --prefix node_modules/better-sqlite3 build-release
}
cached "$MSG_CACHE/drivers-$(cksum <<<"$nodejs ${modules[*]}" | cut -d ' ' -f 1)" install
