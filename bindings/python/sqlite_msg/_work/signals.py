"""Stopping all workers of the main thread on SIGINT and SIGTERM, and on Ctrl-Break on Windows."""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

STOP_SIGNALS = [number for number in signal.Signals if number.name in ("SIGINT", "SIGTERM", "SIGBREAK")]

# Only the main thread uses these two.
_callbacks: list[Callable[[], None]] = []
_previous: dict[signal.Signals, Any] = {}
_fork = threading.local()  # `mask` is the signal mask of a thread that is forking.


@contextmanager
def on_shutdown_signal(callback: Callable[[], None]) -> Iterator[None]:
    """Call `callback` on the first signal. A second signal has its usual effect."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _callbacks.append(callback)
    if not _previous:
        for number in STOP_SIGNALS:
            _previous[number] = signal.signal(number, _handle)
    try:
        yield
    finally:
        if callback in _callbacks:  # A forked child has no callbacks.
            _callbacks.remove(callback)
        if not _callbacks:
            _restore()


def can_be_interrupted() -> bool:
    """Tell whether Ctrl-C could raise KeyboardInterrupt in this thread now."""
    return threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGINT) is not _handle


def _handle(*_: object) -> None:
    _restore()
    for callback in _callbacks:
        callback()


def _restore() -> None:
    while _previous:
        number, handler = _previous.popitem()
        signal.signal(number, handler or signal.SIG_DFL)


if sys.platform != "win32" and hasattr(os, "register_at_fork"):

    def _before_fork() -> None:
        """Block the signals, because one that reached the child's inherited handler would be lost."""
        _fork.mask = signal.pthread_sigmask(signal.SIG_BLOCK, list(_previous)) if _previous else None

    def _after_fork() -> None:
        if (mask := getattr(_fork, "mask", None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _after_fork_in_child() -> None:
        """A child runs no worker, so SIGTERM must end it as it would outside a handler."""
        _callbacks.clear()
        _restore()
        _after_fork()

    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
