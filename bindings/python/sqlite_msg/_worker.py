"""The worker loop: claim a job, run its handler, and acknowledge in the handler's transaction."""

import asyncio
import inspect
import json
import logging
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, field, fields
from typing import Any

from ._connection import LEGACY_TRANSACTION_CONTROL, Background, encode_options, milliseconds, query
from ._messages import Duration, Value
from ._signals import on_shutdown_signal

_log = logging.getLogger("sqlite_msg")

# A new job ends a wait at once. This limit only decides how soon an idle worker notices stop().
_WAIT_MS = 500
_POLL_S = 0.02
_REASON_LENGTH = 2000
_TEMPORARY_ERRORS = ("msg: BUSY", "msg: UNAVAILABLE", "database is locked")


@dataclass(frozen=True)
class Job:
    """A claimed message. The fields are columns of msg_claim."""

    id: str
    token: str
    topic: str
    value: Value
    sender: str
    attempts: int
    key: str | None
    group: str | None

    def json(self) -> Any:
        """Parse a value that was sent as a dict, a list or JSON text."""
        return json.loads(self.value) if isinstance(self.value, str | bytes) else self.value


_COLUMNS = ", ".join(f'"{column.name}"' for column in fields(Job))


class Snooze(Exception):
    """A handler raises this to undo its writes and postpone its job without losing an attempt."""

    def __init__(self, delay_ms: Duration) -> None:
        super().__init__(delay_ms)
        self.delay_ms = delay_ms


def work(db: sqlite3.Connection, topic: str, sql: str, **options: object) -> int:
    """Run msg_work and return the number of jobs done. `idle_ms` is 0 unless given."""
    encoded = encode_options({"idle_ms": 0, **options})
    return int(query(db, "SELECT msg_work(?, ?, ?)", topic, sql, encoded)[0][0])


def serve(db: sqlite3.Connection, topic: str, sql: str, **options: object) -> int:
    """Run msg_serve and return the number of answers. `idle_ms` is 0 unless given."""
    encoded = encode_options({"idle_ms": 0, **options})
    return int(query(db, "SELECT msg_serve(?, ?, ?)", topic, sql, encoded)[0][0])


@dataclass(eq=False)
class Worker:
    """Runs `handler(job)` for each job of a topic or pattern, one job at a time.

    The handler's writes on `db` commit together with the acknowledgement. If the handler raises,
    they are rolled back and the job is retried with the backoff of its topic's policy.

    lease_ms: the lease, which is renewed while the handler runs. The default is the node's setting.
    idle_ms: return after this long without a job. By default the worker runs until it is stopped.
    transaction: a framework's transaction to run the handler in, such as Django's `atomic`.
    handle_signals: stop on SIGINT and SIGTERM, when the worker runs in the main thread.
    """

    db: sqlite3.Connection
    topic: str
    handler: Callable[[Job], object]
    _: KW_ONLY
    lease_ms: int | None = None
    idle_ms: int | None = None
    transaction: Callable[[], AbstractContextManager[object]] | None = None
    handle_signals: bool = True
    _stopped: bool = field(default=False, init=False, repr=False)

    def __post_init__(self) -> None:
        if not callable(self.handler):
            raise TypeError("The handler must be a function that takes a job.")
        if inspect.isgeneratorfunction(self.handler) or inspect.isasyncgenfunction(self.handler):
            raise TypeError("The handler is a generator, which would never run. Remove its `yield`.")
        for name, least in (("lease_ms", 1), ("idle_ms", 0)):
            value = getattr(self, name)
            if value is not None and (not isinstance(value, int) or value < least):
                raise ValueError(f"{name} must be an integer of at least {least}, not {value!r}.")

    def stop(self) -> None:
        """Let the worker finish its current job and return. Any thread may call this."""
        self._stopped = True

    def run(self) -> int:
        """Work until stopped or idle, and return the number of acknowledged jobs."""
        if inspect.iscoroutinefunction(self.handler):
            raise TypeError("An async handler needs `await worker.run_async()`.")
        with self._running() as background:
            if not background.refusal:
                background.submit(lambda _: None).result()  # Fail before claiming, if at all.
            while not self._stopped:
                if job := self._claim(self.db, _WAIT_MS):
                    with self._processing(job, background):
                        if inspect.isawaitable(self.handler(job)):
                            raise TypeError("An async handler needs `await worker.run_async()`.")
                elif self._idle_left_ms() == 0:
                    break
        return self._done

    async def run_async(self) -> int:
        """Do what run() does, but wait without blocking the event loop. The handler may be async.

        A transaction belongs to the whole connection, so a handler writes after its last `await`.
        """
        _refuse_autocommit(self.db)
        with self._running() as background:
            while not self._stopped:
                if job := await self._claim_async(background):
                    with self._processing(job, background):
                        result = self.handler(job)
                        if inspect.isawaitable(result):
                            await result
                elif self._idle_left_ms() == 0:
                    break
        return self._done

    @contextmanager
    def _running(self) -> Iterator[Background]:
        if self.db.in_transaction:
            raise sqlite3.ProgrammingError(
                "A worker cannot start inside a transaction. Commit first, and do not open its "
                "connection with autocommit=False."
            )
        self._lease_ms: int = self.lease_ms or query(self.db, "SELECT msg_config('lease_ms')")[0][0]
        self._done = 0
        self._idle_since = time.monotonic()
        with ExitStack() as stack:
            if self.handle_signals:
                stack.enter_context(on_shutdown_signal(self.stop))
            background = Background(self.db)
            stack.callback(background.close)
            yield background

    def _idle_left_ms(self) -> int:
        if self.idle_ms is None:
            return _WAIT_MS
        return max(0, self.idle_ms - int((time.monotonic() - self._idle_since) * 1000))

    def _claim(self, db: sqlite3.Connection, wait_ms: int) -> Job | None:
        """Return the next job, or None if there is none. Outlast a locked file or an outage."""
        sql = f"SELECT {_COLUMNS} FROM msg_claim(?, 1, ?, ?)"
        wait_ms = min(wait_ms, self._idle_left_ms())
        while not self._stopped:
            try:
                with _lenient_text(db):
                    rows = query(db, sql, self.topic, self._lease_ms, wait_ms)
                return Job(*rows[0]) if rows else None
            except sqlite3.OperationalError as error:
                if not str(error).startswith(_TEMPORARY_ERRORS):
                    raise
                _log.warning("A claim on %r failed and will be repeated: %s", self.topic, error)
                time.sleep(_WAIT_MS / 1000)
        return None

    async def _claim_async(self, background: Background) -> Job | None:
        if background.refusal:
            await asyncio.sleep(0)
            job = None if self.db.in_transaction else self._claim(self.db, 0)
            if not job:
                await asyncio.sleep(_POLL_S)
            return job
        claim = background.submit(lambda db: self._claim(db, _WAIT_MS))
        try:
            job = await asyncio.wrap_future(claim)
            while job and self.db.in_transaction:  # The transaction is another task's.
                await asyncio.sleep(_POLL_S)
            return job
        except asyncio.CancelledError:
            # The claim may still succeed. Nobody will handle that job, so give it back.
            self.stop()
            if not claim.cancel():
                background.submit(lambda db: _release(db, j) if (j := claim.result()) else None)
            raise

    @contextmanager
    def _processing(self, job: Job, background: Background) -> Iterator[None]:
        """Keep the lease while the body runs, then acknowledge the job or give it back."""
        finished = threading.Event()
        lease_end = time.monotonic() + self._lease_ms / 1000
        if not background.refusal:
            background.submit(lambda db: self._renew(db, job, finished))
        try:
            with self.transaction() if self.transaction else _implicit_transaction(self.db):
                yield
                self._acknowledge(job, lease_end)
            self._done += 1
        except Snooze as snooze:
            _release(self.db, job, "msg_snooze", milliseconds(snooze.delay_ms))
        except BaseException as error:
            if _stops_worker(error):
                _release(self.db, job)
                raise
            _log.exception("Job %s on %r failed in attempt %d.", job.id, job.topic, job.attempts)
            _release(self.db, job, "msg_retry", _reason(error))
        finally:
            finished.set()
            self._idle_since = time.monotonic()

    def _renew(self, db: sqlite3.Connection, job: Job, finished: threading.Event) -> None:
        while not finished.wait(self._lease_ms / 3000):
            try:
                query(db, "SELECT msg_extend(?, ?, ?)", job.id, self._lease_ms, job.token)
            except sqlite3.Error as error:
                _log.warning("The lease of job %s was not renewed: %s", job.id, error)

    def _acknowledge(self, job: Job, lease_end: float) -> None:
        sql = "INSERT INTO msg_acks(id, token) VALUES (?, ?)"
        try:
            query(self.db, sql, job.id, job.token)
        except sqlite3.IntegrityError:
            if time.monotonic() < lease_end:
                raise  # The job was given back on purpose, so it must not count as done.
            # A handler that holds the file's write lock blocks the renewals, but it also blocks
            # every other worker. If the job can be claimed again, nobody else has done it.
            claim = "SELECT id, token FROM msg_claim(?) WHERE id = ?"
            again = query(self.db, claim, self.topic, job.id) if self.db.in_transaction else []
            if not again:
                raise
            query(self.db, sql, *again[0])


def _stops_worker(error: BaseException) -> bool:
    """A handler that awaits another cancelled task gets CancelledError too, which fails its job."""
    if not isinstance(error, asyncio.CancelledError):
        return not isinstance(error, Exception)
    try:
        task = asyncio.current_task()
    except RuntimeError:  # No event loop is running, so nothing can have cancelled the worker.
        return False
    cancelling = getattr(task, "cancelling", None)  # Python 3.10 cannot tell the two cases apart.
    return cancelling is None or cancelling() > 0


def _reason(error: BaseException) -> str:
    reason = type(error).__name__
    with suppress(Exception):  # The error's __str__ may fail.
        reason += f": {error}"
    return reason[:_REASON_LENGTH].replace("\0", "?").encode(errors="replace").decode()


def _release(
    db: sqlite3.Connection, job: Job, function: str = "msg_snooze", argument: object = 0
) -> None:
    try:
        query(db, f"SELECT {function}(?, ?, ?)", job.id, argument, job.token)
    except (sqlite3.Error, OverflowError) as error:
        _log.warning("Job %s was not released and returns when its lease ends: %s", job.id, error)


@contextmanager
def _lenient_text(db: sqlite3.Connection) -> Iterator[None]:
    """Let text that is not UTF-8 reach the handler. A failed claim would end the worker."""
    factory = db.text_factory
    db.text_factory = lambda data: data.decode(errors="surrogateescape")
    try:
        yield
    finally:
        db.text_factory = factory


def _refuse_autocommit(db: sqlite3.Connection) -> None:
    """While a handler awaits, its transaction would take in the writes of every other task."""
    if db.isolation_level is None or getattr(db, "autocommit", None) is True:
        raise sqlite3.ProgrammingError(
            "run_async() cannot use a connection in autocommit mode, because a failed job would "
            "undo the writes of other tasks. Give the worker a connection that was opened "
            "without isolation_level=None and autocommit=True."
        )


@contextmanager
def _implicit_transaction(db: sqlite3.Connection) -> Iterator[None]:
    """Begin at the first write, also in autocommit mode, so that slow work holds no lock."""
    with ExitStack() as stack:
        for name, autocommit, implicit in (
            ("autocommit", True, LEGACY_TRANSACTION_CONTROL),
            ("isolation_level", None, "DEFERRED"),
        ):
            if getattr(db, name, implicit) is autocommit:
                setattr(db, name, implicit)
                stack.callback(setattr, db, name, autocommit)
        with db:
            yield
