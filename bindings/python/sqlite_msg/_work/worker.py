"""The workers' public interface, which chooses the scope and the executors of the pipeline in run.py."""

import asyncio
import inspect
import logging
import sqlite3
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .._client.connection import query
from .._client.hosts import PlainHost, is_django, lent
from .._client.options import duration_ms, encode_options
from .attempt import Job
from .base import MAX_JOBS, BaseWorker
from .batch import Batch
from .endings import Snooze
from .executors import EventLoop, Executor, Inline
from .run import Run
from .scopes import ConcurrentScope, FrameworkScope, Scope, SharedFrameworkScope, SharedScope
from .state import RunState
from .transaction import is_autocommit, run_blocking

__all__ = ["Job", "Snooze", "Worker", "serve", "work"]

_log = logging.getLogger("sqlite_msg")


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
    timeout_ms: fail an attempt that takes longer. It cancels an async handler and sets job.cancelled.
    concurrency: how many async handlers run at a time. They write only through job.before_commit().
    batch: how many jobs share one claim. Quick jobs also share their commits.
    transaction: a framework's transaction to run the handler in, such as Django's `atomic`.
    handle_signals: stop on SIGINT and SIGTERM, when the worker runs in the main thread.
    isolate: which jobs a concurrent worker runs alone after a crash: all "lost" ones, or only the "suspect" ones.
    """

    def __post_init__(self) -> None:
        if is_django(self.db):
            raise TypeError(
                "A Worker keeps its connection, which Django may close and replace. Use `manage.py msg_worker`, "
                "or pass `connection.connection` after ensure_connection(), together with transaction=atomic."
            )
        if not callable(self.handler):
            raise TypeError("The handler must be a function that takes a job.")
        if inspect.isgeneratorfunction(self.handler) or inspect.isasyncgenfunction(self.handler):
            raise TypeError("The handler is a generator, which would never run. Remove its `yield`.")
        for name, least in (("lease_ms", 1), ("idle_ms", 0), ("timeout_ms", 1)):
            if (value := getattr(self, name)) is not None:
                setattr(self, name, duration_ms(name, value, least))
        check_count("concurrency", self.concurrency)
        check_count("batch", self.batch)
        if self.isolate not in ("lost", "suspect"):
            raise ValueError(f"isolate must be 'lost' or 'suspect', not {self.isolate!r}.")
        if self.concurrency > 1 and self.transaction:
            raise ValueError(
                "concurrency cannot be combined with transaction=, because the handlers would share "
                "that transaction. Write through job.before_commit() instead."
            )
        if self.batch > 1 and self.concurrency > 1:
            raise ValueError(
                "batch cannot be combined with concurrency, which already claims a job for each "
                "free handler at once. Leave one of them out."
            )

    def run(self) -> int:
        """Work until stopped or idle, and return the number of acknowledged jobs."""
        if is_async(self.handler):
            raise TypeError("An async handler needs `await worker.run_async()`.")
        if self.concurrency > 1:
            raise ValueError(
                "concurrency needs an async handler and `await worker.run_async()`. "
                "For other handlers, start more processes, or use Tasks with threads."
            )
        return self._run()

    async def run_async(self) -> int:
        """Do what run() does, but wait without blocking the event loop. The handler may be async.

        A transaction belongs to the whole connection, so a handler writes after its last `await`,
        or through job.before_commit().
        """
        if self.concurrency == 1 and self._handler_in_transaction and is_autocommit(self.db):
            raise sqlite3.ProgrammingError(
                "run_async() cannot use a connection in autocommit mode, because a failed job would "
                "undo the writes of other tasks. Give the worker a connection that was opened "
                "without isolation_level=None and autocommit=True."
            )
        return await self._new_run(is_async=True).work_async()

    def _run(self) -> int:
        return run_blocking(self._new_run(is_async=False).work())

    def _new_run(self, is_async: bool) -> Run:
        self._check_connection()
        scope = self._new_scope(RunState(self, is_async))
        return Run(scope, self._new_executors(scope))

    def _check_connection(self) -> None:
        if self.db.in_transaction:
            raise sqlite3.ProgrammingError(
                "A worker cannot start inside a transaction. Commit first, and do not open its "
                "connection with autocommit=False."
            )
        [(warning,)] = query(self.db, "SELECT msg_check_locks()")
        if warning:
            _log.warning("%s", warning)

    def _new_scope(self, state: RunState) -> Scope:
        """Return the scope of the worker's own connection."""
        if self.transaction:
            return (SharedFrameworkScope if state.task else FrameworkScope)(state, self.transaction)
        scope = SharedScope(state) if state.task else Scope(state)
        # No transaction is shared across an `await`.
        return Batch(scope) if self.batch > 1 and not is_async(self.handler) else scope

    def _new_executors(self, scope: Scope) -> Sequence[Executor]:
        if self.concurrency == 1:
            return [Inline(scope)]
        return [EventLoop(scope.state, self.concurrency, asyncio.get_running_loop(), lambda: ConcurrentScope(scope))]
