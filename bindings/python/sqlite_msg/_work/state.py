"""What the stages of one run share, and whether the run has to end."""

import asyncio
import os
import threading
import time
from contextlib import suppress
from typing import Any

from .._client.background import Background
from .attempt import Attempt
from .base import BaseWorker
from .claimer import Claimer
from .signals import can_be_interrupted


class RunState:
    """One call of Worker.run() or Worker.run_async(). The threads of the jobs use it too."""

    def __init__(self, worker: BaseWorker, is_async: bool) -> None:
        self.worker = worker
        # This is the task of the worker's caller. No handler runs in it, so only a stop cancels it.
        self.task = _current_task() if is_async else None
        self._earlier_cancellations = self.task.cancelling() if self.task else 0
        self._pid = os.getpid()
        self.background = Background(worker.db)
        self.claimer = Claimer(worker, self.background.is_local, is_async, self.is_stopping)
        # These jobs wait for the stage that settles them, in order. Threads change it only by single operations.
        self.finished: dict[Attempt, None] = {}
        self._thread_woken, self._task_woken = threading.Event(), asyncio.Event()
        self.exit: BaseException | None = None  # The run ends and raises this.

    @property
    def stopped(self) -> bool:
        return self.exit is not None or self.worker._is_stopped()

    def cancellations(self) -> int:
        """Return how often the caller's task was cancelled during this run."""
        return int(self.task.cancelling() - self._earlier_cancellations) if self.task else 0

    def is_cancelled(self) -> bool:
        return self.cancellations() > 0

    def is_stopping(self) -> bool:
        return self.stopped or (self.task is not None and self.is_cancelled())

    def is_original_process(self) -> bool:
        """Tell the worker's process from a child that a handler has forked."""
        return os.getpid() == self._pid

    def is_interruption(self, error: BaseException) -> bool:
        """Tell whether the worker itself was interrupted. A handler can raise these errors too, and then fails."""
        if isinstance(error, asyncio.CancelledError):
            return self.is_cancelled()
        return isinstance(error, KeyboardInterrupt) and can_be_interrupted()

    def end_with(self, error: BaseException) -> None:
        """Claim no more, and raise the first such error once the running jobs are settled."""
        if not self.is_original_process():
            raise error
        if self.exit is None:
            self.exit = error

    def note_failure(self, attempt: Attempt, error: BaseException) -> None:
        """Keep the error of a job for its settlement. SystemExit and its like also end the run."""
        if not self.is_original_process():
            raise error  # A child that the handler has forked is exiting, and the job is not its own.
        attempt.fail(error, is_interruption := self.is_interruption(error))
        if is_interruption or not isinstance(error, Exception | asyncio.CancelledError):
            self.end_with(error)

    def finish(self, attempt: Attempt) -> None:
        """Pass a job from another thread or task to the stage that settles it."""
        self.finished[attempt] = None
        self.wake()

    def wake(self, *_: object) -> None:
        if not self.task:
            self._thread_woken.set()
            return
        with suppress(RuntimeError):  # The loop is closed.
            self.task.get_loop().call_soon_threadsafe(self._task_woken.set)

    async def wait(self, seconds: float) -> None:
        """Wait for at most this long until wake() is called."""
        if not self.task:
            self._thread_woken.wait(seconds)
            self._thread_woken.clear()
            return
        timer = self.task.get_loop().call_later(seconds, self._task_woken.set)
        try:
            await self._task_woken.wait()
        finally:
            timer.cancel()
            self._task_woken.clear()

    async def pause(self, seconds: float) -> None:
        if self.task:
            await asyncio.sleep(seconds)
        else:
            time.sleep(seconds)


def _current_task() -> Any:
    """Return the running task. On Python 3.10, give it the cancelling() of later versions."""
    task: Any = asyncio.current_task()
    if not hasattr(task, "cancelling"):
        requests: list[object] = []
        cancel = task.cancel

        def counted(msg: object = None) -> object:
            requests.append(msg)
            return cancel(msg)

        task.cancel, task.cancelling = counted, requests.__len__
    return task
