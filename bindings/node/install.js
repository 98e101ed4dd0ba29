// Compiles the extension, unless the package brings one that works here. This is the install script
// of the source package. The prebuilt package has none, so there the user runs this file if necessary.
"use strict";
const { spawnSync } = require("node:child_process");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const { BUILD_HINT, LIBRARY, PLATFORM } = require("./library.js");

const root = path.join(__dirname, "..", "..");

function isPrebuilt() {
  // In a checkout the sources may have changed since the last build.
  if (!fs.existsSync(LIBRARY) || fs.existsSync(path.join(root, ".git"))) return false;
  if (PLATFORM !== "linux") return true; // Only glibc may be too old.
  const ldd = spawnSync("ldd", [LIBRARY], { encoding: "utf8", env: { ...process.env, LC_ALL: "C" } });
  if (ldd.error) return true;
  return ldd.status === 0 && !(ldd.stdout + ldd.stderr).includes("not found");
}

/** @param {string[]} args */
function cmake(...args) {
  return spawnSync("cmake", args, { stdio: "inherit" }).status === 0;
}

function compile() {
  const build = fs.mkdtempSync(path.join(root, "build-npm-"));
  const flags = [
    "-DMSG_TESTS=OFF",
    `-DCMAKE_BUILD_TYPE=${process.env.CMAKE_BUILD_TYPE || "Release"}`,
    // npm hides the output of a build that succeeds, so a missing libmongoc has to be an error.
    `-DMSG_MONGODB=${process.env.MSG_MONGODB || "ON"}`,
  ];
  const built =
    cmake("-S", root, "-B", build, ...flags) &&
    cmake("--build", build, "--target", "msg", "--parallel", String(os.availableParallelism()));
  if (built) {
    fs.mkdirSync(path.dirname(LIBRARY), { recursive: true });
    fs.renameSync(path.join(build, path.basename(LIBRARY)), LIBRARY);
  }
  fs.rmSync(build, { recursive: true });
  return built;
}

if (!isPrebuilt() && !compile()) {
  console.error(`sqlite-msg could not be compiled. ${BUILD_HINT}`);
  process.exitCode = 1;
}
