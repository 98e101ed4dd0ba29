"""Builds the Go programs that the tests run."""

import functools
import os
import subprocess
import tempfile
from pathlib import Path

from installed import WORK

CACHE = Path(os.environ.get("MSG_CACHE", "/var/cache/sqlite-msg")) / "drivers/go"
PROGRAMS = tempfile.TemporaryDirectory(dir=WORK)


@functools.cache
def build_go(module, package):
    """Returns the path of the program. go-sqlite3 uses the system's SQLite, which saves compiling its own."""
    program = Path(tempfile.mkdtemp(dir=PROGRAMS.name)) / "program"
    subprocess.run(
        ["go", "build", "-buildvcs=false", "-tags", "libsqlite3", "-o", program, package],
        cwd=module,
        env={**os.environ, "GOCACHE": str(CACHE), "CGO_CFLAGS": "-O0"},
        check=True,
    )
    return program
