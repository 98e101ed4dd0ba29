"""Runs jobs with steps in a worker of the Python package, which defines how sleeps, waits and results are stored."""

import atexit
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from unittest import mock

import support

PACKAGE = "bindings/python/sqlite_msg"
SLEEP_MS = 80 * 365 * 86_400_000
# Each step has its result in SQL and in Python.
STEPS = {
    "null": ("NULL", None),
    "integer": ("9223372036854775807", 2**63 - 1),
    "real": ("19.99", 19.99),
    "text/ü": ("'Grüße'", "Grüße"),
    "blob": ("x'00ff'", b"\x00\xff"),
    "json": ("json('[1,{}]')", [1, {}]),
    "boolean": ("json('true')", True),
    "huge": (f"json('{2**70}')", 2**70),
}
SIGNALS = {name: values for name, values in STEPS.items() if name != "null"}  # A signal cannot be NULL.
# A job with one of these values waits for signals, and expects this outcome of its last wait.
WAITERS = {"approved": {"by": "Jürgen"}, "forgotten": None}


@functools.cache
def install(source, extension):
    """Returns a temporary folder with the package of a source tree, which all its processes share with its bytecode."""
    folder = tempfile.TemporaryDirectory()
    atexit.register(folder.cleanup)
    package = Path(folder.name, "sqlite_msg")
    shutil.copytree(Path(source, PACKAGE), package, ignore=shutil.ignore_patterns("msg.so"))
    (package / "msg.so").symlink_to(Path(extension).resolve())
    return folder.name


def python(arguments, source=support.SOURCE, extension=support.MSG_SO):
    """Runs Python with the package of a source tree, and returns its output."""
    path = os.pathsep.join([install(source, extension), str(Path(support.__file__).parent)])
    environment = os.environ | {"PYTHONPATH": path, "PYTHONPYCACHEPREFIX": ""}
    return subprocess.check_output([sys.executable, *arguments], env=environment, encoding="utf-8")


def run(path, topic, source=support.SOURCE, extension=support.MSG_SO):
    """Works off a topic with the package of a source tree.

    For each run of the handler, it returns the job's value, its attempts and the steps whose functions were called.
    """
    return json.loads(python([__file__, path, topic], source, extension))


def main(path, topic):
    import sqlite_msg

    runs, wrong = [], []

    def handler(job):
        called = []
        runs.append([job.value, job.attempts, called])

        def compare(name, returned, result):
            if repr(returned) != repr(result):
                wrong.append(f"The step {name!r} of the job {job.value!r} returned {returned!r}, not {result!r}.")

        def step(name, result):
            compare(name, job.step(name, lambda: called.append(name) or result), result)

        def refuse() -> None:
            called.append("refused")
            raise ConnectionRefusedError(111, "The provider is down.")

        for name, (_, result) in STEPS.items():
            step(name, result)
        if job.value == "compensated":
            try:
                job.step("refused", refuse)
            except ConnectionRefusedError as error:
                compare("refused", (error.errno, str(error)), (111, "[Errno 111] The provider is down."))
            job.wait("resume")
        if job.value == "sleeper":
            job.sleep("nap", f"{SLEEP_MS}ms")
        if job.value in WAITERS:
            compare("early", job.wait("early"), True)
            compare("missed", job.wait("missed", 0), None)
            compare("approval", job.wait("approval", timeout_ms=SLEEP_MS), WAITERS[job.value])
        step("last", None)
        return {"a set"} if job.value == "unstorable" else None

    # The package compares the deadline of a sleep or a wait with Python's clock.
    clock = mock.patch("time.time", lambda: support.clock.now_ms() / 1000)
    with clock, closing(support.connect(path, support.PATIENCE_S, load=False)) as db:
        layout = {"layout": support.LAYOUT} if support.LAYOUT else {}
        sqlite_msg.load(db, support.target_of(path), sender_id="package", **layout)
        sqlite_msg.Worker(db, topic, handler, idle_ms=0, lease_ms=support.HOUR_MS).run()
    if wrong:
        sys.exit("\n".join(wrong))
    print(json.dumps(runs))


if __name__ == "__main__":
    main(*sys.argv[1:])
