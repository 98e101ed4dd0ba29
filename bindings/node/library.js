// The place of the compiled extension. A prebuilt one finds its libraries in ../sqlite_msg.libs.
"use strict";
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

exports.libraryFor = libraryFor;
exports.LIBRARY = libraryFor(process.platform, process.arch);
exports.BUILD_HINT =
  BUILD_HINTS[process.platform] ??
  "On Debian and Ubuntu the build needs these packages: " +
    "gcc make cmake pkg-config libsqlite3-dev libpcre2-dev libmongoc-dev";
