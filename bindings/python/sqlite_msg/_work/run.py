"""The pipeline of every worker: claim, execute, commit, settle.

Two things vary: the executor (executors.py) and the transaction scope (scopes.py).
The engine decides how many jobs a claim takes. While some of them wait, the worker defers the acknowledgements of those
that have succeeded, and then makes them in one commit.
"""

import logging
import sqlite3
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress

from .._client.background import CLOSE_S, POLL_S, WAIT_MS
from .._client.connection import is_temporary
from .._client.options import duration_ms
from .attempt import Attempt
from .executors import Executor
from .scopes import Scope
from .settler import Settler
from .signals import on_shutdown_signal
from .write_locks import LockWatcher

_log = logging.getLogger("sqlite_msg")

_BUSY_WAIT_MS = 100  # While jobs run, a claim waits at least this long, whatever `idle_ms` says.
# A worker whose own thread is free settles and logs a deferred job after this long, and answers a call sooner.
_DEFER_S, _DEFER_ANSWER_S = 1.0, 0.05


class Run:
    """One call of Worker.run().

    scope: that of the worker's own connection.
    executors: one for all handlers, or one for the sync and one for the async ones.
    """

    def __init__(self, scope: Scope, executors: Sequence[Executor]) -> None:
        state, worker = scope.state, scope.state.worker
        self._scope, self._executors, self._state, self._claimer = scope, executors, state, state.claimer
        self._settler, self._has_kinds = Settler(scope), len(executors) > 1
        self._idle_ms = None if worker.idle_ms is None else duration_ms("idle_ms", worker.idle_ms)
        self._was_idle = self._is_idle = False  # The former says that the last claim began with no job left.
        self._last_runs_alone = False  # This is about the job that started last.
        self._settle_by = 0.0  # The deferred jobs are due at this time.
        self._locks = LockWatcher(state.claimer.held, worker._name_of)
        # A claim must not block a settlement while it waits for jobs.
        self._may_block = worker._slots() == 1
        # And a claim is renewed only until its connection closes, which a framework may do.
        needs_own_connection = not self._may_block or not worker._keeps_connection
        self._claims_in_background = needs_own_connection and not state.background.refusal

    def work(self) -> int:
        state = self._state
        with ExitStack() as stack:
            stack.callback(self._close)
            stack.enter_context(self._locks)
            if state.worker.handle_signals:
                stack.enter_context(on_shutdown_signal(state.worker.stop))
            self._work()
        if state.exit is not None:
            raise state.exit
        return self._settler.done

    def _work(self) -> None:
        state = self._state
        while not self._is_over():
            try:
                if not (self._may_block and self._claimer.waiting):
                    self._postpone_lost_job()
                    self._claim()
                self._execute()
                if state.finished or (state.deferred and self._are_deferred_due()):
                    self._settler.settle(self._conclude)
                    self._yield_write_lock()
            except BaseException as error:  # The jobs that are running still have to be settled.
                state.end_with(error)

    def _is_over(self) -> bool:
        state = self._state
        if not (self._is_idle or state.stopped) or state.finished or self._is_running():
            return False
        return not self._claimer.pending or state.exit is not None

    def _is_running(self) -> bool:
        return bool(self._state.deferred) or any(executor.running for executor in self._executors)

    # --- Claim ---

    def _postpone_lost_job(self) -> None:
        """A lost job has to run alone, and nothing is claimed while it waits. So a busy worker gives it back."""
        claimer = self._claimer
        attempt = next((each for each in claimer.waiting if each.runs_alone), None) if claimer.waiting else None
        if not attempt or not self._is_running() or self._state.stopped:
            return
        try:
            claimer.postpone(self._scope.db, attempt)
        except sqlite3.OperationalError as error:
            if not self._scope.reset_cursors() and not is_temporary(error):
                raise
            _log.warning("Postponing job %s failed and will be repeated: %s", attempt.job.id, error)

    def _claim(self) -> None:
        """Ask for a job for each free slot, and wait a short while for that or for a running job to finish."""
        state, claimer, longest_s = self._state, self._claimer, WAIT_MS / 1000
        # A claim costs about the same for one job as for many, so it waits for a settlement that frees more slots.
        room, kind = claimer.room()
        if room and claimer.pending:
            state.background.wake()  # That claim waits only for the other kind of job.
        elif room > len(state.finished) and not state.stopped:
            self._was_idle = kind is None and not claimer.held() and time.monotonic() >= claimer.postponed_until
            wait_ms = min(WAIT_MS, max(self._idle_left_ms(), 0 if self._was_idle else _BUSY_WAIT_MS))
            if self._claims_in_background:
                claimer.pending = state.background.submit(lambda db: claimer.claim(db, room, wait_ms, kind))
                claimer.pending_room = room, kind
                claimer.pending.add_done_callback(state.wake)
            elif self._may_block:
                return self._receive(lambda: claimer.claim(self._scope.db, room, wait_ms))
            else:  # Without a second connection, this claim also renews the leases of the running jobs.
                self._receive(lambda: claimer.claim(self._scope.db, room, 0, kind))
                longest_s = POLL_S
        if not (state.finished or self._is_idle or self._next() or (claimer.pending and claimer.pending.done())):
            state.wait(min(longest_s, self._settle_by - time.monotonic()) if state.deferred else longest_s)
            for executor in self._executors:
                executor.check()
        if (pending := claimer.pending) and pending.done():
            claimer.pending = None
            self._receive(pending.result)

    def _receive(self, claim: Callable[[], list[Attempt]]) -> None:
        """Take the jobs of a claim, and outlast a locked file or an outage."""
        try:
            attempts = claim()
        except sqlite3.OperationalError as error:
            if not self._scope.reset_cursors() and not is_temporary(error):
                raise
            _log.warning("A claim on %r failed and will be repeated: %s", self._state.worker.topic, error)
            self._scope.pause_for_lock(WAIT_MS / 1000)
        else:
            self._claimer.waiting.extend(attempts)
            if attempts:
                self._locks.wake()
            self._is_idle = not attempts and self._was_idle and self._idle_left_ms() == 0

    def _idle_left_ms(self) -> int:
        if self._idle_ms is None:
            return WAIT_MS
        return max(0, self._idle_ms - int((time.monotonic() - self._settler.idle_since) * 1000))

    # --- Execute and commit ---

    def _execute(self) -> None:
        self._defer_finished_jobs()
        while attempt := self._next():
            if attempt.is_obsolete():
                # The engine remembers a claim until it is settled, also if it has given the job back itself.
                self._claimer.release(self._scope.db, [each for each in self._claimer.waiting if each.is_obsolete()])
                continue
            self._claimer.waiting.remove(attempt)
            self._last_runs_alone = bool(attempt.runs_alone)
            self._executor_of(attempt).start(attempt)
            self._defer_finished_jobs()

    def _executor_of(self, attempt: Attempt) -> Executor:
        return self._executors[self._has_kinds and attempt.is_async]

    def _defer_finished_jobs(self) -> None:
        """Give the slots of jobs that have succeeded to the waiting jobs, without a commit in between."""
        state = self._state
        if not (state.finished and self._claimer.waiting and state.worker._may_defer()):
            return
        for attempt in list(state.finished):
            if self._has_successor(attempt) and attempt.defer(may_hold_answer=not self._may_block):
                due = time.monotonic() + (_DEFER_ANSWER_S if attempt.is_call else _DEFER_S)
                self._settle_by = min(self._settle_by, due) if state.deferred else due
                del state.finished[attempt]
                state.deferred[attempt] = None
                self._executor_of(attempt).defer(attempt)

    def _has_successor(self, attempt: Attempt) -> bool:
        """Tell whether one of the waiting jobs can take this job's slot."""
        waiting = self._claimer.waiting
        return not self._has_kinds or any(each.is_async is attempt.is_async and not each.runs_alone for each in waiting)

    def _are_deferred_due(self) -> bool:
        return not self._claimer.waiting or self._state.stopped or time.monotonic() >= self._settle_by

    def _next(self) -> Attempt | None:
        """Return the first waiting job that may start now."""
        if not self._claimer.waiting or self._state.stopped:
            return None
        if self._has_kinds and not any(executor.has_room() for executor in self._executors):
            return None
        for attempt in self._claimer.waiting:
            if (attempt.runs_alone or self._last_runs_alone) and self._is_running():
                break  # A lost job may crash the process again, so it runs alone.
            if self._executor_of(attempt).has_room():
                return attempt
            if not self._has_kinds:
                break
        return None

    # --- After the settlement ---

    def _conclude(self, attempt: Attempt) -> None:
        if attempt.is_deferred:
            attempt.report(self._state.worker._ended)
        else:
            self._executor_of(attempt).conclude(attempt)

    def _yield_write_lock(self) -> None:
        """Let other connections write, although the worker has a backlog."""
        if not self._state.stopped and (pause_s := self._claimer.pause_s(self._scope.db)):
            time.sleep(pause_s)

    def _close(self) -> None:
        """Give back the jobs that were not started, or were interrupted."""
        state, claimer = self._state, self._claimer
        if not state.is_original_process():
            return
        for executor in self._executors:
            executor.close()
        with suppress(sqlite3.ProgrammingError):  # A handler may have closed the connection.
            if self._scope.is_free():
                claimer.release(self._scope.db, claimer.held())
        if claimer.pending or claimer.held():  # The claim of an interrupted worker may still succeed.
            released = state.background.submit(lambda db: claimer.release(db, claimer.held()))
            released.add_done_callback(lambda _: claimer.abandon(claimer.held(), released.exception()))
        state.background.close(wait_s=CLOSE_S)
