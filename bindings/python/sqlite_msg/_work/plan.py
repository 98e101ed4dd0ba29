"""What the worker loop needs from a Worker."""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass

from .attempt import Attempt, Job, Outcome, StepRunner
from .loops import HandlerLoop


@dataclass(frozen=True)
class Dispatch:
    """What dispatcher.py needs to run concurrent handlers outside the worker's thread."""

    loop: HandlerLoop
    is_async: Callable[[Job], bool]
    connect: Callable[[], sqlite3.Connection]  # Any thread must be able to use this connection.


@dataclass(frozen=True)
class Plan:
    """The options and the hooks of one run. Worker describes those that have the same name there."""

    connection: Callable[[], sqlite3.Connection]  # A subclass replaces one that its framework has closed.
    slot: int  # This number tells the markers of the workers on one connection apart.
    topic: str
    handler: Callable[[Job], object]
    lease_ms: int | None
    idle_ms: int | None
    concurrency: int
    batch: int
    transaction: Callable[[], AbstractContextManager[object]] | None
    handle_signals: bool
    handler_in_transaction: bool
    shares_commits: bool
    stop: Callable[[], None]
    is_stopped: Callable[[], bool]
    timeout_of: Callable[[Job], int | None]
    claimed: Callable[[Sequence[Job]], None]
    started: Callable[[Job, int | None], None]
    around: Callable[[Job], AbstractContextManager[object]]
    open_steps: Callable[[Attempt], StepRunner]
    is_final: Callable[[Job, BaseException], bool]
    ended: Callable[[Job, Outcome, BaseException | None], None]
    dispatch: Dispatch | None = None
