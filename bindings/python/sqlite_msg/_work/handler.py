"""Calling the handler of one job, with its context, its hooks and its timeout."""

import asyncio
import inspect
import sqlite3
import time
from contextvars import copy_context
from typing import Any

from .attempt import Attempt, call_callbacks, refuse_awaitable, timeout_error
from .loops import watched
from .state import RunState
from .transaction import stepwise


async def call_handler(state: RunState, attempt: Attempt, refusal: str | None) -> None:
    """Run the handler in a copy of the current context, and raise if its job must not be acknowledged.

    refusal: why the handler may not return an awaitable, or None if it may.
    """
    if attempt.context is None:
        attempt.context = copy_context()
    await stepwise(_call(state, attempt, refusal), context=attempt.context)


def run_callbacks(state: RunState, attempt: Attempt) -> None:
    def run() -> None:
        with state.worker._around(attempt.job):
            call_callbacks(attempt.callbacks or [])

    attempt.in_context(run)


async def _call(state: RunState, attempt: Attempt, refusal: str | None) -> None:
    worker, claimer, job = state.worker, state.claimer, attempt.job
    timeout_ms = worker._timeout_of(job)
    worker._started(job, timeout_ms)
    attempt.is_stopping, attempt.pause_s, attempt.has_server = state.is_stopping, claimer.pause_s, not claimer.is_local
    attempt.start(timeout_ms, worker._open_steps)
    started_at, cause = time.perf_counter(), None
    try:
        with worker._around(job), attempt:
            attempt.enter_hooks()
            attempt.result = worker.handler(job)
            if attempt.result is not None and inspect.isawaitable(attempt.result):
                if refusal:
                    refuse_awaitable(attempt.result, refusal)
                await _await_result(state, attempt)
    except (Exception, asyncio.CancelledError) as error:
        if not attempt.timed_out() or state.is_interruption(error):
            raise
        cause = error
    finally:
        attempt.finish()
    claimer.note_handler(time.perf_counter() - started_at)
    if timeout_ms is not None and attempt.timed_out():
        raise timeout_error(timeout_ms) from cause
    if attempt.told:
        raise sqlite3.IntegrityError("The job was cancelled or lost its lease while its handler ran.")


async def _await_result(state: RunState, attempt: Attempt) -> None:
    task: Any = asyncio.current_task()
    try:
        # The handlers of run_async() are cancelled only by their timeout, and tasks also by the loss of their job.
        attempt.result = await watched(attempt, attempt.result, on_loss=not state.task)
    finally:
        # A failed TaskGroup leaves its request behind too, which would confuse the next handler's timeouts.
        while hasattr(task, "uncancel") and task.cancelling() and not state.is_cancelled():
            task.uncancel()
