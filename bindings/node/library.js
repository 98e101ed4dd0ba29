// The place of the compiled extension. A prebuilt one finds its libraries in ../sqlite_msg.libs.
"use strict";
const path = require("node:path");

const platform = `${process.platform}-${process.arch}`;
const file = process.platform === "darwin" ? "msg.dylib" : "msg.so";

exports.LIBRARY = path.join(__dirname, "native", platform, "lib", file);
exports.BUILD_PACKAGES = "gcc make cmake pkg-config libsqlite3-dev libpcre2-dev libmongoc-dev";
