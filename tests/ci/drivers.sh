#!/usr/bin/env bash
# drivers.sh: installs the npm packages that tests/drivers uses, and prints their folder.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/ci/debian.sh
. tests/ci/debian.sh

# Prisma's client and its adapter have no version 8, and the adapter needs version 12 of better-sqlite3.
# Another version beside it would be a second copy of SQLite.
modules=(better-sqlite3@12 bun@1.5 drizzle-kit@0.31 drizzle-orm@0.45 esbuild@0.28 kysely@0.29 libsql@0.5 @libsql/client@0.18
  prisma@7.10 @prisma/client@7.10 @prisma/adapter-better-sqlite3@7.10 piscina@5.4 tsx@4.23 typescript@7.1 valibot@1.6
  zod@4.7)

install() {
  # The install scripts of Prisma and better-sqlite3 would download binaries from outside the registry.
  npm install --no-audit --no-fund --ignore-scripts --prefix . "${modules[@]}"
  (cd node_modules/bun && node install.js)
  CFLAGS=-O0 CXXFLAGS=-O0 JOBS=max npm_config_nodedir="$(node -p 'path.resolve(process.execPath, "../..")')" \
    npm run --prefix node_modules/better-sqlite3 build-release
}
abi=$(node -p process.versions.modules)
cached "$MSG_CACHE/drivers-$(cksum <<<"$abi ${modules[*]}" | cut -d ' ' -f 1)" install
