"""Whether this process may defer its commits, which is safe only if SIGTERM leads to a normal exit.

A handler proves nothing. It may raise the signal again or call os._exit, and Python tells nobody when it is removed.
So commits wait for their delivery unless the package knows how the process ends.
"""

import os
import signal
import sys

_supervised_pid: int | None = None


def note_supervised() -> None:
    """Record that this is a process of the worker command, which the package itself ends."""
    global _supervised_pid
    _supervised_pid = os.getpid()


def ends_normally() -> bool:
    """Tell whether this process is known to run its exit handlers after SIGTERM. Its forked children are not."""
    if not hasattr(signal, "SIGTERM"):
        return False
    if (processes := sys.modules.get("multiprocessing.process")) and processes.parent_process():
        return False
    # A worker of gunicorn has a method of its own as the handler, unless it leaves the signal to an ASGI server.
    owner = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    is_gunicorn = type(owner).__module__.startswith("gunicorn.workers.")
    return os.getpid() == (getattr(owner, "pid", None) if is_gunicorn else _supervised_pid)
