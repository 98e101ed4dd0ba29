"""The board: shared memory in which a worker process lists its jobs for the supervisor.

Writing to it takes no system call and wakes nobody, and it stays readable after a crash. Times are
those of time.monotonic(), which all processes share.
"""

import math
import os
import struct
import time
from collections.abc import Sequence
from mmap import mmap
from typing import NamedTuple

from .._work.attempt import Job

_ROWS = 2048  # A claim has 1,000 jobs at most, and a worker holds the next one while it commits.
_CLAIM = struct.Struct("32p32pq?")  # These are the id, the token, the attempts, and whether this is the last one.
_START = struct.Struct("dd?255p")  # These are the time, the timeout in milliseconds or 0, its finality, and the name.
_ROW_SIZE = _CLAIM.size + _START.size
_STATES_SIZE = 8 * _ROWS
SIZE = _STATES_SIZE + _ROWS * _ROW_SIZE

# A row's state is one aligned number, so a reader never sees half of a change. While the job's own
# code runs, the state is the time at which its timeout ends, which may be infinite. After that code has ended
# in any way, the job is _RETURNED. It is _SUCCEEDED once only a plain acknowledgement is left.
_FREE, _WAITING, _RETURNED, _SUCCEEDED = 0.0, -1.0, -2.0, -3.0


class Entry(NamedTuple):
    """A job that a process has claimed and not settled. The last four fields need `has_started`."""

    id: str
    token: str
    attempts: int
    is_last_attempt: bool
    state: float
    started_at: float
    timeout_ms: int
    is_timeout_final: bool  # A timeout makes the job a dead letter, whatever attempts it has left.
    name: str

    @property
    def has_started(self) -> bool:
        return self.state != _WAITING

    @property
    def is_running(self) -> bool:
        return self.state > 0

    @property
    def has_succeeded(self) -> bool:
        return self.state == _SUCCEEDED

    def timed_out_before(self, moment: float) -> bool:
        return 0 < self.state <= moment


class Reader:
    """The supervisor's side of a board."""

    def __init__(self, memory: mmap) -> None:
        self._memory = memory

    def entries(self) -> list[Entry]:
        return [self._entry(row, state) for row, state in enumerate(self._states()) if state != _FREE]

    def first_timeout(self) -> float:
        """Return when the first timeout of a running job ends."""
        return min((state for state in filter(None, self._states()) if state > 0), default=math.inf)

    def _states(self) -> Sequence[float]:
        with memoryview(self._memory) as view:
            return view[:_STATES_SIZE].cast("d").tolist()

    def _entry(self, row: int, state: float) -> Entry:
        id, token, attempts, is_last = _CLAIM.unpack_from(self._memory, _offset(row))
        started_at, timeout_ms, is_timeout_final, name = _START.unpack_from(self._memory, _offset(row) + _CLAIM.size)
        id, token, name = (text.decode(errors="ignore") for text in (id, token, name))
        return Entry(id, token, attempts, is_last, state, started_at, int(timeout_ms), is_timeout_final, name)


class Writer:
    """The worker process's side of a board.

    Several threads use it without a lock. They change its lists by single operations, and only one
    of them deals with a job at a time. A copy of the process that a job has forked writes nothing.
    """

    def __init__(self, memory: mmap) -> None:
        self._memory = memory
        self._states = memoryview(memory)[:_STATES_SIZE].cast("d")
        self._pid = os.getpid()
        self._free = list(reversed(range(_ROWS)))
        self._rows: dict[tuple[str, str], int] = {}  # The key is a job's id and token.
        self._timeouts_s = [math.inf] * _ROWS

    def add(self, job: Job, is_last_attempt: bool = False) -> int:
        """List a job as waiting, and return its row."""
        row = self._free.pop() if self._free else self._take_stale_row()
        _CLAIM.pack_into(self._memory, _offset(row), job.id.encode(), job.token.encode(), job.attempts, is_last_attempt)
        self._states[row] = _WAITING
        self._rows[job.id, job.token] = row
        return row

    def start(self, job: Job, name: str, timeout_ms: int | None, is_timeout_final: bool) -> None:
        if (row := self._rows.get((job.id, job.token))) is None:
            row = self.add(job)
        self._timeouts_s[row] = timeout_ms / 1000 if timeout_ms else math.inf
        start = time.monotonic(), timeout_ms or 0, is_timeout_final, name.encode(errors="replace")
        _START.pack_into(self._memory, _offset(row) + _CLAIM.size, *start)

    def set_running(self, job: Job, is_running: bool) -> None:
        """Note that the job's own code begins, with its whole timeout, or that it has returned."""
        if (row := self._rows.get((job.id, job.token))) is not None and os.getpid() == self._pid:
            self._states[row] = time.monotonic() + self._timeouts_s[row] if is_running else _RETURNED

    def move_deadline(self, job: Job, deadline: float) -> None:
        self._set_state(job, deadline)

    def set_succeeded(self, job: Job) -> None:
        self._set_state(job, _SUCCEEDED)

    def remove(self, job: Job) -> None:
        if (row := self._rows.pop((job.id, job.token), None)) is not None and os.getpid() == self._pid:
            self._states[row] = _FREE
            self._free.append(row)

    def _set_state(self, job: Job, state: float) -> None:
        if (row := self._rows.get((job.id, job.token))) is not None and os.getpid() == self._pid:
            self._states[row] = state

    def _take_stale_row(self) -> int:
        """Reuse the oldest waiting row. Nothing removes a job that the worker has lost before its start."""
        rows = self._rows.copy()
        return self._rows.pop(min(rows, key=lambda key: self._states[rows[key]] != _WAITING))


def _offset(row: int) -> int:
    return _STATES_SIZE + row * _ROW_SIZE
