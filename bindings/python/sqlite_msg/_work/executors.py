"""Executors: where a job runs. Each passes its finished jobs to RunState.finished."""

import asyncio
import os
import queue
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Any, NoReturn

from .attempt import Attempt
from .endings import NotStarted
from .loops import closed_loop_error
from .scopes import Scope
from .state import RunState


class Executor:
    """Runs up to `size` jobs at a time. Only the worker's own thread calls its public methods."""

    def __init__(self, state: RunState, size: int) -> None:
        self._state, self._size = state, size
        self.running: dict[Attempt, Any] = {}  # These jobs run beside the worker, or wait to be settled.

    def has_room(self) -> bool:
        return len(self.running) < self._size

    def start(self, attempt: Attempt) -> None:
        raise NotImplementedError

    def conclude(self, attempt: Attempt) -> None:
        """The job is settled. Tell its hooks and the log, and free its place."""
        attempt.report(self._state.worker._ended)

    def defer(self, attempt: Attempt) -> None:
        """The job is settled later. End its hooks, so that they do not enclose the next job, and free its place."""
        attempt.leave_hooks(None)

    def check(self) -> None:
        """Finish the jobs that can no longer finish by themselves."""

    def close(self) -> None:
        """The run has ended, and all its jobs are concluded."""


class Inline(Executor):
    """Runs a job in the worker's own thread, which meanwhile does nothing else."""

    def __init__(self, scope: Scope) -> None:
        super().__init__(scope.state, 1)
        self._scope = scope

    def has_room(self) -> bool:
        return not self._state.finished

    def start(self, attempt: Attempt) -> None:
        self._scope.run(attempt)
        self._state.finished[attempt] = None


class Threads(Executor):
    """Runs each job in one of up to `size` threads, which start when they are needed.

    new_scope: returns the scope of the thread that calls it.
    """

    def __init__(self, state: RunState, size: int, new_scope: Callable[[], Scope]) -> None:
        super().__init__(state, size)
        self._new_scope = new_scope
        self._threads: list[threading.Thread] = []
        self._jobs: queue.SimpleQueue[tuple[Attempt, threading.Event] | None] = queue.SimpleQueue()
        self._reporting: set[Attempt] = set()  # These jobs are settled or deferred, and still occupy their threads.

    def start(self, attempt: Attempt) -> None:
        if len(self._threads) < min(self._size, len(self.running) + len(self._reporting) + 1):
            name = f"sqlite-msg-task-{len(self._threads) + 1}"
            thread = threading.Thread(target=copy_context().run, args=[self._serve], name=name, daemon=True)
            thread.start()
            self._threads.append(thread)
        may_leave = self.running[attempt] = threading.Event()
        self._jobs.put((attempt, may_leave))

    def conclude(self, attempt: Attempt) -> None:
        self._reporting.add(attempt)
        self.running.pop(attempt).set()

    defer = conclude

    def close(self) -> None:
        for _ in self._threads:
            self._jobs.put(None)
        for thread in self._threads:
            thread.join()

    def _serve(self) -> None:
        """A job stays in one thread from its first hook to its last, because hooks may keep thread-local state."""
        state, scope = self._state, None
        while job := self._jobs.get():
            attempt, may_leave = job
            try:
                scope = scope or self._new_scope()
                scope.run(attempt)
                scope.reset_cursors()  # In some journal modes, a cursor would block the worker's commit.
            except BaseException as error:
                if not state.is_original_process():
                    _exit_forked_child(error)
                if attempt.phase == "claimed":
                    attempt.fail(NotStarted())
                state.end_with(error)
            state.finish(attempt)
            may_leave.wait()
            try:
                (super().defer if attempt.is_deferred else super().conclude)(attempt)
            except BaseException as error:
                state.end_with(error)
            self._reporting.discard(attempt)
        if scope:
            scope.close()


class EventLoop(Executor):
    """Runs each job as an asyncio task, on a loop in another thread.

    A commit would block the loop, so the worker commits these jobs.
    """

    def __init__(
        self, state: RunState, size: int, loop: asyncio.AbstractEventLoop, new_scope: Callable[[], Scope]
    ) -> None:
        super().__init__(state, size)
        self._loop, self._new_scope = loop, new_scope
        self._tasks: dict[Attempt, asyncio.Task[object]] = {}  # The loop has only weak references to its tasks.

    def start(self, attempt: Attempt) -> None:
        scope = self.running[attempt] = self._new_scope()
        with suppress(RuntimeError):  # The loop is closed, which check() notices.
            self._loop.call_soon_threadsafe(self._create_task, attempt, scope)

    def conclude(self, attempt: Attempt) -> None:
        self.running.pop(attempt).close()
        super().conclude(attempt)

    def defer(self, attempt: Attempt) -> None:
        self.running.pop(attempt).close()
        super().defer(attempt)

    def check(self) -> None:
        if self._loop.is_closed():
            for attempt in self.running.keys() - self._state.finished.keys():
                attempt.fail(closed_loop_error())
                self._finish(attempt)

    def _create_task(self, attempt: Attempt, scope: Scope) -> None:
        def finish(_: object = None) -> None:
            if self._tasks.pop(attempt, None):
                self._finish(attempt)

        async def run() -> None:
            await scope.run_on_loop(attempt)
            finish()  # The callback waits for the loop's next turn, which another job may block.

        self._tasks[attempt] = self._loop.create_task(run())
        self._tasks[attempt].add_done_callback(finish)

    def _finish(self, attempt: Attempt) -> None:
        if attempt.phase == "claimed":  # Its task was cancelled, or its loop closed, before the handler began.
            attempt.fail(NotStarted())
        self._state.finish(attempt)


def _exit_forked_child(error: BaseException) -> NoReturn:
    """End a child that a job has forked. It has only this thread, whose end would lose the exit status."""
    if isinstance(error, SystemExit) and isinstance(error.code, int | None):
        os._exit(error.code or 0)
    traceback.print_exception(error)
    os._exit(1)
