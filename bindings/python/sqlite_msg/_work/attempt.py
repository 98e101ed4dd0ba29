"""A job as its handler sees it, and what the worker knows about one attempt at it."""

import asyncio
import inspect
import json
import logging
import math
import os
import sqlite3
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, fields
from datetime import date
from functools import partial
from typing import Any, Literal, NoReturn, ParamSpec, Protocol, TypeVar

from .._client import errors
from .._client.background import running_loop
from .._client.connection import ask_engine, loaded_by_job, query, query_messages
from .._client.content import CONTENT_COLUMNS, Content
from .._client.hooks import EnteredHooks, run_hooks
from .._client.hosts import AsyncHost, Host
from .._client.messages import Value, _bind
from .._client.options import Duration

P = ParamSpec("P")
Callback = TypeVar("Callback", bound=Callable[[], object])
Outcome = Literal["done", "failed", "lost", "cancelled", "snoozed", "released"]

_log = logging.getLogger("sqlite_msg")

_REASON_LENGTH = 2000
_DETAIL_LENGTH = 30_000
_FRESH_S = 0.05  # The engine does not learn of a loss sooner, so a quick job need not ask.
_NO_TIMEOUT_MS = 2**31 - 1  # A clock with this timeout only tells the engine that the job is running.
_STORABLE = (str, int, float, bytes, bytearray, dict, list, tuple)
_ACK = "INSERT INTO msg_acks(id, token, allow_lapsed, result) VALUES (?, ?, 1, {})"
_COMPLETE = "INSERT INTO msg_acks(id, token, action, result) VALUES (?, ?, 'complete', {})"
COMPLETED = "{}, because job.complete() has ended the job. Do that work before job.complete(), or in another job."
_opening = threading.Lock()  # Two threads of a handler may make its first call of step() or complete() together.
_pausing = threading.Lock()  # This guards the timeout of an attempt while parallel steps pause and resume it.


class StepRunner(Protocol):
    """What a job needs from Steps in steps.py, which imports this module."""

    def step(self, name: str, function: Callable[[], object]) -> Any: ...
    def sleep(self, name: str, until: Duration | date) -> Any: ...
    def wait(self, name: str, timeout_ms: Duration | date | None) -> Any: ...
    def progress(self, value: object) -> None: ...
    def take_callback(self, callback: Callable[[], object]) -> bool: ...
    def require_none_running(self) -> None: ...
    def close(self, error: BaseException | None) -> None: ...


class Completer(Protocol):
    """What a job needs from Completion in completion.py, which imports this module."""

    is_accepted: bool

    def complete(self, host: Any, result: object) -> None: ...
    async def complete_async(self, host: Any, result: object) -> None: ...
    def state(self) -> str | None: ...
    def is_committed(self) -> bool: ...
    def protect(self, db: sqlite3.Connection) -> None: ...
    async def roll_back_async(self) -> None: ...
    def close(self, error: BaseException | None) -> None: ...
    def forget(self) -> None: ...


class JobScope(Protocol):
    """What a job needs from its Scope in scopes.py, which imports this module."""

    @property
    def db(self) -> sqlite3.Connection: ...
    @property
    def opened(self) -> sqlite3.Connection | None: ...
    @property
    def watched(self) -> sqlite3.Connection | None: ...
    def has_writes(self) -> bool: ...
    def adopt(self, callback: Callable[[], object]) -> Callable[[], object]: ...
    def new_completion(self, attempt: "Attempt") -> Completer: ...
    async def commit(self, attempt: "Attempt") -> None: ...


class _Claimed(Content):
    """The slot keeps the attempt out of a job's fields and out of vars(job)."""

    __slots__ = ("_attempt",)
    _attempt: "Attempt"


@dataclass(frozen=True)
class Job(_Claimed):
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

    @property
    def cancelled(self) -> bool:
        """Whether the job has timed out, was cancelled or has lost its lease. If so, stop working."""
        attempt: Attempt | None = getattr(self, "_attempt", None)
        if not attempt or not (attempt.told or attempt.is_lost() or attempt.timed_out()) or attempt.is_completed():
            return False
        attempt.told = True
        return True

    @property
    def stopping(self) -> bool:
        """Whether the worker is stopping, and waits for this handler. A long one may raise Snooze(0)."""
        attempt: Attempt | None = getattr(self, "_attempt", None)
        return bool(attempt and attempt.is_stopping())

    def before_commit(self, callback: Callback) -> Callback:
        """Call `callback()` in the acknowledgement's transaction, if the handler succeeds.

        Inside a step's function, the callback belongs to the transaction of that step.
        """
        if not callable(callback) or inspect.iscoroutinefunction(callback):
            raise TypeError("before_commit() needs a function that takes no argument and is not async.")
        attempt: Attempt | None = getattr(self, "_attempt", None)
        if not attempt or attempt.callbacks is None:
            raise RuntimeError(
                "before_commit() works only while the handler runs, on the job that the worker passed to it."
            )
        attempt.refuse_after_completion("before_commit() cannot add a function")
        adopted = attempt.scope.adopt(callback)
        if not (attempt.steps and attempt.steps.take_callback(adopted)):
            attempt.callbacks.append(adopted)
        return callback

    def complete(self, db: "Host | None" = None, /, result: object = None) -> None:
        """Make the job done in your own transaction on `db`, which you then commit. Its writes commit only once.

        `db` is whatever enqueue() takes, and in Django the default is the current atomic block.
        If this raises, for example because another worker has the job, that transaction is rolled back.
        """
        self._completion().complete(db, result)

    async def complete_async(self, db: AsyncHost, /, result: object = None) -> None:
        """Do what complete() does in the transaction of an AsyncSession, an AsyncConnection or aiosqlite."""
        await self._completion().complete_async(db, result)

    def step(self, name: str, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Return the stored result of this step. Without one, call `function`, and commit its writes with its result.

        The result is bytes, or anything that JSON can hold. In an async handler, await this call.
        """
        return self._steps("step").step(name, partial(function, *args, **kwargs) if callable(function) else function)

    def sleep(self, name: str, until: Duration | date) -> Any:
        """Postpone the job for a duration or until a date, at no cost of an attempt. In an async handler, await this.

        The handler then runs again from its beginning, and this call returns.
        """
        return self._steps("sleep").sleep(name, until)

    def wait(self, name: str, timeout_ms: Duration | date | None = None) -> Any:
        """Return the value of the job's signal `name`, or None after the timeout. In an async handler, await this.

        Until then the job is postponed as by sleep(). Every later run gets the same outcome.
        """
        return self._steps("wait").wait(name, timeout_ms)

    def progress(self, value: object) -> None:
        """Show a small JSON value in the job's status while this attempt runs. None clears it. This never waits."""
        attempt: Attempt | None = getattr(self, "_attempt", None)
        if attempt and (steps := attempt.open_steps()):
            steps.progress(value)

    def _steps(self, method: str) -> StepRunner:
        attempt: Attempt | None = getattr(self, "_attempt", None)
        if attempt and (steps := attempt.open_steps()):
            return steps
        raise RuntimeError(f"{method}() works only while the handler runs, on the job that the worker passed to it.")

    def _completion(self) -> Completer:
        attempt: Attempt | None = getattr(self, "_attempt", None)
        if not attempt:
            raise RuntimeError("complete() works only on the job that the worker passed to the handler.")
        with _opening:
            # A call after the handler's end only rolls its transaction back, and must not change the job's ending.
            completion = attempt.completion or attempt.scope.new_completion(attempt)
            if attempt.is_in_handler():
                attempt.completion = completion
        return completion


_FIELDS = [column.name for column in fields(Job)]
_COLUMNS = ", ".join(f'"{name}"' for name in _FIELDS)
_CLAIM = (
    f"SELECT {_COLUMNS}, {CONTENT_COLUMNS}, event_id, event_topic, call_timeout_ms, was_lost "
    "FROM msg_claim(?, ?, ?, ?, NULL, ?, ?, ?) WHERE release_on_hang = ?"
)


class Snooze(Exception):
    """A handler raises this to undo its writes and postpone its job without losing an attempt."""

    def __init__(self, delay_ms: Duration | date) -> None:
        super().__init__(delay_ms)
        self.delay_ms = delay_ms


class Reject(Exception):
    """A handler raises this to undo its writes and make its job a dead letter without another attempt."""


class NamedSnooze(Snooze):
    """The job waits for a signal or for the end of a sleep, which its status names."""

    def __init__(self, delay_ms: int, signal: str | None = None, sleep: str | None = None) -> None:
        super().__init__(delay_ms)
        self.names = signal, sleep


class NotStarted(Snooze):
    """The worker could not start the job's handler."""


class Attempt:
    """One delivery of a job. Times are those of time.monotonic()."""

    # The class has the initial values, because setting them all for each job would be slow.
    scope: JobScope  # A job has this from its start.
    is_async: bool | None = None  # This says which executor runs the job, once the worker has asked.
    call: Any = None  # The worker of tasks keeps the job's parsed value here.
    lost = acknowledged = False  # The second connection's thread writes these too.
    alone = False  # A shared transaction was rolled back, so the job runs again in its own.
    is_kept = False  # The job was lost, and the worker waits for its running jobs instead of postponing it.
    shares_transaction = False  # The handler runs in the transaction of earlier jobs of its batch.
    told = False  # The handler has seen job.cancelled, so its work may be incomplete.
    timeout_ms: int | None = None
    callbacks: list[Callable[[], object]] | None = None
    result: Any = None
    kept_result: tuple[str, Value] | None = None
    is_answering = False  # The job is a request, and `kept_result` is its answer.
    error: BaseException | None = None  # The handler, a callback or the commit has raised this.
    fatal_error: BaseException | None = None  # If the attempt fails, this makes its job a dead letter at once.
    is_interrupted = False  # That error has interrupted the worker, and is not the job's fault.
    outcome: Outcome = "released"
    is_dead = False  # The attempt has made its job a dead letter.
    context: Context | None = None  # The handler, its callbacks, the hooks and the log line run in this.
    steps: StepRunner | None = None  # Only a handler that uses steps or progress has this.
    completion: Completer | None = None  # Only a handler that has called complete() has this.
    loaded: list[int]  # From the job's start, this is what loaded_by_job has in its context.
    is_in_callbacks = False
    has_kept_lock = False  # The log has said that the job holds the write lock for too long.
    loop: asyncio.AbstractEventLoop | None = None  # This loop awaits an async handler.
    has_server = False
    is_stopping: Callable[[], bool] = bool
    pause_s: Callable[[sqlite3.Connection], float]  # This is Claimer.pause_s from the job's start.
    has_written: Callable[[], bool] = bool  # An async handler has itself written in the open transaction.
    on_deadline: Callable[[float], object] = bool  # This learns that a pause has moved the deadline.
    _blocked_loop: asyncio.AbstractEventLoop | None = None  # This loop was running when the handler began.
    _new_steps: Callable[["Attempt"], StepRunner] | None = None
    _hooks: EnteredHooks | None = None
    _deadline: float | None = None  # This is infinite during a pause.
    _paused_by: frozenset[object] = frozenset()
    _left_at_pause_s = 0.0

    def __init__(self, row: tuple[Any, ...], renewed_by: int | None, release_on_hang: bool) -> None:
        job = self.job = object.__new__(Job)  # The constructor of a frozen dataclass is slow.
        job.__dict__.update(zip(_FIELDS, row))
        object.__setattr__(job, "_attempt", self)
        job._set_content(row[len(_FIELDS) :])
        self.event: tuple[str | None, ...] = row[-4:-2]  # A subscription has copied the event with this id and topic.
        self._call_timeout_ms: int | None = row[-2]  # If the job is a call, its caller waits this long after the claim.
        self.was_lost: int = row[-1]  # The previous attempt ended without a settlement, perhaps in a crash.
        self.renewed_by = renewed_by  # This is the id of the process whose engine renews the claim.
        self.release_on_hang = release_on_hang  # While another job hangs, only a running clock keeps the claim.
        self.claimed_at = self.started_at = time.monotonic()

    def start(self, timeout_ms: int | None, new_steps: Callable[["Attempt"], StepRunner]) -> None:
        """Note that the handler begins. A batch that was rolled back starts its attempts again."""
        self.timeout_ms, self.callbacks, self.started_at = timeout_ms, [], time.monotonic()
        self.loaded = []
        loaded_by_job.set(self.loaded)
        self.steps = self.completion = None
        self._new_steps = new_steps
        if self.release_on_hang:
            if not self._set_clock(timeout_ms or _NO_TIMEOUT_MS):
                raise NotStarted(0)  # The engine has given the job back.
        elif timeout_ms is not None:
            self._set_clock(timeout_ms)  # The engine fails the job if its handler hangs.
        self._deadline = None if timeout_ms is None else self.started_at + timeout_ms / 1000

    def __enter__(self) -> None:
        """Enclose the call of the handler. Leaving raises the ending that a step has decided on, if any."""
        self.loop, self._blocked_loop = None, running_loop()

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._new_steps = None
        if self.steps:
            self.steps.close(error)

    def is_in_handler(self) -> bool:
        """Tell the call of the handler from that of its commit callbacks."""
        return self._new_steps is not None

    def is_completed(self) -> bool:
        return self.completion is not None and self.completion.is_committed()

    def refuse_after_completion(self, what: str) -> None:
        if self.completion and self.completion.is_accepted:
            raise RuntimeError(COMPLETED.format(what))

    def is_in_coroutine(self) -> bool:
        """Tell whether the handler's code that is running can await.

        A running loop is not enough, because a library such as Playwright leaves one set beside sync code.
        """
        if (loop := running_loop()) is None:
            return False
        return loop is self.loop or (loop is not self._blocked_loop and asyncio.current_task() is not None)

    def open_steps(self) -> StepRunner | None:
        """Return the handler's steps, or None if it has ended."""
        if not (new_steps := self._new_steps):
            return None
        if not self.steps:
            with _opening:
                self.steps = self.steps or new_steps(self)
        return self.steps

    def protect_from_progress(self, db: sqlite3.Connection) -> None:
        """Name the handler's connection to the engine, if another one has claimed the job and threads may report."""
        query(db, "SELECT msg_progress(?, ?, NULL)", self.job.id, self.job.token)

    def enter_hooks(self) -> None:
        if run_hooks and not self._hooks:
            self._hooks = EnteredHooks()
            self._hooks.enter(run_hooks, self.job)

    def leave_hooks(self, error: BaseException | None) -> None:
        if self._hooks:
            self.in_context(self._hooks.leave, error)

    def report(self, ended: Callable[[Job, Outcome, BaseException | None], None]) -> None:
        """Tell the worker and the hooks how the settled job has ended."""
        error, self.error = self.error, None
        if error is None:
            self.in_context(ended, self.job, self.outcome, None)
        elif not isinstance(error, NotStarted):
            frames = error.__traceback__
            try:
                raise error  # The receivers of Django's signal find the error in sys.exc_info().
            except BaseException:
                self.in_context(ended, self.job, self.outcome, error.with_traceback(frames))
        self.leave_hooks(error)

    def in_context(self, function: Callable[..., object], *arguments: object) -> None:
        if self.context is None:
            function(*arguments)
        else:
            self.context.run(function, *arguments)

    def elapsed_s(self) -> float:
        """Return the time since the handler began."""
        return time.monotonic() - self.started_at

    def left_s(self) -> float:
        """Return the time until the timeout."""
        return math.inf if self._deadline is None else self._deadline - time.monotonic()

    def expire(self) -> None:
        """Let the timeout end now."""
        self._deadline = 0

    def pause_timeout(self, step: object) -> None:
        """Stop the timeout while a step waits for the server. Killing its process would lose the step's result."""
        with _pausing:
            self._paused_by |= {step}
            if self.has_server and 0 < (left_s := self.left_s()) < math.inf:
                self._left_at_pause_s, self._deadline = left_s, math.inf
                self._set_clock(_NO_TIMEOUT_MS if self.release_on_hang else None)
                self.on_deadline(self._deadline)

    def resume_timeout(self, step: object) -> None:
        """End the step's pause, if it has one."""
        with _pausing:
            self._paused_by -= {step}
            if self.timeout_ms and self._deadline == math.inf and not self._paused_by:
                self._deadline = time.monotonic() + self._left_at_pause_s
                self._set_clock(self.timeout_ms, int(self.timeout_ms - self._left_at_pause_s * 1000))
                self.on_deadline(self._deadline)

    def finish(self) -> None:
        """Note that the handler has ended. The wait for the commit is not part of the timeout."""
        if (self._deadline is not None or self.release_on_hang) and not self.timed_out():
            self._deadline = None
            self._set_clock(None)

    def set_in_callbacks(self, is_in_callbacks: bool) -> None:
        """Note that the commit callbacks begin or end. They have no timeout, but the job counts as running."""
        self.is_in_callbacks = is_in_callbacks
        if self.release_on_hang and self.callbacks:
            self._set_clock(_NO_TIMEOUT_MS if is_in_callbacks else None)

    def abandon(self) -> None:
        """End the renewal of a claim that could not be settled. Otherwise it would last as long as its connection."""
        self._set_clock(0)

    def _set_clock(self, timeout_ms: int | None, elapsed_ms: int = 0) -> bool:
        """Return whether the engine renews the claim."""
        sql = "SELECT msg_claim_timeout(?, ?, ?, ?)"
        return bool(self.renewed_by and ask_engine(sql, self.job.id, self.job.token, timeout_ms, elapsed_ms))

    def is_lost(self) -> bool:
        """Tell whether the job was cancelled or has lost its lease. This never waits."""
        if not self.lost and time.monotonic() - self.claimed_at >= _FRESH_S and self.renewed_by == os.getpid():
            state = ask_engine("SELECT msg_claim_state(?, ?)", self.job.id, self.job.token)
            if state == "timed_out":
                self.expire()
            elif state != "held" and not (self.completion and self.completion.state()):
                self.lost = True
        return self.lost

    def is_obsolete(self) -> bool:
        """Tell whether a waiting job must not start, because it is lost or its caller has left."""
        timeout_ms = self._call_timeout_ms
        return self.is_lost() or (timeout_ms is not None and time.monotonic() >= self.claimed_at + timeout_ms / 1000)

    def timed_out(self) -> bool:
        deadline = self._deadline
        return deadline is not None and time.monotonic() >= deadline

    def keep_result(self) -> None:
        """Prepare for a later acknowledgement. The next handler may change the returned object."""
        self.callbacks = None
        if self.result is not None:
            self.kept_result, self.result = self._bind_result(self.result), None

    def send_answer(self, db: sqlite3.Connection) -> None:
        """Answer in the transaction of the acknowledgement, so that no caller hears of writes that are undone."""
        placeholder, parameter = self.kept_result or ("?", None)
        query(db, f"SELECT msg_reply(?, {placeholder})", self.job.id, parameter)

    def acknowledge(self, db: sqlite3.Connection) -> None:
        if self.is_answering:
            self.send_answer(db)
        self._insert_ack(db, _ACK, self.kept_result or self._bind_result(self.result))

    def complete(self, db: sqlite3.Connection, result: object) -> None:
        self._insert_ack(db, _COMPLETE, self._bind_result(result))

    def _insert_ack(self, db: sqlite3.Connection, sql: str, bound: tuple[str, Value] | None) -> None:
        """Acknowledge the job. A result that cannot be stored is left out."""
        job = self.job
        if bound:
            try:
                query(db, sql.format(bound[0]), job.id, job.token, bound[1])
                return
            except (ValueError, OverflowError, sqlite3.DataError, sqlite3.InterfaceError) as error:
                self.warn_of_result(error)  # SQLite cannot take this text or number.
            except sqlite3.OperationalError as error:
                if not errors.is_json_too_deep(error, bound[0]):
                    raise
                self.warn_of_result(error)
        query(db, sql.format("NULL"), job.id, job.token)

    def _bind_result(self, result: Any) -> tuple[str, Value] | None:
        """Return the placeholder and the parameter, or None if the result is neither a value nor JSON."""
        if result is None or is_write_cursor(result):
            return None
        try:
            return bind_result(result)
        except Exception as error:  # Encoding runs the methods of the result's own classes.
            self.warn_of_result(error)
            return None

    def warn_of_result(self, error: Exception) -> None:
        _log.warning("The result of job %s on %r cannot be stored: %s", self.job.id, self.job.topic, reason_of(error))


def claim(
    db: sqlite3.Connection,
    topic: str,
    count: int,
    lease_ms: int | None,
    wait_ms: int,
    isolate: bool | str,
    prefetch: bool,
    renew: bool,
    release_on_hang: bool,
    only_topics: Sequence[str],
) -> list[Attempt]:
    """Claim jobs. With `renew`, the engine keeps their leases until they are settled or `db` closes."""
    sql = f"{_CLAIM} AND topic IN ({', '.join('?' * len(only_topics))})" if only_topics else _CLAIM
    options = isolate, prefetch, renew, release_on_hang
    rows = query_messages(db, sql, topic, count, lease_ms, wait_ms, *options, *only_topics)
    renewed_by = os.getpid() if renew else None
    return [Attempt(row, renewed_by, release_on_hang) for row in rows]


def bind_result(result: Any) -> tuple[str, Value]:
    """Return the SQL placeholder and the parameter of what a handler has returned."""
    if isinstance(result, bool):
        return "json(?)", json.dumps(result)
    if result is not None and not isinstance(result, _STORABLE):
        raise TypeError(f"An object of type {type(result).__name__} is neither a value nor JSON.")
    return _bind(bytes(result) if isinstance(result, bytearray) else result)


def is_write_cursor(result: object) -> bool:
    """A lambda that writes returns its cursor without meaning to."""
    return isinstance(result, sqlite3.Cursor) and not result.description


def call_callbacks(callbacks: list[Callable[[], object]]) -> None:
    for callback in callbacks:  # A callback may add more callbacks.
        if inspect.isawaitable(returned := callback()):
            refuse_awaitable(returned, "A function given to before_commit() must not be async.")
        if inspect.isgenerator(returned) or inspect.isasyncgen(returned):
            raise TypeError("A function given to before_commit() is a generator. Remove its `yield`.")


def refuse_awaitable(awaitable: object, message: str) -> NoReturn:
    if inspect.iscoroutine(awaitable):
        awaitable.close()
    raise TypeError(message)


def job_fields(
    id: str, task: str, attempt: int, duration_ms: float, outcome: Outcome, final: bool
) -> dict[str, object]:
    """Return the `extra` of a job's log record. `final` says that the job has become a dead letter."""
    return {
        "job_id": id,
        "job_task": task,
        "job_attempt": attempt,
        "job_duration_ms": round(duration_ms, 3),
        "job_outcome": outcome,
        "job_final": final,
    }


def timeout_reason(timeout_ms: int | None) -> str:
    """Return the `reason` of an attempt that timed out."""
    return reason_of(timeout_error(timeout_ms))


def timeout_error(timeout_ms: int | None) -> TimeoutError:
    return TimeoutError(f"The handler exceeded its timeout of {timeout_ms} ms.")


def reason_of(error: BaseException) -> str:
    reason = type(error).__name__
    with suppress(BaseException):  # The error's __str__ may fail.
        reason += f": {error}"
    return _storable(reason[:_REASON_LENGTH])


def detail_of(error: BaseException) -> str | None:
    """Return the traceback with its causes. A long one keeps the first cause and the last error."""
    try:
        parts = traceback.format_exception(error)
    except BaseException:  # Formatting reads attributes of the error, which may fail.
        return None
    if sum(map(len, parts)) > _DETAIL_LENGTH:  # A long message must not displace the error's name and frames.
        parts = [_cut_middle(part, _DETAIL_LENGTH // 4) for part in parts]
    return _storable(_cut_middle("".join(parts), _DETAIL_LENGTH))


def _cut_middle(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length // 2]}\n[cut]\n{text[-length // 2 :]}"


def _storable(text: str) -> str:
    return text.replace("\0", "?").encode(errors="replace").decode()
