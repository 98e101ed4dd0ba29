"""Calling the handler of one job, with its context, its hooks and its timeout."""

import asyncio
import inspect
import logging
import sqlite3
import time
from collections.abc import Awaitable
from typing import Any

from .._client.hooks import run_hooks
from .attempt import Attempt, JobScope, call_callbacks, refuse_awaitable
from .checkouts import checkouts
from .endings import DONE, decision_in
from .loops import watched
from .reasons import timeout_error
from .state import RunState
from .transaction import stepwise
from .write_locks import end_open_transactions

_log = logging.getLogger("sqlite_msg")


async def call_handler(state: RunState, scope: JobScope, attempt: Attempt, refusal: str | None) -> None:
    """Run the handler in a copy of the current context, and raise if it has failed.

    If this returns, the attempt has an ending only if the handler has completed the job itself.
    refusal: why the handler may not return an awaitable, or None if it may.
    """
    try:
        await stepwise(_call(state, attempt, refusal), attempt.assign(scope).run)
    except BaseException as error:
        _close(state, attempt, error)
        if attempt.ending is not DONE and (decision := decision_in(error)):
            _warn_of_discarded_writes(state, attempt, decision)
        raise
    if attempt.completion or checkouts:
        _close(state, attempt, None)


def _close(state: RunState, attempt: Attempt, error: BaseException | None) -> None:
    try:
        if attempt.completion:
            attempt.completion.close(error)
    finally:
        if checkouts and state.is_original_process():
            is_over = error is not None or attempt.completion is not None
            end_open_transactions(attempt, state.worker._name_of(attempt.job), rolls_back=is_over)


def _warn_of_discarded_writes(state: RunState, attempt: Attempt, decision: BaseException) -> None:
    worker, job = state.worker, attempt.job
    if job.topic not in worker._warned_of_discards and worker._has_writes(attempt):
        worker._warned_of_discards.add(job.topic)
        _log.warning(
            "The job %s %s raised %s, which discards its writes on the worker's connection, even those after which "
            "it has called session.commit(). To keep writes, make them in a step or on a connection of your own.",
            worker._name_of(job),
            job.id,
            type(decision).__name__,
        )


def run_callbacks(state: RunState, attempt: Attempt) -> None:
    def run() -> None:
        with state.worker._around(attempt.job):
            call_callbacks(attempt.callbacks or [])

    attempt.set_in_callbacks(True)
    try:
        attempt.in_context(run)
    finally:
        attempt.set_in_callbacks(False)


async def _call(state: RunState, attempt: Attempt, refusal: str | None) -> None:
    worker, claimer, job = state.worker, state.claimer, attempt.job
    timeout_ms = worker._timeout_of(job)
    worker._started(job, timeout_ms)
    attempt.start(timeout_ms)
    started_at, cause = time.perf_counter(), None
    try:
        with worker._around(job):
            try:
                if run_hooks:
                    attempt.enter_hooks()
                result = worker.handler(job)
                if result is not None and inspect.isawaitable(result):
                    if refusal:
                        refuse_awaitable(result, refusal)
                    result = await _await_result(state, attempt, result)
            except BaseException as error:
                attempt.finish(None, error)
                raise
            attempt.finish(result)
    except (Exception, asyncio.CancelledError) as error:
        if not attempt.timed_out() or state.is_interruption(error):
            raise
        cause = error
    finally:
        attempt.stop_clock()
    claimer.note_handler(time.perf_counter() - started_at)
    if cause is None and attempt.completion and attempt.is_completed():
        return
    if timeout_ms is not None and attempt.timed_out():
        raise timeout_error(timeout_ms) from cause
    if attempt.told:
        raise sqlite3.IntegrityError("The job was cancelled or lost its lease while its handler ran.")


async def _await_result(state: RunState, attempt: Attempt, awaitable: Awaitable[object]) -> object:
    task: Any = asyncio.current_task()
    try:
        # The handlers of run_async() are cancelled only by their timeout, and tasks also by the loss of their job.
        return await watched(attempt, awaitable, on_loss=not state.task)
    finally:
        # A failed TaskGroup leaves its request behind too, which would confuse the next handler's timeouts.
        while hasattr(task, "uncancel") and task.cancelling() and not state.is_cancelled():
            task.uncancel()
