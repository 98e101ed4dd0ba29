// The place of the compiled extension.
"use strict";

const BUNDLE_ERROR =
  "sqlite-msg cannot run from a bundle, because it needs files that lie beside its code. Mark it as external: " +
  'set `external: ["sqlite-msg"]` in esbuild, or `serverExternalPackages: ["sqlite-msg"]` in Next.js. ' +
  "Then deploy node_modules/sqlite-msg with the application.";
// In a bundle that is an ES module, even the next require() would fail, with an error that names no remedy.
if (typeof __dirname === "undefined") throw new Error(BUNDLE_ERROR);

const fs = require("node:fs");
const path = require("node:path");

/** @type {Record<string, string>} */
const FILES = { darwin: "msg.dylib", win32: "msg.dll" };
/** @type {Record<string, string>} */
const BUILD_HINTS = {
  darwin: "On a Mac the build needs: brew install cmake pkgconf sqlite pcre2 mongo-c-driver",
  win32: "On Windows, install the package that `make dist` builds. It has the extension for x64.",
  linuxmusl: "On Alpine the build needs: apk add build-base cmake pkgconf sqlite-dev pcre2-dev mongo-c-driver-dev",
};

/** Tells whether this process runs on musl. A system can have both C libraries, so its files do not tell. */
function usesMusl() {
  try {
    return !/\/libc(\.so\.6|-2\.[\d.]+\.so)/.test(fs.readFileSync("/proc/self/maps", "latin1"));
  } catch {
    // A report is the second choice, because it can wait for DNS lookups of the open sockets.
    return !(/** @type {any} */ (process.report.getReport()).header.glibcVersionRuntime);
  }
}

const PLATFORM = process.platform === "linux" && usesMusl() ? "linuxmusl" : process.platform;

/**
 * @param {string} platform
 * @param {string} arch
 */
function libraryFor(platform, arch) {
  return path.join(__dirname, "native", `${platform}-${arch}`, "lib", FILES[platform] ?? "msg.so");
}

exports.BUNDLE_ERROR = BUNDLE_ERROR;
exports.PLATFORM = PLATFORM;
exports.libraryFor = libraryFor;
exports.LIBRARY = libraryFor(PLATFORM, process.arch);
exports.BUILD_HINT =
  BUILD_HINTS[PLATFORM] ??
  "On Debian and Ubuntu the build needs these packages: " +
    "gcc make cmake pkg-config libsqlite3-dev libpcre2-dev libmongoc-dev";
