"""The signals of the worker command, and the duties of a container's first process."""

import os
import signal
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from subprocess import Popen

from .._work.signals import on_shutdown_signal


def emulate_default_signals() -> None:
    """Let SIGTERM and SIGHUP end PID 1 as they end other processes. Without a handler, it ignores them."""
    if sys.platform != "win32" and os.getpid() == 1 and threading.current_thread() is threading.main_thread():
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, lambda received, _: os._exit(128 + received))


@contextmanager
def exiting_on_signal() -> Iterator[None]:
    """Exit with status 0 on a stop signal. This encloses the command's start, when no job runs yet."""
    signalled = False

    def leave() -> None:
        nonlocal signalled
        signalled = True
        sys.exit(0)

    emulate_default_signals()
    try:
        with on_shutdown_signal(leave):
            yield
    finally:
        if signalled:  # The application's code may have caught the exit, or raised an error in its place.
            sys.exit(0)


def reap_orphans(children: Iterable[Popen[bytes]] = ()) -> None:
    """As PID 1, collect the processes that have ended, until the next of them is one of `children`."""
    if sys.platform != "win32" and os.getpid() == 1:
        pids = {child.pid for child in children}
        with suppress(ChildProcessError):
            while (end := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT | os.WNOHANG)) and end.si_pid not in pids:
                os.waitpid(end.si_pid, 0)
