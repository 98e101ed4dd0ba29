"""A worker process whose timeouts elapse only when the test says so."""

import os
from unittest import mock

from harness import clock

WRITE_TIMEOUT_MS = 5000  # This is the default.
STEP_MS = 2750  # One such step fits into the timeout, but two do not.


class SteppedWorker:
    """The worker has a clock of its own, so that other nodes never see their clock jump."""

    def __init__(self, case, node, options=None):
        self.case = case
        path = clock.create()
        with mock.patch.dict(os.environ, MSG_TEST_CLOCK=path):
            worker = case.worker(node, options)
        self.rows, self.start, self.result = worker.rows, worker.start, worker.result
        self.elapse = clock.attach(path).elapse

    def run_through(self, holds, sql, *args):
        """Runs a statement that spends STEP_MS at each of the holds, in their order."""
        self.start(sql, *args)
        for held in holds:
            held.arrived()
            self.elapse(STEP_MS)
            held.release()
        return self.result()

    def run_slowly(self, command, times, sql, *args):
        """Runs a statement in which each of the first `times` such commands takes STEP_MS."""
        request = self.case.hold(command)
        self.start(sql, *args)
        # One of the two holds is always in place, so no command passes unseen.
        for _ in range(times):
            request.arrived()
            reply = self.case.hold(command, reply=True)
            request.release()
            reply.arrived()
            self.elapse(STEP_MS)
            request = self.case.hold(command)
            reply.release()
        request.release()
        return self.result()
