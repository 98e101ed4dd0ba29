"""The only use of a private name of asgiref."""

import os
from asyncio import AbstractEventLoop
from collections.abc import Iterator
from contextlib import contextmanager

from asgiref.sync import SyncToAsync

from .._client.private_names import require


@contextmanager
def awaiting_on(loop: AbstractEventLoop) -> Iterator[None]:
    """Let async_to_sync() use `loop` in this thread, as it does inside sync_to_async(), instead of a new one."""
    thread = vars(require("asgiref", SyncToAsync, "threadlocal"))
    before = thread.copy()
    thread.update(main_event_loop=loop, main_event_loop_pid=os.getpid())
    try:
        yield
    finally:
        thread.clear()
        thread.update(before)
