"""Calling the handler of one job, with its context, its hooks and its timeout."""

import asyncio
import inspect
import logging
import time

from .._client.hooks import run_hooks
from .attempt import Attempt, JobScope, refuse_awaitable
from .checkouts import checkouts
from .endings import DONE, Reject, decision_in
from .loops import watched
from .reasons import timeout_error
from .state import RunState
from .transaction import stepwise
from .write_locks import end_open_transactions

_log = logging.getLogger("sqlite_msg")

NOT_ASYNC = "The handler of a Worker cannot be async. Register it with @tasks.handler(topic) instead."


async def call_handler(state: RunState, scope: JobScope, attempt: Attempt, may_await: bool) -> None:
    """Run the handler in a copy of the current context, and raise if it has failed.

    If this returns, the attempt has an ending only if the handler has completed the job itself.
    Without `may_await`, it never suspends.
    """
    try:
        await stepwise(_call(state, attempt, may_await), attempt.assign(scope).run)
    except BaseException as error:
        _close(state, attempt, error)
        if attempt.ending is not DONE and (decision := decision_in(error)):
            _warn_of_discarded_writes(state, attempt, decision)
        raise
    if attempt.completion or attempt.loaded or checkouts:
        _close(state, attempt, None)


def _close(state: RunState, attempt: Attempt, error: BaseException | None) -> None:
    try:
        if attempt.completion:
            attempt.completion.close(error)
    finally:
        if (checkouts or attempt.loaded) and state.is_original_process():
            end_open_transactions(attempt, state.worker._name_of(attempt.job), error)


def _warn_of_discarded_writes(state: RunState, attempt: Attempt, decision: BaseException) -> None:
    worker, job = state.worker, attempt.job
    if job.topic not in worker._warned_of_discards and attempt.scope.has_writes():
        worker._warned_of_discards.add(job.topic)
        _log.warning(
            "The job %s %s raised %s, which discards its writes on the worker's connection. "
            "To keep writes, make them in a step or on a connection of your own.",
            worker._name_of(job),
            job.id,
            type(decision).__name__,
        )


async def _call(state: RunState, attempt: Attempt, may_await: bool) -> None:
    worker, claimer, job = state.worker, state.claimer, attempt.job
    timeout_ms = worker._timeout_of(job)
    attempt.start(timeout_ms)
    worker._started(job, timeout_ms)
    started_at, cause = time.perf_counter(), None
    try:
        with worker._around(job):
            try:
                if run_hooks:
                    attempt.enter_hooks()
                result = worker.handler(job)
                if result is not None and inspect.isawaitable(result):
                    if not may_await:
                        refuse_awaitable(result, NOT_ASYNC)
                    result = await watched(attempt, result)
            except BaseException as error:
                attempt.finish(None, error)
                raise
            attempt.finish(result)
    except (Exception, asyncio.CancelledError) as error:
        # A handler that was told to stop may reject its job only because of that.
        is_rejected = isinstance(decision_in(error), Reject) and not attempt.told
        if is_rejected or not attempt.timed_out():
            raise
        cause = error
    finally:
        attempt.stop_clock()
    claimer.note_handler(time.perf_counter() - started_at)
    if cause is not None:
        raise timeout_error(timeout_ms) from cause
    if not attempt.is_completed():
        attempt.refuse_if_told()
