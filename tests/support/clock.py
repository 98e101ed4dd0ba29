"""The extension's clocks in this process and in every process that it starts.

Only the test build, BUILD/tests/msg.so, obeys this module; see tests/clock/shared_clock.c. Import it
before the extension is loaded.
"""

import contextlib
import ctypes
import mmap
import os
import tempfile
import time


class Shared(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_int64) for name in ("shift_ms", "paused_at_ms", "skipped_ms", "watched_thread", "waits")
    ]

    def elapse(self, ms):
        """Moves the monotonic clock forward, and leaves it stopped."""
        self.paused_at_ms = (self.paused_at_ms or time.monotonic_ns() // 1_000_000) + ms


def create():
    """Returns a value for MSG_TEST_CLOCK that names a new clock. It lasts as long as this process."""
    descriptor, path = tempfile.mkstemp(prefix="msg-test-clock-")
    os.unlink(path)
    os.ftruncate(descriptor, ctypes.sizeof(Shared))
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def attach(path):
    with open(path, "r+b") as file:
        return Shared.from_buffer(mmap.mmap(file.fileno(), 0))


if "MSG_TEST_CLOCK" not in os.environ:
    os.environ["MSG_TEST_CLOCK"] = create()
shared = attach(os.environ["MSG_TEST_CLOCK"])


def now_ms():
    """Returns the wall clock as the extension sees it."""
    return time.time_ns() // 1_000_000 + shared.shift_ms


def advance(ms):
    """Moves the wall clock forward, which ends leases, lifetimes and delays on both stores.

    A call that is already waiting does not notice the step, and no timeout elapses by it.
    """
    shared.shift_ms += ms


def skip(ms):
    """Moves the monotonic clock forward for good, which makes renewals and other background work due.

    The timeout of a running call elapses too, so skip only while no call that matters is under way.
    """
    shared.skipped_ms += ms


def keeps_waiting(thread):
    """Returns the condition that a thread has read the clock in the extension after this call, and has then waited.

    The thread must poll a condition variable. Its next wait may rest on an earlier reading, so two have to begin.
    """
    shared.watched_thread = thread.native_id
    before = shared.waits
    return lambda: shared.waits >= before + 2


def reset():
    shared.shift_ms = 0


@contextlib.contextmanager
def paused():
    """Stops the monotonic clock, so that no timeout, backoff or cache interval elapses in the block.

    The wall clock goes on, and so do the timeouts of SQLite, libmongoc and the server. At the end of
    the block the monotonic clock catches up.
    """
    shared.elapse(0)
    try:
        yield
    finally:
        time.sleep(max(0, shared.paused_at_ms / 1000 - time.monotonic()))  # The clock must not go back.
        shared.paused_at_ms = 0
