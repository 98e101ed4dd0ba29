// The place of the compiled extension. A prebuilt one finds its libraries in ../sqlite_msg.libs.
"use strict";

const BUNDLE_ERROR =
  "sqlite-msg cannot run from a bundle, because it needs files that lie beside its code. Mark it as external: " +
  'set `external: ["sqlite-msg"]` in esbuild, or `serverExternalPackages: ["sqlite-msg"]` in Next.js. ' +
  "Then deploy node_modules/sqlite-msg with the application.";
// In a bundle that is an ES module, even the next require() would fail, with an error that names no remedy.
if (typeof __dirname === "undefined") throw new Error(BUNDLE_ERROR);

const path = require("node:path");

/** @type {Record<string, string>} */
const FILES = { darwin: "msg.dylib", win32: "msg.dll" };
/** @type {Record<string, string>} */
const BUILD_HINTS = {
  darwin: "On a Mac the build needs: brew install cmake pkgconf sqlite pcre2 mongo-c-driver",
  win32: "On Windows, install the package that `make dist` builds. It has the extension for x64.",
};

/**
 * @param {string} platform
 * @param {string} arch
 */
function libraryFor(platform, arch) {
  return path.join(__dirname, "native", `${platform}-${arch}`, "lib", FILES[platform] ?? "msg.so");
}

exports.BUNDLE_ERROR = BUNDLE_ERROR;
exports.libraryFor = libraryFor;
exports.LIBRARY = libraryFor(process.platform, process.arch);
exports.BUILD_HINT =
  BUILD_HINTS[process.platform] ??
  "On Debian and Ubuntu the build needs these packages: " +
    "gcc make cmake pkg-config libsqlite3-dev libpcre2-dev libmongoc-dev";
