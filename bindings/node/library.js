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

// The prebuilt libraries for glibc need version 2.28.
const OLDEST_GLIBC_MINOR = 28;
// Only the package of `make dist` has this file. That package has no install script.
const PREBUILT_MARK = path.join(__dirname, "native", "PREBUILT");

/**
 * Finds the glibc that this process runs on. A system can have both C libraries, so its files do not tell.
 * @returns {number | undefined} The N of version 2.N, Infinity from 2.34 on if N is unknown, or undefined on musl.
 */
function glibcMinor() {
  try {
    // Since 2.34, the file's name has no version.
    const found = /\/libc(?:\.so\.6|-2\.(\d+)[\d.]*\.so)/.exec(fs.readFileSync("/proc/self/maps", "latin1"));
    return found ? Number(found[1] ?? Infinity) : undefined;
  } catch {
    // A report is the second choice, because it can wait for DNS lookups of the open sockets.
    const version = /** @type {any} */ (process.report.getReport()).header.glibcVersionRuntime;
    return version ? Number(version.split(".")[1]) : undefined;
  }
}

/**
 * Names the system for the library's folder. A glibc that is too old for the prebuilt library is a
 * platform of its own, whose library is missing until install.js has compiled it.
 * @returns {string}
 */
function findPlatform() {
  if (process.platform !== "linux") return process.platform;
  const minor = glibcMinor();
  if (minor === undefined) return "linuxmusl";
  return minor < OLDEST_GLIBC_MINOR && fs.existsSync(PREBUILT_MARK) ? "linuxold" : "linux";
}

/**
 * @param {string} platform
 * @param {string} arch
 */
function libraryFor(platform, arch) {
  return path.join(__dirname, "native", `${platform}-${arch}`, "lib", FILES[platform] ?? "msg.so");
}

const PLATFORM = findPlatform();
const LIBRARY = libraryFor(PLATFORM, process.arch);
const BUILD_HINT =
  BUILD_HINTS[PLATFORM] ??
  "On Debian and Ubuntu the build needs these packages: " +
    "gcc make cmake pkg-config libsqlite3-dev libpcre2-dev libmongoc-dev";

/**
 * Says why the library is missing, and how to compile it.
 * @returns {string}
 */
function explainMissingLibrary() {
  const script = path.join(__dirname, "install.js");
  if (!fs.existsSync(script)) return BUNDLE_ERROR;
  const quoted = process.platform === "win32" ? `"${script}"` : `'${script.replaceAll("'", "'\\''")}'`;
  let cause = "The package manager has probably skipped its install script.";
  let advice =
    "Or allow the script (pnpm: `pnpm approve-builds`), and run `npm rebuild sqlite-msg` or `pnpm rebuild sqlite-msg`.";
  if (fs.existsSync(PREBUILT_MARK)) {
    cause =
      PLATFORM === "linuxold"
        ? `The prebuilt library needs glibc 2.${OLDEST_GLIBC_MINOR} or newer, but this system has 2.${glibcMinor()}.`
        : `This package has no prebuilt library for ${PLATFORM}-${process.arch}.`;
    advice = "Run it again whenever the package is reinstalled.";
  }
  return (
    `The sqlite-msg extension is missing: ${LIBRARY}\n` +
    `${cause} Build the extension with this command:\n  node ${quoted}\n${advice}\n${BUILD_HINT}`
  );
}

exports.BUILD_HINT = BUILD_HINT;
exports.BUNDLE_ERROR = BUNDLE_ERROR;
exports.LIBRARY = LIBRARY;
exports.PLATFORM = PLATFORM;
exports.PREBUILT_MARK = PREBUILT_MARK;
exports.explainMissingLibrary = explainMissingLibrary;
exports.libraryFor = libraryFor;
