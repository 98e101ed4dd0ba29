"""The supervisor: it starts worker processes, replaces those that end, and kills those that hang.

A worker process is a new interpreter that runs `_child.main`, so no system needs fork().
_process_group.py has what differs between systems.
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
from multiprocessing import Pipe

from .._client.connection import is_temporary, query
from .._work.attempt import timeout_reason
from .._work.signals import on_shutdown_signal
from .child import Child, Report, Running, configure_logging
from .process_group import Connection, ProcessGroup, wait_for_reports

_log = logging.getLogger("sqlite_msg")

_POLL_S = 0.1
_TIMEOUT_GRACE_S = 1  # A handler has this long to react to its timeout before it is killed.
_EXIT_GRACE_S = 10  # A process whose worker has ended has this long to exit.
_STABLE_S = 10  # A process that lives this long, or starts a job, has started successfully.
_BACKOFF_S = 0.25
_BACKOFF_MAX_S = 30
_BURST_STARTS = 3
_RECORD_S = 60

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
        process that has ended.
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
        self._settling: threading.Thread | None = None

    def step(self) -> bool:
        """Do what is due without blocking. Return False when nothing is left to do."""
        if self.process:
            self._watch(self.process)
        if self.process or (self._settling and self._settling.is_alive()):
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
        if not ended and (process.deadline is None or time.monotonic() < process.deadline):
            return
        self.process = None
        pid, how = process.popen.pid, _describe(process.close())
        if process.is_stable():
            self._failed_starts = 0
        if job := process.job:
            error = None if ended else f"{timeout_reason(job.timeout_ms)} Its process was killed."
            ending = f"failed: {error}" if error else f"lost: Its process {pid} {how}."
            _log.error("%s %s (attempt %d) %s", job.name, job.id, job.attempts, ending)
            # The file may be locked by another hung process, which this thread has yet to kill.
            self._settling = threading.Thread(target=self._settle, args=(job, error), daemon=True)
            self._settling.start()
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

    def _settle(self, job: Running, error: str | None) -> None:
        """Fail the attempt with `error`. Without one, end the lease, so that the run is lost."""
        deadline = time.monotonic() + _RECORD_S
        while True:
            try:
                with closing(self._connect()) as db:
                    if error:
                        # The hung job may have blocked the renewals. If a sweep was quicker than
                        # these calls, msg_retry still puts the error into the lost run.
                        query(db, "SELECT msg_extend(?, '1m', ?, 1)", job.id, job.token)
                        query(db, "SELECT msg_retry(?, ?, ?)", job.id, error, job.token)
                    else:
                        query(db, "SELECT msg_extend(?, 1, ?)", job.id, job.token)
                return
            except sqlite3.Error as failure:
                if time.monotonic() >= deadline:
                    _log.warning("Job %s returns when its lease ends: %s", job.id, failure)
                    return
                time.sleep(_BACKOFF_S)


def _describe(status: int) -> str:
    if status >= 0:
        return f"exited with status {status}"
    return f"was ended by signal {-status} ({signal.strsignal(-status)})"
