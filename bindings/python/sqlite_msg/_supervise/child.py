"""A worker process of the supervisor: it lists its jobs on a board, and ends when the supervisor does."""

import io
import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Literal, NamedTuple

from .._work.attempt import Outcome
from .._work.signals import on_shutdown_signal
from .._work.worker import Job, Worker
from . import board
from .burst import is_held_back
from .logs import configure_logging
from .process_group import Connection, halt, join_group, kill_group, open_memory

_pid = os.getpid()

_HELD_BACK_MS = 250  # A burst waits this long for a limit to lift before it looks at the queue again.

# A process reports its first job, and how its worker has ended. A "spent" one has reached `max_tasks`.
Report = Literal["working", "finished", "spent", "failed"]


class Limits(NamedTuple):
    """When a worker process ends without being asked to."""

    burst: bool = False
    max_tasks: int | None = None


class SupervisedWorker(Worker):
    """A worker that logs every attempt, and tells its supervisor, if it has one, which jobs it holds and runs."""

    _child: "Child | None" = None

    def _name_of(self, job: Job) -> str:
        """Return what the log calls the job. This must not raise."""
        return job.topic

    def _claimed(self, jobs: Sequence[Job]) -> None:
        if self._child:
            for job in jobs:
                self._child.board.add(job)

    def _started(self, job: Job, timeout_ms: int | None) -> None:
        if self._child:
            self._child.note_start(job, self._name_of(job), timeout_ms)

    @contextmanager
    def _around(self, job: Job) -> Iterator[None]:
        if self._child:
            self._child.board.set_running(job, True)
        try:
            yield
        finally:
            if self._child:  # A wait for the write lock may be the fault of another process.
                self._child.board.set_running(job, False)

    def _ended(self, job: Job, outcome: Outcome, error: BaseException | None) -> None:
        if self._child:
            self._child.note_end(job)
        name, seconds = self._name_of(job), job._attempt.elapsed_s()
        line = "%s %s (attempt %d) %s after %.3f s"
        self._log_attempt(job, name, outcome, error, line, name, job.id, job.attempts, outcome, seconds)


class Child:
    """The connection of a worker process to its supervisor."""

    def __init__(self, pipe: Connection, jobs: board.Writer, limits: Limits) -> None:
        self.board = jobs
        self._pipe = pipe
        self._limits = limits
        self._is_working = self._stopped = self._is_spent = False
        self._ended_jobs = 0
        self._on_stop: Callable[[], object] = bool

    def run(self, worker: SupervisedWorker) -> None:
        """Run `worker` until it is stopped or spent, or in a burst until no job is left for it."""
        configure_logging()
        worker._child = self
        if self._limits.burst:
            worker.idle_ms = 0
        self.on_stop(worker.stop)
        with on_shutdown_signal(self._stop):
            while not self._stopped:
                worker.run()
                if self._stopped or not self._limits.burst or not is_held_back(worker.db, worker.topic):
                    break
                worker.idle_ms = _HELD_BACK_MS

    def on_stop(self, callback: Callable[[], object]) -> None:
        """Call `callback` in any thread when the process has to stop, or now if it already has to."""
        self._on_stop = callback
        if self._stopped:
            callback()

    def note_start(self, job: Job, name: str, timeout_ms: int | None) -> None:
        self.board.start(job, name, timeout_ms)
        job._attempt.on_deadline = lambda deadline: self.board.move_deadline(job, deadline)
        if not self._is_working:
            self._is_working = True
            self._report("working")

    def note_end(self, job: Job) -> None:
        self.board.remove(job)
        self._ended_jobs += 1
        if self._ended_jobs == self._limits.max_tasks:
            self._is_spent = True
            self._stop()

    def _stop(self) -> None:
        self._stopped = True
        self._on_stop()

    def _report(self, report: Report) -> None:
        if os.getpid() == _pid:  # A copy that a job has forked must not report.
            self._pipe.send(report)

    def _listen(self) -> None:
        with suppress(EOFError, OSError):
            while order := self._pipe.recv():
                if order == "halt":
                    halt()
                self._stop()
        kill_group(os.getpid())


def main(pipe: Connection) -> None:
    """Run the supervisor's `work` function. This is the main program of a worker process."""
    join_group(pipe)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # A kill would lose buffered output.
    memory_name, limits = pipe.recv()
    child = Child(pipe, board.Writer(open_memory(memory_name, board.SIZE)), limits)
    work = pipe.recv()
    threading.Thread(target=child._listen, name="sqlite-msg-supervisor", daemon=True).start()
    ending: Report = "failed"
    try:
        work(child)
        ending = "spent" if child._is_spent else "finished"
    finally:
        child._report(ending)
