"""The event loop on which a worker runs async handlers."""

import asyncio
import atexit
import os
import sys
import threading
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from typing import Any

from .attempt import Attempt, Job
from .endings import Snooze

_WATCH_S = 0.25

# These loops are not in use. The key is the process id, because a forked child must leave its parent's alone.
_free: defaultdict[int, list[asyncio.AbstractEventLoop]] = defaultdict(list)
_threads: ContextVar[set[object]] = ContextVar("threads")


class _Executor(ThreadPoolExecutor):
    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        call = super().submit(fn, *args, **kwargs)
        threads = _threads.get(set())
        threads.add(call)
        call.add_done_callback(threads.discard)
        return call


@contextmanager
def noting_threads() -> Iterator[set[object]]:
    """Yield a set of the body's unfinished calls in the default executor. It stays empty on an application's loop."""
    token = _threads.set(set())
    try:
        yield _threads.get()
    finally:
        _threads.reset(token)


class HandlerLoop:
    """The application's loop, or else one that this process keeps for its next worker.

    Clients and pools belong to the loop of their first use, so a process must not change its loop.
    in_thread: run a kept loop in a thread. Otherwise it runs only in the caller of run().
    """

    def __init__(self, application: asyncio.AbstractEventLoop | None = None, *, in_thread: bool = False) -> None:
        self._loop = self._application = application
        self._in_thread = in_thread
        self._thread: threading.Thread | None = None

    def get(self) -> asyncio.AbstractEventLoop:
        if not self._loop:
            try:
                self._loop = _free[os.getpid()].pop()
            except IndexError:
                self._loop = asyncio.new_event_loop()
                self._loop.set_default_executor(_Executor(thread_name_prefix="asyncio"))
            if self._in_thread:
                self._thread = threading.Thread(target=_serve, args=[self._loop], name="sqlite-msg-loop", daemon=True)
                self._thread.start()
                asyncio.run_coroutine_threadsafe(asyncio.sleep(0), self._loop).result()
        return self._loop

    def release(self) -> None:
        """Leave a kept loop to the next worker."""
        if self._loop and not self._application:
            if self._thread:
                self._loop.call_soon_threadsafe(self._loop.stop)
                self._thread.join()
            _free[os.getpid()].append(self._loop)
            self._loop = self._thread = None

    def is_closed(self) -> bool:
        return self._loop is not None and self._loop.is_closed()

    def run(self, job: Job, awaitable: Awaitable[object]) -> object:
        """Block this thread until the loop has awaited a job's handler, and adopt the context that it has left."""
        left = Context()

        async def handle() -> object:
            nonlocal left
            try:
                return await awaitable
            finally:
                left = copy_context()

        try:
            return self._run(job, handle())
        finally:
            for variable, value in left.items():
                variable.set(value)

    def _run(self, job: Job, awaitable: Awaitable[object]) -> object:
        loop = self.get()
        if self._application or self._thread:
            running = self._submit(outcome_of(job, awaitable))
            while not wait([running], _WATCH_S).done and not self.is_closed():
                pass
            return _result(running)
        for _ in range(2):  # The clients learn which connections were closed while the loop stood still.
            loop.call_soon(loop.stop)
            loop.run_forever()
        task = loop.create_task(outcome_of(job, awaitable))
        try:
            return loop.run_until_complete(task).result()
        finally:
            if task.cancel():  # Ctrl-C has interrupted the loop.
                loop.run_until_complete(asyncio.wait([task]))

    def _submit(self, outcome: Coroutine[Any, Any, Future[object]]) -> Future[Future[object]]:
        try:
            return asyncio.run_coroutine_threadsafe(outcome, self.get())
        except RuntimeError:  # The loop is closed.
            outcome.close()
            raise Snooze(0) from None


def _result(running: Future[Future[object]]) -> object:
    """A handler may have ended the application's loop itself, so only one that never began keeps its attempt."""
    if running.cancelled():
        raise Snooze(0)
    if not running.done():
        raise closed_loop_error()
    return running.result().result()


def closed_loop_error() -> RuntimeError:
    return RuntimeError("The application closed its event loop while the task was running.")


async def watched(attempt: Attempt, awaitable: Awaitable[object]) -> object:
    """Await a handler. Cancel it once when it has timed out, or its job is cancelled or lost."""
    task: Any = asyncio.current_task()
    attempt.await_on(loop := task.get_loop())
    timer: asyncio.TimerHandle

    def watch() -> None:
        nonlocal timer
        if attempt.is_completed():
            return
        if attempt.job.cancelled:
            task.cancel()
        else:  # A step may have paused the timeout, or the timer has fired slightly early.
            timer = loop.call_later(min(_WATCH_S, attempt.left_s()), watch)

    timer = loop.call_later(min(_WATCH_S, attempt.left_s()), watch)
    try:
        return await with_steps(attempt, awaitable)
    finally:
        timer.cancel()
        completion = attempt.completion
        if completion and completion.state() == "pending" and not isinstance(sys.exc_info()[1], GeneratorExit):
            await completion.roll_back_async()


async def with_steps(attempt: Attempt, awaitable: Awaitable[object]) -> object:
    """Await a handler and, if it fails, the steps that it has left running."""
    try:
        return await awaitable
    except Exception as error:
        if attempt.steps:
            await attempt.steps.finish_async(error)
        raise


async def outcome_of(job: Job, awaitable: Awaitable[object]) -> Future[object]:
    """Await a task. Its result or error comes back in a finished future, because a SystemExit would end the loop."""
    outcome = Future[object]()
    try:
        outcome.set_result(await watched(job._attempt, awaitable))
    except BaseException as error:
        outcome.set_exception(error)
    return outcome


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    while True:
        with suppress(SystemExit, KeyboardInterrupt):  # A task that a handler has started may raise these.
            return loop.run_forever()


@atexit.register
def _close_free_loops() -> None:
    for loop in _free.pop(os.getpid(), []):
        if tasks := [task for task in asyncio.all_tasks(loop) if task.cancel()]:
            loop.run_until_complete(asyncio.wait(tasks, timeout=1))
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()
