#!/usr/bin/env bash
# npm-prebuilt.sh PACKAGE DESTINATION: packs the npm package in the folder PACKAGE, which already has
# its prebuilt libraries, and writes the .tgz to the folder DESTINATION.
set -euo pipefail
destination=$(realpath "$2")
cd "$1"
# `pnpm add` fails on a package with an install script, unless the user has approved that script.
npm pkg delete scripts.install
mark=$(node -p 'require("./bindings/node/library.js").PREBUILT_MARK')
echo "This file tells library.js that the package has prebuilt libraries and no install script." >"$mark"
npm pack --silent --pack-destination "$destination"
