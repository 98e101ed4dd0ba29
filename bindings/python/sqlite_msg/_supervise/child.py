"""A worker process of the supervisor: it lists its jobs on a board, and ends when the supervisor does."""

import io
import itertools
import logging
import os
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import ClassVar, Literal, NamedTuple

from .._client.connection import is_temporary
from .._client.ending import note_supervised
from .._work.attempt import Attempt, Job
from .._work.base import MAX_JOBS
from .._work.checkouts import follow_sqlalchemy
from .._work.endings import Outcome, is_damage
from .._work.executors import Executor, Threads
from .._work.loops import HandlerLoop
from .._work.scopes import Scope
from .._work.signals import on_shutdown_signal
from .._work.state import RunState
from .._work.worker import Worker, check_count
from . import board
from .burst import is_held_back
from .logs import configure_logging
from .process_group import Connection, halt, join_group, kill_group, open_memory

_log = logging.getLogger("sqlite_msg")
_pid = os.getpid()

_CONNECT_AGAIN_S = 0.25
_SUPERVISOR_MS = 60_000  # This is ample time for the supervisor to halt a process that hangs.
_HELD_BACK_MS = 250  # A burst waits this long for a limit to lift before it looks at the queue again.

# A process reports the start of its worker, its first job, and how its worker has ended. A "spent" one is to be
# replaced. A "failed" worker has raised an error, and an "exited" one has obeyed a task's sys.exit().
Report = Literal["ready", "working", "finished", "spent", "exited", "failed", "damaged"]


class Limits(NamedTuple):
    """When and how a worker process ends without a signal."""

    burst: bool = False
    max_tasks: int | None = None
    is_concurrent: bool = False  # The process's other jobs can finish while one of them hangs.


class _RunningOnBoard(NamedTuple):
    """Encloses a job's own code. A wait for the write lock may be the fault of another process."""

    child: Child
    job: Job

    def __enter__(self) -> None:
        self.child.board.set_running(self.job, True)

    def __exit__(self, *_: object) -> None:
        self.child.note_return(self.job)


@dataclass(eq=False)
class SupervisedWorker(Worker):
    """The worker of tasks. It logs every attempt, and tells its supervisor, if any, which jobs it holds and runs.

    threads: how many sync tasks run at a time, beside up to `concurrency` async ones.
    """

    threads: int | None = field(default=None, kw_only=True)
    concurrency: int = field(default=1, kw_only=True)
    _shares_connection: ClassVar[bool] = False
    _child: Child | None = field(default=None, init=False)
    _loop: HandlerLoop = field(init=False)  # The async tasks run on this.

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.threads is not None:
            check_count("threads", self.threads)
        check_count("concurrency", self.concurrency)

    def run(self) -> int:
        try:
            if self._slots() > 1:
                self._loop.get()  # Several threads will use it.
            return super().run()
        finally:
            self._loop.release()

    def _is_stopped(self) -> bool:
        return self._stopped or self._loop.is_closed()

    def _slots(self) -> int:
        if self.threads and self.concurrency > 1:
            return min(self.threads + self.concurrency, MAX_JOBS)
        return self.threads or self.concurrency

    def _new_executors(self, scope: Scope) -> Sequence[Executor]:
        if self._slots() == 1:
            return super()._new_executors(scope)
        return self._new_threads(scope.state, self.threads or 1), self._new_async_executor(scope)

    def _new_async_executor(self, scope: Scope) -> Executor:
        """A thread waits for each async task, which therefore behaves as in a worker with one slot."""
        return self._new_threads(scope.state, self.concurrency)

    def _new_threads(self, state: RunState, size: int) -> Executor:
        return Threads(state, size, partial(self._new_thread_scope, state))

    def _new_thread_scope(self, state: RunState) -> Scope:
        """Return the scope of the calling thread, which has a connection of its own."""
        raise NotImplementedError

    def _may_hang(self) -> bool:
        """Any task may have a timeout. A supervisor kills the process for it, and gives back the other jobs."""
        return not self._child

    def _grace_ms(self) -> int:
        """Only the supervisor stops a task that hangs, and knows whether its job may be retried."""
        return _SUPERVISOR_MS if self._child else 0

    def _claimed(self, attempts: Sequence[Attempt]) -> None:
        if self._child:
            for attempt in attempts:
                self._child.board.add(attempt.job, bool(attempt.is_last))

    def _given_back(self, job: Job) -> None:
        if self._child:
            self._child.board.remove(job)

    def _started(self, job: Job, timeout_ms: int | None) -> None:
        if self._child:
            self._child.note_start(job, self._name_of(job), timeout_ms, timeout_ms is not None and self._runs_once(job))

    def _runs_once(self, job: Job) -> bool:
        """Tell whether an error or a timeout of the task makes its job a dead letter."""
        return False

    def _moved_deadline(self, job: Job, deadline: float) -> None:
        if self._child:
            self._child.board.move_deadline(job, deadline)

    def _succeeded(self, job: Job) -> None:
        if self._child:
            self._child.board.set_succeeded(job)

    def _around(self, job: Job) -> AbstractContextManager[object]:
        return _RunningOnBoard(self._child, job) if self._child else super()._around(job)

    def _ended(self, job: Job, outcome: Outcome, error: BaseException | None) -> None:
        if self._child:
            self._child.board.remove(job)
        name, seconds = self._name_of(job), job._attempt.elapsed_s()
        line = "%s %s (attempt %d) %s after %.3f s"
        self._log_attempt(job, name, outcome, error, line, name, job.id, job.attempts, outcome, seconds)


class Child:
    """The connection of a worker process to its supervisor."""

    def __init__(self, pipe: Connection, jobs: board.Writer, limits: Limits) -> None:
        self.board = jobs
        self._pipe = pipe
        self._limits = limits
        self._is_working = self._stopped = self._is_spent = self._is_damaged = False
        self._ended_jobs = itertools.count(1)  # Several threads may advance this.
        self._on_stop: Callable[[], object] = bool

    def connect(self, open_queue: Callable[[], sqlite3.Connection]) -> sqlite3.Connection | None:
        """Call `open_queue` until the file is free and the server answers. Return None if the process has to stop."""
        has_warned = False
        with on_shutdown_signal(self._stop):
            while not self._stopped:
                try:
                    return open_queue()
                except Exception as error:
                    if not is_temporary(error):
                        raise
                    if not has_warned:
                        configure_logging()
                        _log.warning("The worker process cannot start yet: %s", error)
                    has_warned = True
                time.sleep(_CONNECT_AGAIN_S)
        return None

    def run(self, worker: SupervisedWorker) -> None:
        """Run `worker` until it is stopped or spent, or in a burst until no job is left for it."""
        configure_logging()
        follow_sqlalchemy(has_no_queries=True)
        worker._child = self
        if self._limits.burst:
            worker.idle_ms = 0
        self.on_stop(worker.stop)
        self._report("ready")
        with on_shutdown_signal(self._stop):
            while not self._stopped:
                try:
                    worker.run()
                except Exception as error:  # A worker raises the damage of its own files only.
                    self._is_damaged = is_damage(error)
                    raise
                if self._stopped or not self._limits.burst or not is_held_back(worker.db, worker.topic):
                    break
                worker.idle_ms = _HELD_BACK_MS

    def on_stop(self, callback: Callable[[], object]) -> None:
        """Call `callback` in any thread when the process has to stop, or now if it already has to."""
        self._on_stop = callback
        if self._stopped:
            callback()

    def note_start(self, job: Job, name: str, timeout_ms: int | None, is_timeout_final: bool) -> None:
        self.board.start(job, name, timeout_ms, is_timeout_final)
        if not self._is_working:
            self._is_working = True
            self._report("working")

    def note_return(self, job: Job) -> None:
        """Count the job before it is settled, because more jobs of its claim would start by then."""
        self.board.set_running(job, False)
        if next(self._ended_jobs) == self._limits.max_tasks:
            self._retire()

    def _retire(self) -> None:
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
                (self._retire if order == "retire" else self._stop)()
        kill_group(os.getpid())


def main(pipe: Connection) -> None:
    """Run the supervisor's `work` function. This is the main program of a worker process."""
    join_group(pipe)
    note_supervised()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # A kill would lose buffered output.
    memory_name, limits = pipe.recv()
    child = Child(pipe, board.Writer(open_memory(memory_name, board.SIZE)), limits)
    work = pipe.recv()
    threading.Thread(target=child._listen, name="sqlite-msg-supervisor", daemon=True).start()
    ending: Report = "exited"
    try:
        work(child)
        ending = "spent" if child._is_spent else "finished"
    except Exception:
        ending = "damaged" if child._is_damaged else "failed"
        raise
    finally:
        child._report(ending)
