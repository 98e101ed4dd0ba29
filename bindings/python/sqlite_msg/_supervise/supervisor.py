"""The supervisor: it starts worker processes, replaces those that end, and kills those that hang."""

import logging
import threading
import time
from collections.abc import Callable

from .._work.signals import on_shutdown_signal
from .board import Entry
from .child import Limits
from .process import Process, Work
from .process_group import wait_for_reports
from .settlement import Connect, Settlement
from .signals import reap_orphans

_log = logging.getLogger("sqlite_msg")

POLL_S = 0.1
_BACKOFF_S = 0.25
_BACKOFF_MAX_S = 30
_BURST_STARTS = 3
_LOGGING_S = 30  # At its end, the supervisor waits this long for the failures to be logged and mailed.
DAMAGED_STATUS = 3  # A service manager can tell from this exit status that a restart does not help.
_DAMAGED = (
    "The database file is damaged, so the workers stop instead of repeating jobs that they cannot finish."
    " Check the file with PRAGMA integrity_check, and restore or recover it."
)


def supervise(work: Work, connect: Connect, processes: int, limits: Limits) -> int:
    """Run `work(child)` in each worker process until a stop signal. Return an exit status.

    work: a function that the processes can import, or a functools.partial of one.
    connect: opens a connection to the queue, in a thread of this process, to settle the jobs of a
        process that hangs or has ended.
    """
    slots = [_Slot(work, connect, limits) for _ in range(processes)]
    signalled, has_stopped = threading.Event(), False
    try:
        with on_shutdown_signal(signalled.set):
            while [slot for slot in slots if slot.step()]:
                running = [slot.process for slot in slots if slot.process]
                wait_for_reports([each.pipe for each in running if not each.pipe.closed], POLL_S)
                if not any(slot.is_settling() for slot in slots):
                    reap_orphans(each.popen for each in running)
                if signalled.is_set():
                    signalled.clear()
                    for slot in slots:
                        slot.stop()
                    _log.info("Stopping after the running jobs. A second signal kills them.")
                if not has_stopped and (has_stopped := any(slot.found_damage for slot in slots)):
                    for slot in slots:
                        slot.stop()
            deadline = time.monotonic() + _LOGGING_S
            for settlement in [each for slot in slots for each in slot.settlements]:
                settlement.join(deadline - time.monotonic())
    finally:
        for slot in slots:
            if slot.process:
                slot.process.close()
    if any(slot.found_damage for slot in slots):
        return DAMAGED_STATUS
    return int(any(slot.gave_up for slot in slots))


class _Slot:
    """The place of one worker process, which is filled again when that process ends."""

    def __init__(self, work: Work, connect: Connect, limits: Limits) -> None:
        self._work, self._connect, self._limits = work, connect, limits
        self.process: Process | None = None
        self.settlements: list[Settlement] = []
        self.gave_up = self.found_damage = False
        self._stopping = False
        self._failed_starts = 0
        self._start_at = 0.0
        self._settled_at_halt: set[tuple[str, str]] = set()  # These are ids and tokens.

    def step(self) -> bool:
        """Do what is due without blocking. Return False when nothing is left to do."""
        self.settlements = [each for each in self.settlements if each.is_alive()]
        if self.process:
            self._watch(self.process)
        if self.process or self.is_settling():
            return True
        if not self._stopping and time.monotonic() >= self._start_at:
            try:
                self.process = Process(self._work, self._limits)
            except OSError as error:
                _log.error("A worker process could not be started: %s", error)
                self._back_off()
            return True
        return not self._stopping

    def stop(self) -> None:
        """Let the process finish its jobs, and do not replace it."""
        self._stopping = True
        if self.process:
            self.process.stop()

    def is_settling(self) -> bool:
        return any(each.is_writing for each in self.settlements)

    def _watch(self, process: Process) -> None:
        if process.has_ended():
            self._remove(process)
        elif process.halted_at is not None:
            if not self.is_settling() or process.must_end():
                self._remove(process)
        elif process.is_hung() and process.drain():
            self._halt(process)

    def _halt(self, process: Process) -> None:
        """Settle the jobs before the kill, because any worker would return those of a dead process at once."""
        now, jobs = time.monotonic(), process.jobs()
        if overdue := [job for job in jobs if job.timed_out_before(now)]:
            process.halt()
            self._settled_at_halt = {(job.id, job.token) for job in jobs}
            self._settle(jobs, overdue, lambda: None)

    def _remove(self, process: Process) -> None:
        self.process = None
        death = f"{process.popen.pid} {process.kill()}"
        jobs = process.jobs()
        if process.is_stable():
            self._failed_starts = 0
        if process.halted_at is not None:  # It may have claimed more jobs before it halted.
            self._settle([job for job in jobs if (job.id, job.token) not in self._settled_at_halt], [], process.reap)
            return
        # If no job's code was running, the commit of a job may have been the cause.
        started = [job for job in jobs if job.has_started and not job.has_succeeded]
        suspects = [job for job in started if job.is_running] or started
        self._settle(jobs, suspects, process.reap, death)
        if process.ending == "finished" and (self._limits.burst or self._stopping):
            self._stopping = True
        elif process.ending == "damaged":
            _log.error("Worker process %s. %s", death, _DAMAGED)
            self._stopping = self.found_damage = True
        elif not suspects and process.ending != "spent":
            _log.warning("Worker process %s.", death)
            if not process.is_stable() and not self._stopping:
                self._back_off()

    def _settle(
        self, jobs: list[Entry], failed: list[Entry], reap: Callable[[], None], death: str | None = None
    ) -> None:
        if not jobs:
            return reap()
        innocent = [job for job in jobs if job not in failed]
        self.settlements.append(Settlement(self._connect, failed, innocent, reap, death))
        self.settlements[-1].start()

    def _back_off(self) -> None:
        self._failed_starts += 1
        if self._limits.burst and self._failed_starts >= _BURST_STARTS:
            _log.error("A worker process failed to start %d times. Giving up.", self._failed_starts)
            self._stopping = self.gave_up = True
            return
        delay = min(_BACKOFF_S * 2 ** min(self._failed_starts - 1, 16), _BACKOFF_MAX_S)
        self._start_at = time.monotonic() + delay
        _log.warning("The next worker process starts in %g s.", delay)
