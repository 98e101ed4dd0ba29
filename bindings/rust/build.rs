//! Compiles the extension against the SQLite that the program uses.

use std::env;
use std::error::Error;
use std::path::Path;

fn find(name: &str, oldest: &str) -> Result<pkg_config::Library, pkg_config::Error> {
    pkg_config::Config::new()
        .atleast_version(oldest)
        .print_system_libs(false)
        .probe(name)
}

fn main() -> Result<(), Box<dyn Error>> {
    let has_mongodb = env::var_os("CARGO_FEATURE_MONGODB").is_some();
    let mut build = cc::Build::new();
    // Cargo follows the symbolic links in `c` when it copies the crate. Git may check them out as plain files.
    let root = if Path::new("c/src").is_dir() {
        "c"
    } else {
        "../.."
    };
    let src = format!("{root}/src");
    for folder in [&src, &format!("{root}/ext")] {
        println!("cargo:rerun-if-changed={folder}");
        for file in glob::glob(&format!("{folder}/**/*.c"))? {
            let file = file?;
            if has_mongodb || !file.starts_with(format!("{src}/store/mongo")) {
                build.file(file);
            }
        }
    }
    build.includes(env::var_os("DEP_SQLITE3_INCLUDE"));
    let pcre2 = find("libpcre2-8", "10.40").unwrap_or_else(|error| {
        panic!("Install libpcre2-dev, pcre2-devel or pcre2, version 10.40 or newer.\n{error}")
    });
    build.includes(pcre2.include_paths);
    if has_mongodb {
        let mongoc = find("mongoc2", "2").or_else(|_| find("libmongoc-1.0", "1.23"));
        let mongoc = mongoc.unwrap_or_else(|error| {
            panic!("The feature mongodb needs libmongoc-dev or mongo-c-driver.\n{error}")
        });
        build.includes(mongoc.include_paths);
        build.define("MSG_HAVE_MONGODB", None);
    }
    build
        .includes([&src, root])
        .std("c23")
        .define("_GNU_SOURCE", None)
        .define("SQLITE_CORE", None)
        .define("MSG_VERSION", concat!('"', env!("CARGO_PKG_VERSION"), '"'))
        .warnings(false)
        .compile("sqlite_msg");
    Ok(())
}
