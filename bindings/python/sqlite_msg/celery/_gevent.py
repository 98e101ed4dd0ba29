"""Calls into the store under gevent, which cannot switch greenlets while C code waits."""

import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from itertools import islice
from traceback import walk_stack
from typing import Any

_MAX_THREADS = 32
_FORK_FRAMES = 8


def is_active() -> bool:
    """Tell whether threads are greenlets, and new locks therefore exclude other greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def spawn(function: Callable[[], object]) -> None:
    import_module("gevent").spawn(function)


def is_starting_program() -> bool:
    """Tell whether a hook of fork() runs for gevent's subprocess module, whose child only executes a program."""
    callers = islice(walk_stack(sys._getframe()), _FORK_FRAMES)
    return any(frame.f_globals.get("__name__") == "gevent.subprocess" for frame, _ in callers)


def raise_later(interruption: BaseException) -> None:
    """Raise an exception in this greenlet when it next waits."""
    gevent = import_module("gevent")
    gevent.get_hub().loop.run_callback(gevent.getcurrent().throw, interruption)


def call_in_thread[T](function: Callable[[], T]) -> T:
    """Run a function in a native thread while the other greenlets go on.

    A timeout or a kill is raised only when the function has ended, because the caller's lock guards what it uses.
    """
    gevent = import_module("gevent")
    hub = gevent.get_hub()
    if not hub.main_hub or gevent.getcurrent() is hub:
        return function()
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(function())
        except BaseException as error:  # gevent would print it.
            errors.append(error)

    call = _threads(hub).spawn(run)
    while not call.ready():
        try:
            call.wait()
        except BaseException as interruption:
            errors.insert(0, interruption)
    if errors:
        raise errors.pop(0)
    return results[0]


@cache
def _threads(hub: object) -> Any:
    """The hub's own pool resolves host names, so calls that wait for the store must not fill it."""
    return import_module("gevent.threadpool").ThreadPool(_MAX_THREADS, hub)
