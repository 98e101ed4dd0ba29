"""A worker process of the supervisor: it reports its jobs, and ends when the supervisor does."""

import io
import logging
import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Literal, NamedTuple

from .._work.attempt import Outcome
from .._work.worker import Job, Worker
from .process_group import Connection, halt, join_group, kill_group

_log = logging.getLogger("sqlite_msg")
_pid = os.getpid()


class Running(NamedTuple):
    """The report of the process's job. It has a timeout only while the job's own code runs."""

    id: str
    token: str
    name: str
    attempts: int
    timeout_ms: int | None


Report = Running | Literal["idle", "finished", "failed"]


class SupervisedWorker(Worker):
    """A worker that logs a line for each job, and tells its supervisor what it is running."""

    _pipe: Connection | None = None
    _started_at = 0.0

    def _name_of(self, job: Job) -> str:
        """Return what the log calls the job. This must not raise."""
        return job.topic

    def _started(self, job: Job, timeout_ms: int | None) -> None:
        self._started_at = time.monotonic()
        self._running = Running(job.id, job.token, self._name_of(job), job.attempts, timeout_ms)

    @contextmanager
    def _around(self, job: Job) -> Iterator[None]:
        self._report(self._running)
        try:
            yield
        finally:  # A wait for the write lock may be the fault of another process.
            self._report(self._running._replace(timeout_ms=None))

    def _ended(self, job: Job, outcome: Outcome, error: BaseException | None) -> None:
        self._report("idle")
        failed = outcome in ("failed", "lost")
        _log.log(
            logging.ERROR if failed else logging.INFO,
            "%s %s (attempt %d) %s after %.3f s",
            self._name_of(job),
            job.id,
            job.attempts,
            outcome,
            time.monotonic() - self._started_at,
            exc_info=error if failed else None,
        )

    def _report(self, report: Report) -> None:
        if self._pipe and _is_original():
            self._pipe.send(report)


class Child:
    """The connection of a worker process to its supervisor."""

    def __init__(self, pipe: Connection, burst: bool) -> None:
        self._pipe = pipe
        self._burst = burst
        self._stopped = False
        self._worker: Worker | None = None

    def run(self, worker: SupervisedWorker) -> None:
        """Run `worker` until the supervisor stops it, or in a burst until no job is ready."""
        configure_logging()
        if self._burst:
            worker.idle_ms = 0
        worker._pipe = self._pipe
        self._worker = worker
        if not self._stopped:
            worker.run()

    def _listen(self) -> None:
        with suppress(EOFError, OSError):
            while order := self._pipe.recv():
                if order == "halt":
                    halt()
                self._stopped = True
                if self._worker:
                    self._worker.stop()
        kill_group(os.getpid())


def main(pipe: Connection) -> None:
    """Run the supervisor's `work` function. This is the main program of a worker process."""
    join_group(pipe)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # A kill would lose buffered output.
    child = Child(pipe, pipe.recv())
    work = pipe.recv()
    threading.Thread(target=child._listen, name="sqlite-msg-supervisor", daemon=True).start()
    ending: Report = "failed"
    try:
        work(child)
        ending = "finished"
    finally:
        if _is_original():
            pipe.send(ending)


def _is_original() -> bool:
    """Tell the worker process from a copy that a job has forked, which must not report."""
    return os.getpid() == _pid


def configure_logging(logger: logging.Logger = logging.root) -> None:
    """Show the line for each job on stderr, unless the application has configured logging."""
    if not _log.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s [%(process)d] %(levelname)s %(message)s"))
        logger.addHandler(handler)
    if _log.level == logging.NOTSET:
        _log.setLevel(logging.INFO)
