"""The supervisor: it starts worker processes, replaces those that end, and kills those that hang.

A worker process is a new interpreter that runs `child.main`, so no system needs fork().
process_group.py has what differs between systems.
"""

import argparse
import logging
import signal
import sqlite3
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from multiprocessing import Pipe

from .._client.connection import is_temporary, query
from .._work.attempt import timeout_reason
from .._work.signals import on_shutdown_signal
from .child import Child, Report, Running, configure_logging
from .process_group import Connection, ProcessGroup, wait_for_reports

_log = logging.getLogger("sqlite_msg")

_POLL_S = 0.1
_TIMEOUT_GRACE_S = 1  # A handler has this long to react to its timeout before it is killed.
_HALT_S = 2  # A process that still runs its job is killed after this long, even if the job is not settled.
_HALTED_S = 30  # This is the same limit for a process that has halted.
_EXIT_GRACE_S = 10  # A process whose worker has ended has this long to exit.
_STABLE_S = 10  # A process that lives this long, or starts a job, has started successfully.
_BACKOFF_S = 0.25
_BACKOFF_MAX_S = 30
_BURST_STARTS = 3
_RECORD_S = 60

_RETRY = "INSERT OR IGNORE INTO msg_acks(id, token, action, error, allow_lapsed) VALUES (?, ?, 'retry', ?, 1)"
_IS_LAST_ATTEMPT = (
    "SELECT 1 FROM msg_jobs WHERE id = ? AND state = 'claimed' "
    "AND attempts >= coalesce(max_attempts, msg_policy(topic, 'max_attempts'), msg_config('max_attempts'))"
)

# The process needs our sys.path before it can import anything of ours.
_BOOTSTRAP = (
    f"import sys; from multiprocessing.connection import {Connection.__name__} as Connection; "
    "pipe = Connection(int(sys.argv[1])); sys.path[:], sys.argv[:] = pipe.recv(); "
    "from sqlite_msg._supervise.child import main; main(pipe)"
)

Work = Callable[[Child], object]
Connect = Callable[[], sqlite3.Connection]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags whose values supervise() takes under the same names."""
    parser.add_argument(
        "--processes", type=_count, default=1, metavar="N", help="run N jobs at a time (default: 1)"
    )
    parser.add_argument("--burst", action="store_true", help="exit when no job is ready")


def _count(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 256:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 1 to 256")
    return int(text)


def declare_when_available(declare: Callable[[], object], burst: bool) -> None:
    """Store what the workers need. Except in a burst, outlast a locked file or an unreachable server."""
    while True:
        try:
            declare()
            return
        except Exception as error:
            if burst or not is_temporary(error):
                raise
            _log.warning("The workers cannot start yet: %s", error)
            time.sleep(1)


def supervise(work: Work, connect: Connect, *, processes: int = 1, burst: bool = False) -> int:
    """Run `work(child)` in each worker process until a stop signal. Return an exit status.

    work: a function that the processes can import, or a functools.partial of one.
    connect: opens a connection to the queue, in a thread of this process, to settle the job of a
        process that hangs or has ended.
    """
    configure_logging()
    slots = [_Slot(work, connect, burst) for _ in range(processes)]
    signalled = threading.Event()
    try:
        with on_shutdown_signal(signalled.set):
            while [slot for slot in slots if slot.step()]:
                pipes = [slot.process.pipe for slot in slots if slot.process]
                wait_for_reports([pipe for pipe in pipes if not pipe.closed], _POLL_S)
                if signalled.is_set():
                    signalled.clear()
                    for slot in slots:
                        slot.stop()
                    _log.info("Stopping after the running jobs. A second signal kills them.")
    finally:
        for slot in slots:
            if slot.process:
                slot.process.close()
    return int(any(slot.gave_up for slot in slots))


class _Process:
    """A worker process, and what it has reported."""

    def __init__(self, work: Work, burst: bool) -> None:
        self.job: Running | None = None
        self.deadline: float | None = None
        self.overdue: Running | None = None  # The process is killed for this job's timeout.
        self.halted_at = 0.0
        self.finished = False  # Its worker has returned, as opposed to a job that called exit().
        self._stable_at = time.monotonic() + _STABLE_S
        self.pipe, theirs = Pipe()
        with theirs:
            self.popen = ProcessGroup(_BOOTSTRAP, theirs)
        for message in ((sys.path, sys.argv), burst, work):
            self._send(message)

    def is_stable(self) -> bool:
        return time.monotonic() >= self._stable_at

    def read_reports(self) -> None:
        try:
            while not self.pipe.closed and self.pipe.poll():
                self._note(self.pipe.recv())
        except InterruptedError:
            pass  # On Windows, Ctrl-C interrupts poll() if the pipe is empty.
        except (EOFError, OSError):
            self.pipe.close()

    def stop(self) -> None:
        """Ask the process to finish its job. A signal could be its second one, which ends it."""
        self._send("stop")

    def halt(self) -> None:
        """Ask the process to abandon its job and its locks, but to stay alive."""
        self.overdue, self.halted_at = self.job, time.monotonic()
        self._send("halt")

    def must_end(self) -> bool:
        """Tell whether the time since halt() is up. A process that has halted has closed its pipe."""
        return time.monotonic() >= self.halted_at + (_HALTED_S if self.pipe.closed else _HALT_S)

    def close(self) -> int:
        """Kill what is left of the process group, and return the exit status of the process."""
        self.popen.kill()
        with self.popen, self.pipe:
            return self.popen.wait()

    def _note(self, report: Report) -> None:
        now = time.monotonic()
        self.job = self.deadline = None
        if isinstance(report, Running):
            self.job = report
            self._stable_at = now
            if report.timeout_ms is not None:
                self.deadline = now + report.timeout_ms / 1000 + _TIMEOUT_GRACE_S
        elif report != "idle":
            self.finished = report == "finished"
            self.deadline = now + _EXIT_GRACE_S

    def _send(self, message: object) -> None:
        with suppress(OSError):  # The process has ended, which the next step notices.
            self.pipe.send(message)


class _Slot:
    """The place of one worker process, which is filled again when that process ends."""

    def __init__(self, work: Work, connect: Connect, burst: bool) -> None:
        self._work, self._connect, self._burst = work, connect, burst
        self.process: _Process | None = None
        self._stopping = False
        self.gave_up = False
        self._failed_starts = 0
        self._start_at = 0.0
        self._settling: list[threading.Thread] = []

    def step(self) -> bool:
        """Do what is due without blocking. Return False when nothing is left to do."""
        self._settling = [thread for thread in self._settling if thread.is_alive()]
        if self.process:
            self._watch(self.process)
        if self.process or self._settling:
            return True
        if not self._stopping and time.monotonic() >= self._start_at:
            try:
                self.process = _Process(self._work, self._burst)
            except OSError as error:
                _log.error("A worker process could not be started: %s", error)
                self._back_off()
            return True
        return not self._stopping

    def stop(self) -> None:
        """Let the process finish its job, and do not replace it."""
        self._stopping = True
        if self.process:
            self.process.stop()

    def _watch(self, process: _Process) -> None:
        ended = process.popen.poll() is not None
        process.read_reports()
        if ended or (process.overdue and (not self._settling or process.must_end())):
            self._remove(process)
        elif not process.overdue and process.deadline is not None and time.monotonic() >= process.deadline:
            if job := process.job:
                # The job is settled first, because any worker would return the job of a dead process at once.
                process.halt()
                error = f"{timeout_reason(job.timeout_ms)} Its process was killed."
                _log.error("%s %s (attempt %d) failed: %s", job.name, job.id, job.attempts, error)
                self._settle(job, partial(_fail, job, error))
            else:
                self._remove(process)

    def _remove(self, process: _Process) -> None:
        self.process = None
        pid, how = process.popen.pid, _describe(process.close())
        if process.is_stable():
            self._failed_starts = 0
        if job := process.job:
            if not process.overdue or job.token != process.overdue.token:
                _log.error("%s %s (attempt %d) lost: Its process %d %s.", job.name, job.id, job.attempts, pid, how)
                self._settle(job, partial(_lose, job))
        elif process.finished and (self._burst or self._stopping):
            self._stopping = True
        else:
            _log.warning("Worker process %d %s.", pid, how)
            if not process.is_stable() and not self._stopping:
                self._back_off()

    def _back_off(self) -> None:
        self._failed_starts += 1
        if self._burst and self._failed_starts >= _BURST_STARTS:
            _log.error("A worker process failed to start %d times. Giving up.", self._failed_starts)
            self._stopping = self.gave_up = True
            return
        delay = min(_BACKOFF_S * 2 ** min(self._failed_starts - 1, 16), _BACKOFF_MAX_S)
        self._start_at = time.monotonic() + delay
        _log.warning("The next worker process starts in %g s.", delay)

    def _settle(self, job: Running, write: Callable[[sqlite3.Connection], None]) -> None:
        """Write in another thread. The file may be locked by a hung process, which this one has yet to kill."""

        def repeat() -> None:
            deadline = time.monotonic() + _RECORD_S
            while True:
                try:
                    with closing(self._connect()) as db:
                        return write(db)
                except sqlite3.Error as failure:
                    if time.monotonic() >= deadline:
                        _log.warning("Job %s returns when its lease ends: %s", job.id, failure)
                        return
                    time.sleep(_BACKOFF_S)

        self._settling.append(threading.Thread(target=repeat, daemon=True))
        self._settling[-1].start()


def _fail(job: Running, error: str, db: sqlite3.Connection) -> None:
    """Retry the job after its backoff. It may have blocked the renewals of its own lease."""
    with db:
        query(db, _RETRY, job.id, job.token, error)


def _lose(job: Running, db: sqlite3.Connection) -> None:
    """Return a dead process's job at once. MongoDB cannot see that it died, so a dead letter is told here."""
    if query(db, _IS_LAST_ATTEMPT, job.id):
        _fail(job, "max_attempts: the worker's process ended", db)
    else:
        query(db, "SELECT msg_extend(?, 1, ?)", job.id, job.token)


def _describe(status: int) -> str:
    if status >= 0:
        return f"exited with status {status}"
    return f"was ended by signal {-status} ({signal.strsignal(-status)})"
