"""The flag --reload: the whole command runs in a process that is restarted when the code changes.

That process imports the application and stores its schedules, so an error there does not end this one.
"""

import importlib.util
import logging
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from .._work.signals import on_shutdown_signal
from .child import Child, Limits
from .process import Process
from .signals import emulate_default_signals, reap_orphans

_log = logging.getLogger("sqlite_msg")

_FINISH_S = 5  # After a change, the running jobs have this long to finish.


def refusal(burst: bool) -> str | None:
    """Return why --reload cannot be used, if it cannot."""
    if burst:
        return "--reload cannot be combined with --burst, which exits. Leave one of them out."
    if not importlib.util.find_spec("watchfiles"):
        return '--reload needs the extra sqlite-msg[reload]. Install its package with: pip install "watchfiles>=1.3"'
    return None


def run_reloading(command: Callable[[], int], module: str) -> None:
    """Run `command` until a stop signal, and anew whenever a Python file beside or below `module` changes."""
    folder = _import_root(module)
    _log.info("Watching the Python files in %s.", folder)
    process: Process | None = None
    kill_at: float | None = None  # The process has been asked to stop.
    must_start = True
    signalled = threading.Event()
    emulate_default_signals()
    try:
        with on_shutdown_signal(signalled.set), closing(_changes(folder)) as changes:
            for changed in changes:
                reap_orphans([process.popen] if process else [])
                if changed and not signalled.is_set():
                    _log.info("Reloading, because %s has changed.", min(changed))
                    must_start = True
                if process and kill_at is None and (must_start or signalled.is_set()):
                    process.stop()
                    kill_at = math.inf if signalled.is_set() else time.monotonic() + _FINISH_S
                if process and (process.has_ended() or time.monotonic() >= (kill_at or math.inf)):
                    how, process = process.close(), None
                    if kill_at is None:
                        _log.warning("The command %s. It starts again when a file changes.", how)
                if not process and signalled.is_set():
                    return
                if not process and must_start:
                    process, kill_at, must_start = Process(partial(_run, command), Limits()), None, False
    finally:
        if process:
            process.close()


def _run(command: Callable[[], int], child: Child) -> None:
    child.on_stop(partial(signal.raise_signal, signal.SIGTERM))
    sys.exit(command())


def _import_root(module: str) -> Path:
    """Return the folder from which `module` is imported, without importing it."""
    with suppress(ImportError, ValueError):
        spec = importlib.util.find_spec(module.partition(".")[0])
        if spec and (path := next(iter(spec.submodule_search_locations or ()), spec.origin)):
            return Path(path).absolute().parent
    return Path.cwd()


def _changes(folder: Path) -> Generator[list[str]]:
    """Yield the Python files that have changed, or an empty list, several times a second."""
    import watchfiles

    logging.getLogger("watchfiles").setLevel(logging.WARNING)  # It would log each write to the database.
    is_python = watchfiles.PythonFilter()
    # With a filter of its own, watch() would yield nothing for as long as other files keep changing.
    for changes in watchfiles.watch(
        folder, watch_filter=None, debounce=300, rust_timeout=100, yield_on_timeout=True, ignore_permission_denied=True
    ):
        paths = [path for change, path in changes if is_python(change, path)]
        for path in paths:
            with suppress(OSError):  # Python misses a change within one second that keeps the file's size.
                os.remove(importlib.util.cache_from_source(path))
        yield paths
