"""What the stages of one run share, and whether the run has to end."""

import asyncio
import os
import threading

from .._client.background import Background
from .attempt import Attempt
from .base import BaseWorker
from .claimer import Claimer
from .signals import can_be_interrupted


class RunState:
    """One call of Worker.run(). The threads of the jobs use it too."""

    def __init__(self, worker: BaseWorker) -> None:
        self.worker = worker
        self._pid = os.getpid()
        self.background = Background(worker.db)
        self.claimer = Claimer(worker, self.background.is_local, lambda: self.stopped)
        # These jobs wait for the stage that settles them, in order. Threads change it only by single operations.
        self.finished: dict[Attempt, None] = {}
        # These jobs have succeeded and left their slots, and are settled with the next ones. Only the worker uses it.
        self.deferred: dict[Attempt, None] = {}
        self._woken = threading.Event()
        self.exit: BaseException | None = None  # The run ends and raises this.

    @property
    def stopped(self) -> bool:
        return self.exit is not None or self.worker._is_stopped()

    def is_original_process(self) -> bool:
        """Tell the worker's process from a child that a handler has forked."""
        return os.getpid() == self._pid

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
        # A handler can raise KeyboardInterrupt too, and then fails.
        attempt.fail(error, is_interruption=isinstance(error, KeyboardInterrupt) and can_be_interrupted())
        if not isinstance(error, Exception | asyncio.CancelledError):
            self.end_with(error)

    def finish(self, attempt: Attempt) -> None:
        """Pass a job from another thread or task to the stage that settles it."""
        self.finished[attempt] = None
        self.wake()

    def wake(self, *_: object) -> None:
        self._woken.set()

    def wait(self, seconds: float) -> None:
        """Wait for at most this long until wake() is called."""
        self._woken.wait(seconds)
        self._woken.clear()
