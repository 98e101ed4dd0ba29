"""A worker process as the supervisor sees it.

It is a new interpreter that runs `child.main`, so no system needs fork().
"""

import logging
import math
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from multiprocessing import Pipe

from . import board
from .child import Child, Limits, Report
from .process_group import Connection, ProcessGroup

_log = logging.getLogger("sqlite_msg")

_TIMEOUT_GRACE_S = 1  # A handler has this long to react to its timeout before it is killed.
_DRAIN_S = 5  # Its other jobs then have this long to finish.
_HALT_S = 2  # A process that still runs its job is killed after this long, even if the job is not settled.
_HALTED_S = 30  # This is the same limit for a process that has halted.
_EXIT_GRACE_S = 10  # A process whose worker has ended has this long to exit.
_STABLE_S = 10  # A process that lives this long has started successfully.
_READY_S = 30  # A process whose worker has not started after this long is logged.
_UNREADY_EXIT_S = 5  # Such a process has no jobs, so it has only this long to obey a stop.

# The process needs our sys.path before it can import anything of ours.
_BOOTSTRAP = (
    f"import sys; from multiprocessing.connection import {Connection.__name__} as Connection; "
    "pipe = Connection(int(sys.argv[1])); sys.path[:], sys.argv[:] = pipe.recv(); "
    "from sqlite_msg._supervise.child import main; main(pipe)"
)

Work = Callable[[Child], object]


class Process:
    """A worker process, and what it has reported."""

    def __init__(self, work: Work, limits: Limits) -> None:
        self.ending: Report | None = None  # Its worker has ended, and has given back its jobs.
        self.halted_at: float | None = None
        self._started_at = time.monotonic()
        self._is_ready = self._is_working = self._is_late = False
        self._exit_by = math.inf
        self._is_concurrent = limits.is_concurrent
        self._drained_by: float | None = None
        self.pipe, theirs = Pipe()
        with theirs:
            self.popen = ProcessGroup(_BOOTSTRAP, theirs, board.SIZE)
        self._board = board.Reader(self.popen.memory)
        for message in ((sys.path, sys.argv), (self.popen.memory_name, limits), work):
            self._send(message)

    def has_ended(self) -> bool:
        """Read the reports, and tell whether the process has exited or has had enough time to."""
        exited = self.popen.peek() is not None
        try:
            while not self.pipe.closed and self.pipe.poll():
                self._note(self.pipe.recv())
        except InterruptedError:
            pass  # On Windows, Ctrl-C interrupts poll() if the pipe is empty.
        except (EOFError, OSError):
            self.pipe.close()
        if not (exited or self._is_ready or self._is_late) and time.monotonic() >= self._started_at + _READY_S:
            self._is_late = True
            advice = "Check what blocks the import of the tasks or the opening of the queue."
            _log.warning("Worker process %d is not ready after %d s. %s", self.popen.pid, _READY_S, advice)
        return exited or time.monotonic() >= self._exit_by

    def is_stable(self) -> bool:
        """Starting a job shows that too, unless the worker then failed. Its successor may repeat that job."""
        return (self._is_working and self.ending != "failed") or time.monotonic() >= self._started_at + _STABLE_S

    def is_hung(self) -> bool:
        return not self.ending and time.monotonic() >= self._board.first_timeout() + _TIMEOUT_GRACE_S

    def drain(self) -> bool:
        """Let a process that hangs claim no more. Tell whether its other jobs have finished or had their time."""
        if not self._is_concurrent:
            return True
        if self._drained_by is None:
            self._drained_by = time.perf_counter() + _DRAIN_S
            self._send("retire")
            return False  # It may still start a job before it has read that.
        now = time.monotonic()
        others = [job for job in self.jobs() if job.has_started and not job.timed_out_before(now)]
        return not others or time.perf_counter() >= self._drained_by

    def jobs(self) -> list[board.Entry]:
        """Return the jobs that the process has claimed and not settled."""
        return [] if self.ending else self._board.entries()

    def stop(self) -> None:
        """Ask the process to finish its jobs. A signal could be its second one, which ends it."""
        self._send("stop")
        if not self._is_ready:
            self._exit_by = min(self._exit_by, time.monotonic() + _UNREADY_EXIT_S)

    def halt(self) -> None:
        """Ask the process to abandon its jobs and its locks, but to stay alive."""
        self.halted_at = time.monotonic()
        self._send("halt")

    def must_end(self) -> bool:
        """Tell whether the time since halt() is up. A process that has halted has closed its pipe."""
        limit_s = _HALTED_S if self.pipe.closed else _HALT_S
        return self.halted_at is not None and time.monotonic() >= self.halted_at + limit_s

    def kill(self) -> str:
        """Kill what is left of the process group, and describe how the process has ended."""
        self.popen.kill()
        self.pipe.close()
        if (status := self.popen.peek(blocks=True) or 0) >= 0:
            return f"exited with status {status}"
        return f"was ended by signal {-status} ({signal.strsignal(-status)})"

    def reap(self) -> None:
        """Call this after kill(). On the local store, any worker may then take the jobs that the process held."""
        with self.popen:
            self.popen.wait()

    def close(self) -> str:
        death = self.kill()
        self.reap()
        return death

    def _note(self, report: Report) -> None:
        if report == "ready":
            self._is_ready, self._exit_by = True, math.inf
        elif report == "working":
            self._is_working = True
        else:
            self.ending, self._exit_by = report, time.monotonic() + _EXIT_GRACE_S

    def _send(self, message: object) -> None:
        with suppress(OSError):  # The process has ended, which has_ended() notices.
            self.pipe.send(message)
