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
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass, fields
from datetime import date
from functools import partial
from typing import Any, Literal, NoReturn, Protocol

from .._client import errors
from .._client.background import running_loop
from .._client.connection import ask_engine, loaded_by_job, query
from .._client.content import CONTENT_COLUMNS, Content
from .._client.hooks import EnteredHooks, run_hooks
from .._client.hosts import AsyncHost, Host
from .._client.messages import Value, _bind
from .._client.options import MAX_DURATION_MS, Duration
from .._client.results import LostResult, refuse_form_of_loss
from .endings import DONE, Ending, NotStarted, Outcome, Snooze
from .reasons import reason_of, timeout_error

Phase = Literal["claimed", "running", "returned", "settled"]

_log = logging.getLogger("sqlite_msg")

_FRESH_S = 0.05  # The engine does not learn of a loss sooner, so a quick job need not ask.
_NO_TIMEOUT_MS = 2**31 - 1  # A clock with this timeout only tells the engine that the job is running.
_ACK = "INSERT INTO msg_acks(id, token, result) VALUES (?, ?, {})"
_COMPLETE = "INSERT INTO msg_acks(id, token, action, result) VALUES (?, ?, 'complete', {})"
COMPLETED = "{}, because job.complete() has ended the job. Do that work before job.complete(), or in another job."
_opening = threading.Lock()  # Two threads of a handler may make its first call of step() or complete() together.
_pausing = threading.Lock()  # This guards the deadline of an attempt while parallel steps pause and resume it.


class StepRunner(Protocol):
    """What a job needs from Steps in steps.py, which imports this module."""

    def step(self, name: str, function: Callable[[], object]) -> Any: ...
    def sleep(self, name: str, until: Duration | date) -> Any: ...
    def wait(self, name: str, timeout: Duration | date | None, timeout_ms: Duration | date | None) -> Any: ...
    def progress(self, value: object) -> None: ...
    def open_completion(self) -> Completer | None: ...
    def require_none_running(self) -> None: ...
    async def finish_async(self, error: Exception) -> None: ...
    def close(self, error: BaseException | None) -> None: ...


class Completer(Protocol):
    """What a job needs from Completion in completion.py, which imports this module."""

    is_accepted: bool

    def complete(self, host: Any, result: object) -> None: ...
    async def complete_async(self, host: Any, result: object) -> None: ...
    def state(self) -> str | None: ...
    def is_committed(self) -> bool: ...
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
    @property
    def handler_db(self) -> sqlite3.Connection | None: ...
    def has_writes(self) -> bool: ...


class JobWorker(Protocol):
    """What a job needs from BaseWorker in base.py, which imports this module."""

    def _is_async_job(self, job: Job) -> bool: ...
    def _grace_ms(self) -> int: ...
    def _moved_deadline(self, job: Job, deadline: float) -> None: ...
    def _open_steps(self, attempt: Attempt) -> StepRunner: ...
    def _open_completion(self, attempt: Attempt) -> Completer: ...


class JobClaimer(Protocol):
    """What a job needs from Claimer in claimer.py, which imports this module."""

    is_local: bool
    outbox_file: str | None
    is_stopped: Callable[[], bool]
    renewed_by: int | None

    @property
    def worker(self) -> JobWorker: ...
    def pause_s(self, db: sqlite3.Connection) -> float: ...


class _Claimed(Content):
    """The slot keeps the attempt out of a job's fields and out of vars(job)."""

    __slots__ = ("_attempt",)
    _attempt: Attempt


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
        return bool(attempt and attempt.tell_if_cancelled())

    @property
    def stopping(self) -> bool:
        """Whether the worker is stopping, and waits for this handler. A long one may raise Snooze(0)."""
        attempt: Attempt | None = getattr(self, "_attempt", None)
        return bool(attempt and attempt.claimer.is_stopped())

    def complete(self, db: Host | None = None, /, result: object = None) -> None:
        """Make the job done in your own transaction on `db`, which you then commit. Its writes commit only once.

        In a step's function, this finishes that step instead. In a responder, `result` is the answer.
        `db` is whatever enqueue() takes, and in Django the default is the current atomic block.
        If this raises, for example because another worker has the job, that transaction is rolled back.
        """
        self._completion().complete(db, result)

    async def complete_async(self, db: AsyncHost, /, result: object = None) -> None:
        """Do what complete() does in the transaction of an AsyncSession, an AsyncConnection or aiosqlite."""
        await self._completion().complete_async(db, result)

    def step[**P](self, name: str, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Return the stored result of this step. Without one, call `function`, and store what it returns.

        The result is bytes, or anything that JSON can hold. In an async handler, await this call.
        If the handler catches the function's error and begins another step, later runs get StepFailed instead.
        """
        return self._steps("step").step(name, partial(function, *args, **kwargs) if callable(function) else function)

    def sleep(self, name: str, until: Duration | date) -> Any:
        """Postpone the job for a duration or until a date, at no cost of an attempt. In an async handler, await this.

        A duration is a timedelta or text such as "30s".
        The handler then runs again from its beginning, and this call returns.
        """
        return self._steps("sleep").sleep(name, until)

    def wait(
        self, name: str, timeout: Duration | date | None = None, *, timeout_ms: Duration | date | None = None
    ) -> Any:
        """Return the value of the job's signal `name`, or None after the timeout. In an async handler, await this.

        Until then the job is postponed as by sleep(). Every later run gets the same outcome.
        `timeout` is like the argument of sleep(). Only `timeout_ms` may be a number other than 0.
        """
        return self._steps("wait").wait(name, timeout, timeout_ms)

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
        return attempt.open_completion()


_FIELDS = [column.name for column in fields(Job)]
_COLUMNS = ", ".join(f'"{name}"' for name in _FIELDS)
CLAIM = (
    f"SELECT {_COLUMNS}, {CONTENT_COLUMNS}, delete_at, event_id, event_topic, call_timeout_ms, runs_alone, "
    "settles_alone, is_last_attempt FROM msg_claim(?, ?, ?, ?) "
    "WHERE slots = ? AND prefetch = ? AND renew = ? AND release_on_hang = ?"
)


class Attempt:
    """One delivery of a job. Only its own methods assign its attributes. Times are those of time.monotonic().

    The phase is "claimed" until the handler is called, "running" until that has ended, and then "returned".
    It is "settled" once the worker no longer holds the claim.
    The ending is None for as long as the job may still be acknowledged.
    """

    # The class has the initial values, because setting them all for each job would be slow.
    phase: Phase = "claimed"
    ending: Ending | None = None
    scope: JobScope  # A job has this from its start.
    context: Context | None = None  # The handler, the hooks and the log line run in this.
    loop: asyncio.AbstractEventLoop | None = None  # This loop awaits an async handler.
    loaded: Sequence[int] = ()  # This is what loaded_by_job has in the job's context.
    timeout_ms: int | None = None
    told = False  # The handler has seen job.cancelled, so its work may be incomplete.
    steps: StepRunner | None = None  # Only a handler that uses steps or progress has this.
    completion: Completer | None = None  # Only a handler that has called complete() outside a step has this.
    result: Any = None
    kept_result: tuple[str, Value] | None = None
    is_answering = False  # The job is a request, and `kept_result` is its answer.
    is_deferred = False  # The job has left its slot to the next one, and is acknowledged later.
    _deferred_at = 0.0
    _is_async: bool | None = None
    _is_lost = False
    _deadline: float | None = None  # This is infinite during a pause.
    _blocked_loop: asyncio.AbstractEventLoop | None = None  # This loop was running when the handler began.
    _hooks: EnteredHooks | None = None
    _hooks_context: Context  # A job with hooks has this.

    def __init__(self, row: tuple[Any, ...], claimer: JobClaimer) -> None:
        job = self.job = object.__new__(Job)  # The constructor of a frozen dataclass is slow.
        job.__dict__.update(zip(_FIELDS, row))
        object.__setattr__(job, "_attempt", self)
        job._set_content(row[len(_FIELDS) :])
        self.claimer = claimer
        self.has_lifetime = row[-7] is not None
        self.event: tuple[str | None, ...] = row[-6:-4]  # A subscription has copied the event with this id and topic.
        self._call_timeout_ms: int | None = row[-4]  # If the job is a call, its caller waits this long after the claim.
        self.runs_alone: int = row[-3]  # The job may have caused the crash that has ended its previous attempt.
        self._settles_alone: int = row[-2]  # The job is on its last attempt, or its previous attempt was lost.
        self.is_last: int = row[-1]  # A failure makes the job a dead letter.
        self._claimed_at = self._started_at = time.monotonic()

    @property
    def is_async(self) -> bool:
        """This says which executor runs the job, if the worker has two."""
        if self._is_async is None:
            self._is_async = self.claimer.worker._is_async_job(self.job)
        return self._is_async

    @property
    def is_call(self) -> bool:
        return self.is_answering or self._call_timeout_ms is not None

    # --- The phase ---

    def assign(self, scope: JobScope) -> Context:
        """Note whose connection the job uses from now on, and return the job's context."""
        self.scope, self.context = scope, copy_context()
        return self.context

    def start(self, timeout_ms: int | None) -> None:
        """Note that the handler begins. The engine fails the job if the handler hangs past its timeout and grace."""
        self.timeout_ms, self._started_at = timeout_ms, time.monotonic()
        self.loaded, self._blocked_loop = [], running_loop()
        loaded_by_job.set(self.loaded)
        clock_ms = timeout_ms and min(timeout_ms + self.claimer.worker._grace_ms(), MAX_DURATION_MS)
        if not self._set_clock(clock_ms or _NO_TIMEOUT_MS) and self.claimer.renewed_by:
            raise NotStarted  # The engine has given the job back.
        self._deadline = None if timeout_ms is None else self._started_at + timeout_ms / 1000
        self.phase = "running"

    def await_on(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop

    def finish(self, result: object, error: BaseException | None = None) -> None:
        """Note that the handler has returned or raised, and raise if a step has decided on another ending."""
        self.phase, self.result = "returned", result
        if self.steps:
            self.steps.close(error)

    def stop_clock(self) -> None:
        """The wait for the commit is not part of the timeout."""
        if not self.timed_out():
            self._deadline = None
            self._set_clock(None)

    def defer(self, may_hold_answer: bool) -> bool:
        """Put off the acknowledgement of a job that has succeeded, and tell whether that is allowed.

        The engine makes it if the worker is late. It cannot answer a call, so `may_hold_answer` promises to be in time.
        """
        if self.ending or self._settles_alone or self.timed_out():
            return False
        if not (may_hold_answer if self.is_call else self._finish_claim()):
            return False
        self.is_deferred, self._deferred_at = True, time.monotonic()
        if self._hooks:  # They may still be ending in another thread when the job is logged.
            self.context = self._hooks_context.copy()
        return True

    def _finish_claim(self) -> bool:
        placeholder, result = self.kept_result or ("?", None)
        sql = f"SELECT msg_claim_finish(?, ?, {placeholder})"
        try:
            return bool(ask_engine(sql, self.job.id, self.job.token, result))
        except (ValueError, OverflowError, sqlite3.Error):  # The acknowledgement replaces a result that SQLite refuses.
            return False

    def forget(self) -> None:
        """Note that the job is settled, or is no longer this worker's."""
        self.phase, self.result = "settled", None

    def is_in_handler(self) -> bool:
        return self.phase == "running"

    # --- The ending ---

    @property
    def error(self) -> BaseException | None:
        return self.ending.error if self.ending else None

    def decide(self, error: BaseException, is_final: bool = False) -> None:
        """Let the attempt end with `error`, whatever its running handler does next.

        The first error stays, but a failure replaces a snooze, and a final failure replaces both.
        """
        replaces_snooze = isinstance(self.error, Snooze) and not isinstance(error, Snooze)
        if not self.ending or replaces_snooze or (is_final and not self.ending.is_final):
            self.ending = Ending("released", error, is_final)

    def fail(self, error: BaseException, is_interruption: bool = False) -> None:
        """Note the error that has ended the handler or the commit. A job that is done stays so."""
        if self.ending is DONE:
            _log.error("Job %s is done, but its handler has failed after that.", self.job.id, exc_info=error)
        elif is_interruption or not (self.ending and self.ending.is_final):
            self.ending = Ending("released", error, stops_worker=is_interruption)

    def end(self, ending: Ending) -> None:
        """Note that the acknowledgement has committed, or what has become of a job that has failed."""
        self.ending = ending

    def report(self, ended: Callable[[Job, Outcome, BaseException | None], None]) -> None:
        """Tell the worker and the hooks how the settled job has ended."""
        ending = self.ending or Ending("released")
        if (error := ending.error) is None:
            self._in_context(ended, self.job, ending.outcome, None)
        else:
            self.ending = ending._replace(error=None)  # Its traceback has the handler's variables.
            if not isinstance(error, NotStarted):
                frames = error.__traceback__
                try:
                    raise error  # The receivers of Django's signal find the error in sys.exc_info().
                except BaseException:
                    self._in_context(ended, self.job, ending.outcome, error.with_traceback(frames))
        if not self.is_deferred:
            self.leave_hooks(error)

    # --- What the handler uses ---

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
        if self.phase != "running":
            return None
        if not self.steps:
            with _opening:
                self.steps = self.steps or self.claimer.worker._open_steps(self)
        return self.steps

    def open_completion(self) -> Completer:
        """Return the completion of the step whose function is calling, or else that of the job."""
        with _opening:
            if self.steps and (of_step := self.steps.open_completion()):
                return of_step
            # A call after the handler's end only rolls its transaction back, and must not change the job's ending.
            completion = self.completion or self.claimer.worker._open_completion(self)
            if self.phase == "running":
                self.completion = completion
        return completion

    def protect_from_progress(self, db: sqlite3.Connection) -> None:
        """Name the handler's connection to the engine, if another one has claimed the job and threads may report."""
        query(db, "SELECT msg_progress(?, ?, NULL)", self.job.id, self.job.token)

    def enter_hooks(self) -> None:
        assert self.context is not None
        self._hooks, self._hooks_context = EnteredHooks(), self.context
        self._hooks.enter(run_hooks, self.job)

    def leave_hooks(self, error: BaseException | None) -> None:
        if self._hooks:
            self._hooks_context.run(self._hooks.leave, error)

    def _in_context(self, function: Callable[..., object], *arguments: object) -> None:
        if self.context is None:
            function(*arguments)
        else:
            self.context.run(function, *arguments)

    # --- The timeout and the claim ---

    def elapsed_s(self) -> float:
        """Return the time since the handler began, without that of later jobs for which it has waited."""
        return (self._deferred_at or time.monotonic()) - self._started_at

    def left_s(self) -> float:
        """Return the time until the timeout."""
        return math.inf if self._deadline is None else self._deadline - time.monotonic()

    def expire(self) -> None:
        """Let the timeout end now."""
        self._deadline = 0

    def timed_out(self) -> bool:
        deadline = self._deadline
        return deadline is not None and time.monotonic() >= deadline

    def pause_timeout(self, is_paused: bool) -> None:
        """Begin or end one step's wait for the server. Killing its process would lose the step's result."""
        if self.claimer.is_local or self._deadline is None:
            return
        with _pausing:
            left_ms = ask_engine("SELECT msg_claim_pause(?, ?, ?)", self.job.id, self.job.token, is_paused)
            if self.phase == "running" and not self.timed_out():
                grace_ms = self.claimer.worker._grace_ms()
                self._deadline = math.inf if left_ms is None else time.monotonic() + (left_ms - grace_ms) / 1000
                self.claimer.worker._moved_deadline(self.job, self._deadline)

    def abandon(self) -> None:
        """End the renewal of a claim that could not be settled. Otherwise it would last as long as its connection."""
        self._set_clock(0)

    def _set_clock(self, timeout_ms: int | None) -> bool:
        """Return whether the engine renews the claim."""
        sql = "SELECT msg_claim_timeout(?, ?, ?)"
        return bool(self.claimer.renewed_by and ask_engine(sql, self.job.id, self.job.token, timeout_ms))

    def is_lost(self) -> bool:
        """Tell whether the job was cancelled or has lost its lease. This never waits."""
        if self.phase == "settled":
            return self._is_lost or (self.ending is not None and self.ending.outcome in ("lost", "cancelled"))
        if time.monotonic() - self._claimed_at >= _FRESH_S and self.claimer.renewed_by == os.getpid():
            state = "lost" if self._is_lost else ask_engine("SELECT msg_claim_state(?, ?)", self.job.id, self.job.token)
            if state == "timed_out":
                self.expire()
            elif state != "held" and not (self.completion and self.completion.state()):
                self._is_lost = True
        return self._is_lost

    def tell_if_cancelled(self) -> bool:
        """Tell the handler whether it should stop. If so, its job can no longer be acknowledged."""
        if is_cancelled := (self.told or self.is_lost() or self.timed_out()) and not self.is_completed():
            self.told = True
        return is_cancelled

    def refuse_if_told(self) -> None:
        """Raise if the handler was told to stop. Otherwise its work counts, however late it is."""
        if self.told and self.timed_out():
            raise timeout_error(self.timeout_ms)
        if self.told:
            raise sqlite3.IntegrityError("The job was cancelled or lost its lease while its handler ran.")

    def is_obsolete(self) -> bool:
        """Tell whether a waiting job must not start, because it is lost or its caller has left."""
        timeout_ms = self._call_timeout_ms
        return self.is_lost() or (timeout_ms is not None and time.monotonic() >= self._claimed_at + timeout_ms / 1000)

    # --- The result ---

    def keep_result(self) -> None:
        """Prepare for a later acknowledgement. The next handler may change the returned object."""
        if self.result is not None:
            self.kept_result, self.result = self._bind_result(self.result), None

    def keep_answer(self, value: object) -> None:
        """Let the acknowledgement also answer the job with `value`. Raise if that cannot be sent."""
        self.is_answering, self.kept_result = True, bind_result(value)

    def send_answer(self, db: sqlite3.Connection) -> None:
        """Answer in the transaction of the acknowledgement, so that no caller hears of writes that are undone."""
        placeholder, parameter = self.kept_result or ("?", None)
        query(db, f"SELECT msg_reply(?, {placeholder})", self.job.id, parameter)

    def acknowledge(self, db: sqlite3.Connection) -> None:
        if self.is_answering:
            self.send_answer(db)
        self._insert_ack(db, _ACK, self.kept_result if self.result is None else self._bind_result(self.result))

    def complete(self, db: sqlite3.Connection, result: object) -> None:
        """Acknowledge the job in the handler's own transaction, which must be open if the job is to be answered."""
        if self.is_answering:
            self.keep_answer(result)
            try:
                self.send_answer(db)
            except sqlite3.Error as error:
                if errors.engine_code(error) == "NOTFOUND":  # The acknowledgement's error says why the job is gone.
                    self._insert_ack(db, _COMPLETE, None)
                raise
        self._insert_ack(db, _COMPLETE, self.kept_result if self.is_answering else self._bind_result(result))

    def _insert_ack(self, db: sqlite3.Connection, sql: str, bound: tuple[str, Value] | None) -> None:
        """Acknowledge the job. If its result cannot be stored, the reason takes its place."""
        job = self.job
        if bound:
            try:
                query(db, sql.format(bound[0]), job.id, job.token, bound[1])
                return
            except (ValueError, OverflowError, sqlite3.DataError, sqlite3.InterfaceError) as error:
                bound = bind_result(self.lose_result(error))  # SQLite cannot take this text or number.
            except sqlite3.OperationalError as error:
                if not errors.is_json_too_deep(error, bound[0]):
                    raise
                bound = bind_result(self.lose_result(error))
        placeholder, parameter = bound or ("?", None)
        query(db, sql.format(placeholder), job.id, job.token, parameter)

    def _bind_result(self, result: Any) -> tuple[str, Value] | None:
        """Return the placeholder and the parameter, or None if the handler has no result."""
        if result is None or is_write_cursor(result):
            return None
        try:
            refuse_form_of_loss(result)
            return bind_result(result)
        except Exception as error:  # Encoding runs the methods of the result's own classes.
            return bind_result(self.lose_result(error))

    def lose_result(self, error: Exception) -> LostResult:
        """Report that the result cannot be stored, and return what is stored instead. The job is still done."""
        reason = reason_of(error)
        _log.warning("The result of job %s on %r cannot be stored: %s", self.job.id, self.job.topic, reason)
        return LostResult(reason)


def bind_result(result: Any) -> tuple[str, Value]:
    """Return the SQL placeholder and the parameter of what a handler has returned."""
    if isinstance(result, bool):
        return "json(?)", json.dumps(result)
    return _bind(bytes(result) if isinstance(result, bytearray | memoryview) else result, "the result")


def is_write_cursor(result: object) -> bool:
    """A lambda that writes returns its cursor without meaning to."""
    return isinstance(result, sqlite3.Cursor) and not result.description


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
