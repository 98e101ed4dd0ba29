"""Builds what the tests of this folder run, outside the checkout and once for all classes."""

import fcntl
import functools
import os
import re
import shutil
import subprocess
from pathlib import Path

from installed import SOURCE, WORK

CACHE = Path(os.environ["MSG_CACHE"])
BUILD = Path(os.environ["MSG_BUILD"])
REPOSITORY = WORK / "source"  # tests/ci/packages.sh has made this snapshot of the working tree.
TOOLS = {
    "HOST_CC": "ccache gcc",  # Only cargo reads this.
    "CCACHE_BASEDIR": str(WORK),
    "CCACHE_NOHASHDIR": "1",
    "CARGO_TARGET_DIR": str(WORK / "cargo"),
    "GOCACHE": str(CACHE / "drivers/go"),
    "GOFLAGS": "-buildvcs=false",
    "CGO_CFLAGS": "-O0",
}
# These are SQLite's recommended options, apart from THREADSAFE=0, and one that programs without extensions add.
RECOMMENDED = """DQS=0 DEFAULT_MEMSTATUS=0 DEFAULT_WAL_SYNCHRONOUS=1 LIKE_DOESNT_MATCH_BLOBS MAX_EXPR_DEPTH=0
    OMIT_DECLTYPE OMIT_DEPRECATED OMIT_PROGRESS_CALLBACK OMIT_SHARED_CACHE USE_ALLOCA OMIT_AUTOINIT STRICT_SUBTYPE=1
    OMIT_LOAD_EXTENSION"""


def run(*command, cwd=None, **environment):
    environment = {**os.environ, **TOOLS, **environment}
    done = subprocess.run(
        command, cwd=cwd, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    if done.returncode:
        raise AssertionError(done.stdout)
    return done.stdout


def once(build):
    """Makes a function that returns a folder, which `build` has filled in this or another process."""

    @functools.wraps(build)
    def built():
        folder = WORK / build.__name__
        with open(f"{folder}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (folder / ".complete").exists():
                shutil.rmtree(folder, ignore_errors=True)
                folder.mkdir()
                build(folder)
                (folder / ".complete").touch()
        return folder

    return built


def guide(language):
    """Returns the guide's blocks of code in that language."""
    text = (SOURCE / "docs/languages/compiled.md").read_text("utf-8")
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


def with_paths(code):
    return code.replace("/path/to/sqlite-msg", str(REPOSITORY))


def cmake(folder, *flags, source="."):
    run("cmake", "-S", source, "-B", "build", "-G", "Ninja", *flags, cwd=folder)
    run("cmake", "--build", "build", cwd=folder)


@once
def prefix(folder):
    run("cmake", "--build", BUILD, "--target", "msg", "msg_static")
    run("cmake", "--install", BUILD, "--prefix", folder)


@once
def prefix_without_mongodb(folder):
    cmake(folder, "-DMSG_MONGODB=OFF", "-DMSG_TESTS=OFF", "-DCMAKE_BUILD_TYPE=None", source=REPOSITORY)
    run("cmake", "--install", "build", "--prefix", folder, cwd=folder)


def pkg_config(folder):
    return {"PKG_CONFIG_PATH": folder / "lib/pkgconfig"}


@once
def c_fetched(folder):
    """The guide's project, with an amalgamation of SQLite. It optimizes at link time, as many releases do."""
    amalgamation = run("bash", "-ec", ". tests/ci/debian.sh; debian_sqlite", cwd=SOURCE).splitlines()[-1]
    (folder / "sqlite").symlink_to(amalgamation)
    shutil.copy(SOURCE / "examples/c/shop.c", folder)
    (folder / "CMakeLists.txt").write_text(with_paths(guide("cmake")[0]))
    options = " ".join(f"-DSQLITE_{option}" for option in RECOMMENDED.split())
    cmake(folder, f"-DCMAKE_C_FLAGS={options}", "-DCMAKE_INTERPROCEDURAL_OPTIMIZATION=ON")
    shutil.copy(folder / "build/shop", folder)


@once
def c_found(folder):
    cmake(folder, f"-DCMAKE_PREFIX_PATH={prefix()}", source=SOURCE / "examples/c")
    shutil.copy(folder / "build/shop", folder)


def build_go(folder, installed, commands):
    shutil.copy(SOURCE / "examples/go/main.go", folder)
    run("go", "mod", "init", "shop", cwd=folder)
    run("sh", "-ec", with_paths("".join(commands)), cwd=folder, **pkg_config(installed))


@once
def go(folder):
    build_go(folder, prefix(), guide("sh")[:1])


@once
def go_static(folder):
    build_go(folder, prefix_without_mongodb(), guide("sh"))


def build_rust(folder, dependencies, vendored=False):
    shutil.copytree(SOURCE / "examples/rust/src", folder / "src")
    manifest = (SOURCE / "examples/rust/Cargo.toml").read_text()
    manifest = re.sub(r"^(rusqlite|sqlite-msg) = .*\n", "", manifest, flags=re.MULTILINE)
    (folder / "Cargo.toml").write_text(manifest + with_paths(dependencies).removeprefix("[dependencies]"))
    if vendored:
        run("sh", "-ec", "mkdir .cargo; cargo vendor >config; mv config .cargo/config.toml", cwd=folder)
    run("cargo", "build", cwd=folder)
    shutil.copy(WORK / "cargo/debug/shop", folder)


@once
def rust(folder):
    build_rust(folder, guide("toml")[0])


@once
def rust_oldest(folder):
    """The oldest rusqlite, on the system's SQLite and without MongoDB, built from the copies of `cargo vendor`."""
    build_rust(folder, 'rusqlite = "0.43"\nsqlite-msg = { git = "file:///path/to/sqlite-msg" }\n', vendored=True)
