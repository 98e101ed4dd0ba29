"""The workers' public interface, which chooses the scope and the executors of the pipeline in run.py."""

import inspect
import sqlite3
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .._client.connection import ask_engine, query
from .._client.hosts import PlainHost, is_django, lent
from .._client.options import duration_ms, encode_options
from .base import MAX_JOBS, BaseWorker
from .executors import Executor, Inline
from .handler import NOT_ASYNC
from .run import Run
from .scopes import Scope
from .state import RunState

_LIBRARY = "SELECT msg_connection_state() ->> 'library'"


def work(db: PlainHost, topic: str, sql: str, **options: object) -> int:
    """Run msg_work and return the number of jobs done. `idle_ms` is 0 unless given."""
    encoded = encode_options({"idle_ms": 0, **options})
    with lent(db) as db:
        return int(query(db, "SELECT msg_work(?, ?, ?)", topic, sql, encoded)[0][0])


def serve(db: PlainHost, topic: str, sql: str, **options: object) -> int:
    """Run msg_serve and return the number of answers. `idle_ms` is 0 unless given."""
    encoded = encode_options({"idle_ms": 0, **options})
    with lent(db) as db:
        return int(query(db, "SELECT msg_serve(?, ?, ?)", topic, sql, encoded)[0][0])


def is_async(function: Callable[..., object]) -> bool:
    return any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))


def check_count(name: str, value: object) -> None:
    if type(value) is not int or not 1 <= value <= MAX_JOBS:
        raise ValueError(f"{name} must be an integer from 1 to {MAX_JOBS}, not {value!r}.")


@dataclass(eq=False)
class Worker(BaseWorker):
    """Runs `handler(job)` for each job of a topic or pattern.

    The handler's writes on `db` commit together with the acknowledgement, and its return value is
    the job's result. If the handler raises, its writes are rolled back and the job is retried with
    the backoff of its topic's policy. Raise Snooze to postpone the job, or Reject to give it up.

    lease_ms: the lease, which is renewed while the handler runs. The default is the node's setting.
    idle_ms: return after this long without a job. By default the worker runs until it is stopped.
    timeout_ms: fail an attempt that takes longer. It sets job.cancelled.
    batch: the most jobs in one claim. The worker takes more than one only from a backlog of quick jobs.
    handle_signals: stop on SIGINT and SIGTERM, when the worker runs in the main thread.
    """

    def __post_init__(self) -> None:
        if is_django(self.db):
            raise TypeError(
                "A Worker keeps its connection, which Django may close and replace. Use `manage.py msg_worker`, "
                "or register the function with @tasks.handler(topic)."
            )
        if not callable(self.handler):
            raise TypeError("The handler must be a function that takes a job.")
        if is_async(self.handler):
            raise TypeError(NOT_ASYNC)
        if inspect.isgeneratorfunction(self.handler) or inspect.isasyncgenfunction(self.handler):
            raise TypeError("The handler is a generator, which would never run. Remove its `yield`.")
        for name, least in (("lease_ms", 1), ("idle_ms", 0), ("timeout_ms", 1)):
            if (value := getattr(self, name)) is not None:
                setattr(self, name, duration_ms(name, value, least))
        check_count("batch", self.batch)

    def run(self) -> int:
        """Work until stopped or idle, and return the number of acknowledged jobs."""
        self._check_connection()
        scope = self._new_scope(RunState(self))
        return Run(scope, self._new_executors(scope)).work()

    def _check_connection(self) -> None:
        if self.db.in_transaction:
            raise sqlite3.ProgrammingError(
                "A worker cannot start inside a transaction. Commit first, and do not open its "
                "connection with autocommit=False."
            )
        query(self.db, "SELECT msg_check_locks()")
        if query(self.db, _LIBRARY) != [(ask_engine(_LIBRARY),)]:
            raise sqlite3.ProgrammingError(
                "The worker's connection has loaded another copy of the extension than the package's, which cannot "
                "see its claims. Load the extension with sqlite_msg.load(db), or from sqlite_msg.loadable_path()."
            )

    def _new_scope(self, state: RunState) -> Scope:
        """Return the scope of the worker's own connection."""
        return Scope(state)

    def _new_executors(self, scope: Scope) -> Sequence[Executor]:
        return [Inline(scope)]
