"""The workers' public interface. run.py has the loop."""

import inspect
import logging
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import KW_ONLY, dataclass, field
from typing import ClassVar

from .._client.connection import query
from .._client.options import Duration, duration_ms, encode_options
from .attempt import Attempt, Job, Outcome, Snooze, job_fields
from .plan import Plan
from .run import Run
from .steps import Steps
from .transaction import is_autocommit, run_blocking

__all__ = ["Job", "Snooze", "Worker", "serve", "work"]

_log = logging.getLogger("sqlite_msg")

_MAX_JOBS = 1000
_NO_CONTEXT = nullcontext()
_NO_STEPS = (
    "job.step() and job.sleep() cannot be used with transaction=, because a step has to commit "
    "while its handler runs. Give this topic a worker without that option."
)


def work(db: sqlite3.Connection, topic: str, sql: str, **options: object) -> int:
    """Run msg_work and return the number of jobs done. `idle_ms` is 0 unless given."""
    encoded = encode_options({"idle_ms": 0, **options})
    return int(query(db, "SELECT msg_work(?, ?, ?)", topic, sql, encoded)[0][0])


def serve(db: sqlite3.Connection, topic: str, sql: str, **options: object) -> int:
    """Run msg_serve and return the number of answers. `idle_ms` is 0 unless given."""
    encoded = encode_options({"idle_ms": 0, **options})
    return int(query(db, "SELECT msg_serve(?, ?, ?)", topic, sql, encoded)[0][0])


def is_async(function: Callable[..., object]) -> bool:
    return any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))


@dataclass(eq=False)
class Worker:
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
    """

    db: sqlite3.Connection
    topic: str
    handler: Callable[[Job], object]
    _: KW_ONLY
    lease_ms: Duration | None = None
    idle_ms: Duration | None = None
    timeout_ms: Duration | None = None
    concurrency: int = 1
    batch: int = 1
    transaction: Callable[[], AbstractContextManager[object]] | None = None
    handle_signals: bool = True
    _stopped: bool = field(default=False, init=False, repr=False)
    # If a subclass turns this off, only the commit callbacks and the acknowledgement are in the transaction.
    _handler_in_transaction: ClassVar[bool] = True

    def __post_init__(self) -> None:
        if not callable(self.handler):
            raise TypeError("The handler must be a function that takes a job.")
        if inspect.isgeneratorfunction(self.handler) or inspect.isasyncgenfunction(self.handler):
            raise TypeError("The handler is a generator, which would never run. Remove its `yield`.")
        for name, least in (("lease_ms", 1), ("idle_ms", 0), ("timeout_ms", 1)):
            if (value := getattr(self, name)) is not None:
                setattr(self, name, duration_ms(name, value, least))
        for name in ("concurrency", "batch"):
            value = getattr(self, name)
            if type(value) is not int or not 1 <= value <= _MAX_JOBS:
                raise ValueError(f"{name} must be an integer from 1 to {_MAX_JOBS}, not {value!r}.")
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

    def stop(self) -> None:
        """Let the worker finish its running jobs and return. Any thread may call this."""
        self._stopped = True

    def run(self) -> int:
        """Work until stopped or idle, and return the number of acknowledged jobs."""
        if is_async(self.handler):
            raise TypeError("An async handler needs `await worker.run_async()`.")
        if self.concurrency > 1:
            raise ValueError(
                "concurrency needs an async handler and `await worker.run_async()`. "
                "For other handlers, start more processes."
            )
        return run_blocking(Run(self._plan(), is_async=False).work())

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
        return await Run(self._plan(), is_async=True).work_async()

    def _plan(self) -> Plan:
        # A framework commits each job by itself, and no transaction is shared across an `await`.
        can_share = self._handler_in_transaction and not self.transaction and not is_async(self.handler)
        return Plan(
            connection=lambda: self.db,
            slot=id(self),
            topic=self.topic,
            handler=self.handler,
            lease_ms=duration_ms("lease_ms", self.lease_ms) if self.lease_ms else None,
            idle_ms=None if self.idle_ms is None else duration_ms("idle_ms", self.idle_ms),
            concurrency=self.concurrency,
            batch=self.batch,
            transaction=self.transaction,
            handle_signals=self.handle_signals,
            handler_in_transaction=self._handler_in_transaction,
            shares_commits=self.batch > 1 and can_share,
            stop=self.stop,
            is_stopped=lambda: self._stopped,
            timeout_of=self._timeout_of,
            claimed=self._claimed,
            started=self._started,
            around=self._around,
            open_steps=self._open_steps,
            is_final=self._is_final,
            ended=self._ended,
        )

    # The subclasses in this package override the following methods, which must not raise.

    def _timeout_of(self, job: Job) -> int | None:
        return None if self.timeout_ms is None else duration_ms("timeout_ms", self.timeout_ms)

    def _claimed(self, jobs: Sequence[Job]) -> None:
        """The worker has claimed these jobs, in a transaction that may still be open."""

    def _started(self, job: Job, timeout_ms: int | None) -> None:
        """The handler is about to run."""

    def _around(self, job: Job) -> AbstractContextManager[object]:
        """Enclose the handler, and later the commit callbacks, but not the waits for the write lock."""
        return _NO_CONTEXT

    def _open_steps(self, attempt: Attempt) -> Steps:
        """The handler has made its first call of step(), sleep() or progress()."""
        return Steps(attempt, self.db, _NO_STEPS if self.transaction else None)

    def _is_final(self, job: Job, error: BaseException) -> bool:
        """Tell whether this failure makes the job a dead letter, whatever attempts it has left."""
        return False

    def _ended(self, job: Job, outcome: Outcome, error: BaseException | None) -> None:
        """The job is settled, or is no longer this worker's."""
        if outcome in ("failed", "lost", "cancelled"):
            ending = "was cancelled" if outcome == "cancelled" else "failed"
            line = f"Job %s on %r {ending} in attempt %d."
            self._log_attempt(job, job.topic, outcome, error, line, job.id, job.topic, job.attempts)

    def _log_attempt(
        self, job: Job, name: str, outcome: Outcome, error: BaseException | None, line: str, *values: object
    ) -> None:
        """Log `line` with the job's fields. A failure is an error, and has its traceback."""
        failed, attempt = outcome in ("failed", "lost"), job._attempt
        fields = job_fields(job.id, name, job.attempts, attempt.elapsed_s() * 1000, outcome, attempt.is_dead)
        level = logging.ERROR if failed else logging.INFO
        _log.log(level, line, *values, exc_info=error if failed else None, extra=fields)
