"""Stopping all workers of the main thread on SIGINT and SIGTERM."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

# Only the main thread uses these two.
_callbacks: list[Callable[[], None]] = []
_previous: dict[signal.Signals, Any] = {}


@contextmanager
def on_shutdown_signal(callback: Callable[[], None]) -> Iterator[None]:
    """Call `callback` on the first signal. A second signal has its usual effect."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _callbacks.append(callback)
    if not _previous:
        for number in (signal.SIGINT, signal.SIGTERM):
            _previous[number] = signal.signal(number, _handle)
    try:
        yield
    finally:
        _callbacks.remove(callback)
        if not _callbacks:
            _restore()


def _handle(*_: object) -> None:
    _restore()
    for callback in _callbacks:
        callback()


def _restore() -> None:
    while _previous:
        number, handler = _previous.popitem()
        signal.signal(number, handler or signal.SIG_DFL)
