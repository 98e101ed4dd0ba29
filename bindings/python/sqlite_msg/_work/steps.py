"""The steps and the progress of one attempt. docs/jobs/steps.md has the rules.

The protocol is written once, as coroutines that never suspend for a sync caller.
Tasks and Django subclass Steps, because they reach their connection and its transaction in other ways.
"""

import asyncio
import gc
import inspect
import json
import logging
import os
import sqlite3
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date, timedelta
from functools import partial
from itertools import takewhile
from typing import Any, NoReturn, cast

from .._client.background import POLL_S
from .._client.connection import ask_engine, is_temporary, query, query_messages, require_server
from .._client.errors import driver_error, engine_code, is_json_too_deep, result_code
from .._client.json_values import bind_exactly, json_copy
from .._client.options import Duration, duration_ms, milliseconds, require_unit
from .attempt import Attempt, is_write_cursor, refuse_awaitable
from .completion import Completion, RecordStep
from .endings import NamedSnooze, Reject, Snooze, decision_in
from .step_failures import FAILED, failure_of, record_of
from .transaction import LOCKED_S, ImplicitTransactions, commit, has_open_cursor, is_same_file, rollback, run_blocking
from .write_locks import BlockedStep

OpenCompletion = Callable[[Attempt, RecordStep], Completion]

_log = logging.getLogger("sqlite_msg")

_NAME_BYTES = 255
_SIGNAL_NAME_BYTES = 200
_NO_TIMEOUT = "36000d"  # This is close to the longest delay of a job.
_LIST = "SELECT name FROM msg_steps WHERE id = ?"
_LOOK_UP = "SELECT result, result_type FROM msg_steps WHERE id = ? AND name = ?"
_LOOK_UP_SIGNAL = "SELECT value, value_type FROM msg_signals WHERE id = ? AND name = ?"
_RECORD = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, {})"
_PROGRESS = "SELECT msg_progress(?, ?, json(?))"
_LOST = "The job was cancelled, timed out or lost its lease before its step {!r} was recorded."
_AWAIT = "In an async handler, write `await job.step(...)` and `await job.sleep(...)`. Await job.wait() too."
_START_TURNS = 3  # A step that was passed to create_task() or wait_for() starts within so many turns of the loop.


class AttemptEnded(BaseException):
    """This unwinds a handler whose attempt is over. Catching it does not change the job's ending."""


class _TryAgain(Exception):
    """A locked file or an outage has failed an operation that had no effect yet."""


@dataclass(eq=False)
class _Step:
    owner: Steps
    name: str
    function: Callable[[], object]
    is_async: bool  # A coroutine has called it, so the function runs on an event loop.
    is_sleep: bool  # This is also true for a wait. The function is then ours, and returns the deadline.
    signal: str | None = None  # The step waits for this signal.
    completion: Completion | None = None  # Only a step whose function has called job.complete() has this.
    yield_s: float = 0  # The step first leaves the write lock to other connections for this long.
    pauses_timeout: bool = False
    is_parallel: bool = False  # Another step was under way beside it, so only its own branch records its failure.
    data_version: object = None  # The file had this version before the step last waited for the write lock.
    own_error: Exception | None = None  # The function has raised this, so the handler may go on.
    refusal: Exception | None = None  # The function has made a refused call, and fails even if it catches this.

    @contextmanager
    def calling(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self.own_error = error
            raise

    async def pause(self, seconds: float) -> None:
        if self.is_async:
            await asyncio.sleep(seconds)
        else:
            time.sleep(seconds)


_current: ContextVar[_Step | None] = ContextVar("step", default=None)
# The running asyncio task has got the errors of these parallel steps, or the task that created it had got them.
_failed_in_branch: ContextVar[tuple[_Step, ...]] = ContextVar("failed_in_branch", default=())


class Steps:
    """Runs the steps of one call of a handler."""

    _json_advice = ""  # This ends the error about a result that JSON cannot hold.

    def __init__(self, attempt: Attempt, new_completion: OpenCompletion) -> None:
        self._attempt, self._job, self._new_completion = attempt, attempt.job, new_completion
        self._runs: dict[str, Coroutine[Any, Any, Any]] = {}  # The key is the step's name.
        self._unstarted: dict[_Step, object] = {}  # The value is the asyncio task that has yet to await the step.
        self._running: set[_Step] = set()
        self._is_closed = self._has_failed_step = False
        self._failed: set[str] | None = None  # Earlier runs have recorded these failures. The first step reads them.
        self._caught: dict[str, object] = {}  # The next step first stores these records under these names.
        self._parallel_failures: dict[_Step, object] = {}  # These records wait for a step of the same branch.
        self._pid = os.getpid()
        self._lock = threading.RLock()  # A step holds this while it uses the connection.

    def step(self, name: str, function: Callable[[], object]) -> Any:
        with self._failing_attempt():
            if not callable(function):
                raise TypeError(f"The step {name!r} needs a function, not a result. Write step(name, function, *args).")
            step = self._create(name, function, is_sleep=False)
        return self._start(step)

    def sleep(self, name: str, until: Duration | date) -> Any:
        with self._failing_attempt():
            deadline = _deadline_of("The duration of sleep()", require_unit("sleep()", until))
            step = self._create(name, lambda: deadline, is_sleep=True)
        return self._start(step)

    def wait(self, name: str, timeout: Duration | date | None, timeout_ms: Duration | date | None) -> Any:
        with self._failing_attempt():
            _check_name("signal", name, _SIGNAL_NAME_BYTES)
            timeout = require_unit("wait()", timeout, timeout_ms=timeout_ms)
            deadline = _deadline_of("The timeout of wait()", _NO_TIMEOUT if timeout is None else timeout)
            step = self._create(f"signal:{name}:deadline", lambda: deadline, is_sleep=True, signal=name)
        return self._start(step)

    def progress(self, value: object) -> None:
        text = None if value is None else json.dumps(json_copy(value, "the job's progress"), ensure_ascii=False)
        if self._is_closed:
            return
        # The engine delays its write while the calling connection has a transaction open.
        with suppress(sqlite3.ProgrammingError):  # The connection belongs to another thread.
            if db := self._progress_connection():
                query(db, _PROGRESS, self._job.id, self._job.token, text)
                return
        ask_engine(_PROGRESS, self._job.id, self._job.token, text)

    def open_completion(self) -> Completion | None:
        """Return the completion of the step in whose context the caller runs, if there is one."""
        if not (step := _current.get()) or step.owner is not self:
            # The caller may be a thread of a running step. Its rows are rolled back, so no such step may be recorded.
            for running in () if self._attempt.is_in_coroutine() else self._running.copy():
                running.refusal = _beside_step(running)
            return None
        step.completion = step.completion or self._new_completion(self._attempt, partial(self._complete, step))
        return step.completion

    def require_none_running(self) -> None:
        """Raise unless job.complete() may end the job now."""
        if (error := self._attempt.error) is not None:
            self._end_attempt(error)
        if running := self._running.copy():
            raise _beside_step(running.pop())
        for step in self._unstarted.copy():
            if step.signal or not _has_ended(self._runs[step.name]):
                skipped = f"the wait for {step.signal!r}" if step.signal else f"the step {step.name!r}"
                self._end_attempt(RuntimeError(f"job.complete() came before {skipped}. {_AWAIT}"))

    async def finish_async(self, error: Exception) -> None:
        """Let the running steps of a handler that has failed end, so that a retry does not repeat them."""
        attempt = self._attempt
        while any(step.is_async for step in self._running.copy()) and not (attempt.is_lost() or attempt.timed_out()):
            if not attempt.ending:
                attempt.decide(error, isinstance(decision_in(error), Reject))  # No further step starts.
            await asyncio.sleep(POLL_S)

    def close(self, error: BaseException | None) -> None:
        """Note that the handler has returned or raised `error`, and raise if a step has decided otherwise."""
        self._is_closed = True
        with self._lock:  # Another thread may still be committing a step.
            pass
        if isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit | asyncio.CancelledError):
            return
        if self._has_failed_step and isinstance(error, Exception):
            self._attempt.decide(error)  # A sleep beside that step must not hide its error.
        if (decided := self._attempt.error) is not None:
            raise decided
        for name, run in self._runs.items():
            if error is None and not _has_ended(run):
                raise RuntimeError(f"The handler returned before its step {name!r} had ended. {_AWAIT}")

    # --- The protocol ---

    @contextmanager
    def _failing_attempt(self, step: _Step | None = None, is_final: bool = False) -> Iterator[None]:
        """Let any error but the step's own fail the attempt. A handler that caught it would skip the step."""
        try:
            yield
        except Exception as error:
            if not self._is_closed and (not step or error is not step.own_error):
                self._attempt.decide(error, is_final)
            raise

    def _create(self, name: str, function: Callable[[], object], is_sleep: bool, signal: str | None = None) -> _Step:
        _check_name("step", name, _NAME_BYTES)
        if name.startswith(FAILED):
            raise ValueError(f"The step {name!r} needs another name, because {FAILED!r} marks a recorded failure.")
        self._require_attempt(name)
        if (outer := self._calling_step()) and outer in self._running:
            outer.refusal = RuntimeError(
                f"The step {name!r} cannot run inside the step {outer.name!r}, or beside it in another thread. "
                "Call one after the other."
            )
            raise outer.refusal
        if signal and name in self._runs:
            raise ValueError(f"This attempt has already waited for {signal!r}. In a loop, put the round into the name.")
        if name in self._runs:
            raise ValueError(f"This attempt has already used the step name {name!r}. Give each step its own name.")
        step = _Step(self, name, function, self._attempt.is_in_coroutine(), is_sleep, signal)
        if step.is_async and is_sleep:
            self._refuse_parallel_wait(step)
        return step

    def _refuse_parallel_wait(self, step: _Step) -> None:
        """A job wakes for one name only, so a race of a wait with another one or with a sleep would never end."""
        for other, task in self._unstarted.items():
            if other.is_sleep and task is asyncio.current_task() and (signal := step.signal or other.signal):
                raise RuntimeError(
                    f"The wait for {signal!r} cannot run beside another wait or a sleep. Await one after the other. "
                    "For either of two events, use one name with two values, or a timeout."
                )

    def _start(self, step: _Step) -> Any:
        for failed in _failed_in_branch.get():
            if record := self._parallel_failures.pop(failed, None):
                self._caught[FAILED + failed.name] = record
        run = self._runs[step.name] = self._run(step)
        if not step.is_async:
            return run_blocking(run)
        unstarted = [each for each in self._unstarted if not _has_ended(self._runs[each.name])]
        for other in *unstarted, *self._running.copy():
            other.is_parallel = step.is_parallel = True
        self._unstarted[step] = asyncio.current_task()
        return run

    async def _refuse_skipped_steps(self, step: _Step) -> None:
        """Raise if the task that awaits this step has called an earlier one and never started it."""
        task = asyncio.current_task()
        earlier = takewhile(lambda other: other is not step, self._unstarted)
        skipped = [other for other in earlier if self._unstarted[other] is task]
        del self._unstarted[step]
        for _ in range(_START_TURNS if skipped else 0):
            await asyncio.sleep(0)
        for other in skipped:
            if inspect.getcoroutinestate(self._runs[other.name]) == inspect.CORO_CREATED:
                raise RuntimeError(f"The step {step.name!r} was awaited before the step {other.name!r}. {_AWAIT}")

    async def _run(self, step: _Step) -> Any:
        try:
            with self._failing_attempt(step), self._as_running(step):
                if step.is_async:
                    await self._refuse_skipped_steps(step)
                found = await self._use_connection(step, self._begin)
                if self._caught:
                    await self._use_connection(step, self._record_caught)
                if found and self._has_failed_before(step):
                    step.own_error = failure_of(step.name, found[0])
                    raise step.own_error
                with self._postponing(), self._explaining_own_lock(step):
                    result = found[0] if found else await self._run_and_record(step)
                if step.is_sleep and not isinstance(result, int):
                    raise ValueError(f"The job already has a step {step.name!r}. Give the sleep a name of its own.")
                if not step.is_sleep:
                    return self._load(step.name, step.function, result)
                if step.signal:
                    return await self._outcome_of_wait(step, result)
            if (left_ms := result - _now_ms()) > 0:
                self._end_attempt(NamedSnooze(left_ms, sleep=step.name))
            return None
        except (Exception, AttemptEnded) as error:
            if error is step.own_error:
                self._has_failed_step = True
                if not self._has_failed_before(step):
                    self._note_failure(step, error)
            if step.is_async:
                await self._wait_for_parallel_steps(error)
            raise

    def _note_failure(self, step: _Step, error: BaseException) -> None:
        """Keep the record for the step that goes past the failure. Another asyncio task may know nothing of it."""
        if step.is_parallel:
            self._parallel_failures[step] = record_of(error)
            _failed_in_branch.set((*_failed_in_branch.get(), step))
        else:
            self._caught[FAILED + step.name] = record_of(error)

    async def _wait_for_parallel_steps(self, error: BaseException) -> None:
        """The end of the attempt would discard their results, and their effects would then repeat."""
        try:
            while any(other.is_async for other in self._running.copy()) and not self._is_closed:
                await asyncio.sleep(POLL_S)
            if self._has_failed_step and isinstance(error, AttemptEnded):
                await asyncio.sleep(2 * POLL_S)  # The error of that step reaches the handler first.
        except asyncio.CancelledError:
            if isinstance(error, Reject) and not self._is_closed:
                self._attempt.decide(error, is_final=True)
            raise

    async def _outcome_of_wait(self, step: _Step, deadline: int) -> Any:
        """Turn the step that has recorded the deadline into the one that records the signal's value, or None."""
        step.name = f"signal:{step.signal}:outcome"
        if found := await self._use_connection(step, self._begin):
            return found[0]
        left_ms = deadline - _now_ms()  # This precedes the read, so that a signal before the deadline counts.
        found = await self._use_connection(step, lambda _: self._begin(step, step.signal))
        if not found and left_ms > 0:
            self._end_attempt(NamedSnooze(left_ms, signal=step.signal))
        step.function = lambda: found[0] if found else None
        with self._explaining_own_lock(step):
            return await self._run_and_record(step)

    @contextmanager
    def _as_running(self, step: _Step) -> Iterator[None]:
        self._require_attempt(step.name)
        outer = _current.get()
        try:
            self._running.add(step)
            _current.set(step)
            if any(other is not step and not (other.is_async and step.is_async) for other in self._running.copy()):
                raise RuntimeError(
                    f"The step {step.name!r} cannot run while another thread runs a step of its job, because they "
                    "would share a transaction. Call one after the other, or await both in an async handler."
                )
            yield
        finally:
            _current.set(outer)
            self._running.discard(step)
            self._pause_timeout(step, False)

    @contextmanager
    def _postponing(self) -> Iterator[None]:
        """Let a function's Snooze act as a sleep does, so that no handler takes it for the step's failure."""
        try:
            yield
        except Exception as error:
            if isinstance(snooze := decision_in(error), Snooze):
                self._end_attempt(snooze)
            raise

    @contextmanager
    def _explaining_own_lock(self, step: _Step) -> Iterator[None]:
        """Replace the error of a locked file that the step does not wait out, because it has had an effect."""
        blocked = BlockedStep(self._attempt, step.name, step.is_async)
        try:
            yield
        except Exception as error:
            if _is_busy(error):
                self._refuse_own_lock(blocked)
            raise

    @contextmanager
    def _waiting_for_server(self, step: _Step) -> Iterator[None]:
        """Pause the job's timeout. If the block fails, the pause lasts until the step's next try or its end."""
        self._pause_timeout(step, True)
        yield
        self._pause_timeout(step, False)

    @contextmanager
    def _trying_server(self, step: _Step) -> Iterator[None]:
        """Enclose a read that _use_connection() may repeat."""
        try:
            with self._waiting_for_server(step):
                yield
        except Exception as error:
            if is_temporary(error):
                raise _TryAgain from error
            raise

    def _pause_timeout(self, step: _Step, is_paused: bool) -> None:
        if step.pauses_timeout != is_paused:
            step.pauses_timeout = is_paused
            self._attempt.pause_timeout(is_paused)

    def _refuse_own_lock(self, blocked: BlockedStep) -> None:
        with self._failing_attempt(is_final=True):  # Each further attempt would call the function, and fail alike.
            blocked.refuse_own_lock()

    def _begin(self, step: _Step, signal: str | None = None) -> list[Any]:
        """Return a list with the step's stored result or failure, or the value of `signal`. It is empty without one."""
        with self._trying_server(step):
            has_writes = self._has_writes()  # This may open the connection.
            found = [] if has_writes else self._find(step, signal)
        if has_writes:
            raise RuntimeError(
                f"The step {step.name!r} cannot begin, because the handler has uncommitted writes or an open "
                "transaction. Move the writes into a step, or behind the last one."
            )
        if not found:
            step.yield_s = self._attempt.claimer.pause_s(self._connection())
            if not step.is_async:  # A parallel task may be reading at this moment.
                self._refuse_open_cursor(step)
        return found

    def _find(self, step: _Step, signal: str | None) -> list[Any]:
        """A failure counts before a result that has reached MongoDB late, because the handler has acted on it."""
        if signal:
            return self._look_up(signal, _LOOK_UP_SIGNAL)
        if self._failed is None:
            names = {name for (name,) in query(self._connection(), _LIST, self._job.id)}
            self._failed = {name.removeprefix(FAILED) for name in names if name.startswith(FAILED)}
            if not names:
                return []
        return self._look_up(FAILED + step.name if self._has_failed_before(step) else step.name)

    def _look_up(self, name: str, sql: str = _LOOK_UP) -> list[Any]:
        rows = query_messages(self._connection(), sql, self._job.id, name)
        return [json.loads(result) if kind == "json" else result for result, kind in rows]

    def _has_failed_before(self, step: _Step) -> bool:
        return not step.is_sleep and step.name in (self._failed or ())

    def _record_caught(self, step: _Step) -> None:
        """Record the failures that the handler has gone past to reach `step`."""
        for name, record in list(self._caught.items()):
            _check_name("step's recorded failure", name, _NAME_BYTES)
            self._commit(step, name, record)
            del self._caught[name]

    async def _run_and_record(self, step: _Step) -> Any:
        if step.yield_s:
            await step.pause(step.yield_s)
        if step.is_async:
            return await self._call_and_commit(step)
        with self._around_function():
            try:
                return await self._call_and_commit(step)
            except BaseException:
                with self._lock:
                    # The transaction belongs neither to a thread that outlives its handler, nor to a forked child.
                    if not self._is_closed and os.getpid() == self._pid:
                        self._undo()
                raise

    async def _call_and_commit(self, step: _Step) -> Any:
        try:
            with step.calling():
                returned = step.function()
                if step.is_async and inspect.isawaitable(returned):
                    returned = await returned
        except Exception as error:
            if step.completion:
                return await self._completed_result(step, step.completion, error)
            if step.is_async:
                await self._use_connection(step, self._refuse_direct_writes)
            raise
        if not step.is_async and inspect.isawaitable(returned):
            refuse_awaitable(returned, f"The step {step.name!r} is async, so it needs an async handler.")
        if step.completion:
            result = await self._completed_result(step, step.completion, None)
            if result is None and returned is not None and not is_write_cursor(returned):
                line = "The return value of the step %r of job %s is not stored. Pass it to job.complete(result=...)."
                _log.warning(line, step.name, self._job.id)
            return result
        result = self._stored_form(step, returned)
        return await self._use_connection(step, lambda _: self._commit(step, step.name, result))

    def _complete(self, step: _Step, db: sqlite3.Connection, result: object) -> None:
        """Record the step in a transaction of its function."""
        if step not in self._running:
            raise RuntimeError(f"job.complete() was called by code that the step {step.name!r} has left running.")
        if (file := self._attempt.claimer.outbox_file) is not None:
            _require_outbox(db, file, step.name)
        self._record(db, step.name, self._stored_form(step, result))

    async def _completed_result(self, step: _Step, completion: Completion, error: Exception | None) -> Any:
        """Return what a function has committed with job.complete() before it has returned, or raised `error`."""
        found = []
        try:
            found = await self._use_connection(step, lambda _: self._look_up_completed(step, error is not None))
        finally:
            if not found and step.is_async:
                await completion.roll_back_async()
            elif not found:
                completion.roll_back()
        if not found:
            raise completion.failure(f"The step {step.name!r}", error)
        if error:
            line = "The step %r of job %s is done, but its function has failed after that."
            _log.error(line, step.name, self._job.id, exc_info=error)
        return found[0]

    def _look_up_completed(self, step: _Step, has_failed: bool) -> list[Any]:
        """An open transaction may have writes that no step can commit, or a record that has not committed."""
        if has_failed and not step.is_async:
            self._undo()
        if self._has_writes():
            raise RuntimeError(
                f"The step {step.name!r} has called job.complete(), and has left a transaction open on the worker's "
                "connection. Make all its writes in the transaction of that call, and commit it in the function."
            )
        with self._trying_server(step):
            return self._look_up(step.name)

    def _stored_form(self, step: _Step, result: object) -> Any:
        """Return a function's result as a replay will read it. A retry would only repeat the function's effect."""
        if is_write_cursor(result):
            return None
        with self._failing_attempt(is_final=True):
            if not step.is_sleep:
                result = self._dump(step.name, step.function, result)
            if isinstance(result, bytes | bytearray):
                return bytes(result)
            return json_copy(result, f"the result of the step {step.name!r}", self._json_advice)

    def _commit(self, step: _Step, name: str, result: Any) -> Any:
        """Commit the step's writes with the record `name`, and return the result that counts."""
        if step.is_async:
            self._refuse_direct_writes(step)
        if step.refusal:
            raise step.refusal
        if self._attempt.told:  # The function has seen job.cancelled, so its work may be incomplete.
            self._end_attempt(sqlite3.IntegrityError(_LOST.format(step.name)))
        can_repeat = not self._connection().in_transaction
        try:
            if can_repeat and not self._attempt.claimer.is_local:
                with self._waiting_for_server(step):  # This happens before the step takes the lock.
                    require_server(self._connection())
            if can_repeat:
                step.data_version = query(self._connection(), "PRAGMA data_version")
            with self._transaction():
                self._record(self._connection(), name, result)
        except Exception as error:
            if can_repeat and is_temporary(error):
                self._refuse_open_cursor(step)
                raise _TryAgain from error
            self._undo()
            if engine_code(error) == "LOCKED":
                self._end_attempt(sqlite3.IntegrityError(_LOST.format(step.name)))
            # On MongoDB, the record of an earlier attempt can arrive late, and the first result counts.
            if engine_code(error) == "EXISTS" and (found := self._look_up(name)):
                return found[0]
            raise
        return result

    def _record(self, db: sqlite3.Connection, name: str, result: Any) -> None:
        placeholder, result = bind_exactly(result)
        try:
            query(db, _RECORD.format(placeholder), self._job.id, self._job.token, name, result)
        except sqlite3.Error as error:
            if is_json_too_deep(error, placeholder) or isinstance(error, sqlite3.DataError):
                self._attempt.decide(error, is_final=True)
            raise

    async def _use_connection[T](self, step: _Step, operation: Callable[[_Step], T]) -> T:
        """Call `operation` where the connection may be used, and outlast a locked file or an outage."""

        def locked() -> T:
            with self._lock:
                self._require_open(step.name)
                try:
                    return operation(step)
                except _TryAgain as failure:
                    if _is_busy(failure.__cause__):
                        self._refuse_own_lock(blocked)
                        if db := self._attempt.scope.opened:
                            blocked.refuse_unknown_lock(db, step.data_version)
                    raise

        is_first, blocked = True, BlockedStep(self._attempt, step.name, step.is_async)
        while True:
            try:
                return await self._call_from_loop(locked) if step.is_async else locked()
            except _TryAgain:
                self._require_attempt(step.name)
                if self._attempt.claimer.is_stopped() and not is_first:
                    self._end_attempt(Snooze(0))
            is_first = False
            await step.pause(LOCKED_S)

    async def _call_from_loop[T](self, function: Callable[[], T]) -> T:
        if (call := self._in_thread(function)) is None:
            await asyncio.sleep(0)  # The steps of one gather() all begin before a sleep among them ends the attempt.
            return function()
        running = asyncio.ensure_future(call)
        running.add_done_callback(lambda _: running.cancelled() or running.exception())  # Otherwise asyncio may log it.
        try:
            await asyncio.wait([running])
        finally:
            if not running.done():  # A cancelled step must not leave a transaction running beside its handler.
                await asyncio.wait([running])
        return running.result()

    def _calling_step(self) -> _Step | None:
        if (step := _current.get()) and step.owner is self:
            return step
        if self._attempt.is_in_coroutine():
            return None
        # A thread that a step's function has started does not inherit its context.
        return next((step for step in self._running.copy() if not step.is_async), None)

    def _require_open(self, name: str) -> None:
        if self._is_closed:
            raise RuntimeError(f"The step {name!r} can run only while the handler of its job runs.")

    def _require_attempt(self, name: str) -> None:
        self._require_open(name)
        self._attempt.refuse_after_completion(f"The step {name!r} cannot run")
        if self._attempt.ending or self._job.cancelled:
            self._end_attempt(self._attempt.error or sqlite3.IntegrityError(_LOST.format(name)))

    def _end_attempt(self, error: BaseException) -> NoReturn:
        if not self._is_closed:
            self._attempt.decide(error)
        raise AttemptEnded(repr(self._attempt.error or error))

    def _refuse_direct_writes(self, step: _Step) -> None:
        """Parallel steps share the connection, so only the end of the attempt can undo such writes safely."""
        if self._has_writes():
            self._end_attempt(
                RuntimeError(
                    f"The connection has uncommitted writes at the end of the async step {step.name!r}. "
                    "In an async step, write in a transaction of your own, and call job.complete() in it."
                )
            )

    def _refuse_open_cursor(self, step: _Step) -> None:
        """A cursor keeps its snapshot, in which the step could not write after another connection has."""
        if has_open_cursor(self._connection()):
            gc.collect()  # The cursor may belong to an earlier job, and be garbage.
            if has_open_cursor(self._connection()):
                raise RuntimeError(
                    f"The step {step.name!r} cannot commit while a cursor of its connection has unread rows. "
                    "Fetch all its rows first, or close it."
                )

    # --- What the subclasses override ---

    def _dump(self, name: str, function: Callable[[], object], result: object) -> object:
        """Convert what a step's function has returned to bytes or JSON. An error makes the job a dead letter."""
        return result

    def _load(self, name: str, function: Callable[[], object], stored: Any) -> Any:
        """Convert a step's stored result to what job.step() returns."""
        return stored

    def _connection(self) -> sqlite3.Connection:
        return self._attempt.scope.db

    def _progress_connection(self) -> sqlite3.Connection | None:
        """Return the handler's connection, unless using it here could wait."""
        return self._attempt.scope.opened

    def _in_thread[T](self, function: Callable[[], T]) -> Awaitable[T] | None:
        """Call `function` outside the event loop, or return None if the loop's thread uses the connection."""
        return None

    def _has_writes(self) -> bool:
        return self._connection().in_transaction

    def _around_function(self) -> AbstractContextManager[object]:
        """Enclose a sync step, whose function may write on the connection."""
        return ImplicitTransactions(self._connection())

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Join the function's transaction if it has one, and commit after the body."""
        db = self._connection()
        try:
            if not db.in_transaction:
                query(db, "BEGIN")
            yield
            commit(db)
        finally:
            rollback(db)

    def _undo(self) -> None:
        rollback(self._connection())


def _beside_step(step: _Step) -> RuntimeError:
    return RuntimeError(
        f"job.complete() cannot run beside the step {step.name!r}. To finish the job, call it last. To finish "
        "the step, call it in the step's function, or in a thread that has its context, as to_thread() does."
    )


def _require_outbox(db: sqlite3.Connection, file: str, name: str) -> None:
    """A retry looks only in the outbox of the worker's file. Without an outbox, a record could outlive its rows."""
    if not is_same_file(file, query(db, "PRAGMA database_list")[0][2]):
        raise sqlite3.ProgrammingError(
            f"job.complete() in the step {name!r} needs a connection to the worker's file {file!r}."
        )
    if query(db, "SELECT msg_config('outbox')") == [(0,)]:
        raise sqlite3.ProgrammingError(
            f"job.complete() in the step {name!r} needs the outbox, because MongoDB would otherwise keep the step "
            "even if its rows failed to commit. Remove the setting outbox=False."
        )


def _has_ended(run: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(run) == inspect.CORO_CLOSED


def _is_busy(error: BaseException | None) -> bool:
    return (cause := driver_error(error)) is not None and result_code(cause) == sqlite3.SQLITE_BUSY


def _check_name(kind: str, name: object, max_bytes: int) -> None:
    if not isinstance(name, str) or "\0" in name or not 1 <= len(name.encode()) <= max_bytes:
        raise ValueError(f"The name of a {kind} must be text of 1 to {max_bytes} bytes, not {name!r}.")


def _deadline_of(what: str, until: Duration | date) -> int:
    if isinstance(until, date):
        return cast(int, milliseconds("deliver_at", until))
    if (isinstance(until, timedelta) and until < timedelta()) or (isinstance(until, int | float) and until < 0):
        return _now_ms()
    return _now_ms() + duration_ms(what, milliseconds("delay_ms", until))


def _now_ms() -> int:
    return int(time.time() * 1000)
