"""Calls into the store under gevent, which cannot switch greenlets while C code waits."""

import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any, TypeVar

T = TypeVar("T")

_MAX_THREADS = 32


def is_active() -> bool:
    """Tell whether threads are greenlets, and new locks therefore exclude other greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


def spawn(function: Callable[[], object]) -> None:
    import_module("gevent").spawn(function)


def call_in_thread(function: Callable[[], T]) -> T:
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
