"""What differs between systems when the supervisor starts and kills a worker process.

A worker process and the programs that its jobs start form a group. Ctrl-C does not reach the group,
kill() ends all of it, and so does the supervisor's death, even while a job holds the GIL.
The process shares `memory` with the supervisor, and opens it by `memory_name`.
"""

import mmap
import os
import subprocess
import sys
import time
from contextlib import suppress
from multiprocessing import connection
from typing import Any

if sys.platform == "win32":
    import ctypes
    import uuid
    from ctypes.wintypes import HANDLE
    from multiprocessing.connection import PipeConnection as Connection

    _MAX_WAITED_PIPES: int | None = 60  # Windows waits for 63 handles at most.
    _kernel32 = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel32.CreateJobObjectW.restype = HANDLE

    class _JobLimits(ctypes.Structure):
        """This is JOBOBJECT_EXTENDED_LIMIT_INFORMATION of 64-bit Windows."""

        _fields_ = (("times", ctypes.c_int64 * 2), ("flags", ctypes.c_uint32), ("others", ctypes.c_uint32 * 31))

    _EXTENDED_LIMITS = 9
    _KILL_ON_JOB_CLOSE = 0x2000
    _BREAKAWAY_OK = 0x800  # A job may start a program outside the group, as with a new session elsewhere.

    class ProcessGroup(subprocess.Popen[bytes]):
        """The group is a job object, which Windows kills when the supervisor's handle of it closes."""

        def __init__(self, program: str, pipe: Connection, memory_size: int) -> None:
            self.memory_name = f"sqlite-msg-{uuid.uuid4().hex}"
            self.memory = open_memory(self.memory_name, memory_size)
            os.set_handle_inheritable(pipe.fileno(), True)
            super().__init__(
                # The python.exe of a virtual environment would start the real one outside the job object.
                [getattr(sys, "_base_executable", sys.executable), "-c", program, str(pipe.fileno())],
                env={**os.environ, "__PYVENV_LAUNCHER__": sys.executable},
                stdin=subprocess.DEVNULL,
                startupinfo=subprocess.STARTUPINFO(lpAttributeList={"handle_list": [pipe.fileno()]}),
                creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,
            )
            self._job = HANDLE(_kernel32.CreateJobObjectW(None, None))
            limits = _JobLimits(flags=_KILL_ON_JOB_CLOSE | _BREAKAWAY_OK)
            if not (
                self._job
                and _kernel32.SetInformationJobObject(
                    self._job, _EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits)
                )
                and _kernel32.AssignProcessToJobObject(self._job, HANDLE(self._handle))  # type: ignore[attr-defined]
            ):
                error = ctypes.WinError(ctypes.get_last_error())
                _kernel32.CloseHandle(self._job)
                self.terminate()
                raise error

        def peek(self, blocks: bool = False) -> int | None:
            return self.wait() if blocks else self.poll()

        def kill(self) -> None:
            job, self._job = self._job, HANDLE()
            _kernel32.TerminateJobObject(job, 1)
            _kernel32.CloseHandle(job)

    def join_group(pipe: Connection) -> None:
        """Prepare a worker process. The programs that it starts must not inherit its pipe."""
        os.set_handle_inheritable(pipe.fileno(), False)

    def open_memory(name: str, size: int) -> mmap.mmap:
        return mmap.mmap(-1, size, tagname=name)

    def halt() -> None:
        """Windows cannot replace a process's program, so the job runs until the kill."""

    def kill_group(pid: int) -> None:
        """Kill a worker process. The supervisor's job object ends the programs that it has started."""
        os.kill(pid, 1)

else:
    import tempfile
    from multiprocessing.connection import Connection
    from typing import BinaryIO

    _MAX_WAITED_PIPES = None
    _SIGKILL = 9

    class ProcessGroup(subprocess.Popen[bytes]):
        """The group is a session. Nothing is written to its stdin, which closes when the supervisor ends."""

        def __init__(self, program: str, pipe: Connection, memory_size: int) -> None:
            with _unnamed_file() as file:
                file.truncate(memory_size)
                self.memory_name = str(file.fileno())
                self.memory = mmap.mmap(file.fileno(), memory_size)
                super().__init__(
                    [sys.executable, "-c", program, str(pipe.fileno())],
                    stdin=subprocess.PIPE,
                    pass_fds=[pipe.fileno(), file.fileno()],
                    start_new_session=True,
                )

        def peek(self, blocks: bool = False) -> int | None:
            """Return the exit status, but leave the zombie. Other workers keep off its jobs until wait()."""
            try:
                end = os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT | (0 if blocks else os.WNOHANG))
            except ChildProcessError:  # The application ignores or handles SIGCHLD.
                return self.wait()
            return None if end is None else end.si_status if end.si_code == os.CLD_EXITED else -end.si_status

        def kill(self) -> None:
            kill_group(self.pid)

    def _unnamed_file() -> BinaryIO:
        """Prefer a file in memory, because a container may have no folder that it can write to."""
        if sys.platform == "linux":
            with suppress(AttributeError, OSError):  # Some builds of Python lack this function.
                return open(os.memfd_create("sqlite-msg"), "r+b")
        return tempfile.TemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)

    def open_memory(name: str, size: int) -> mmap.mmap:
        with open(int(name), "r+b") as file:
            return mmap.mmap(file.fileno(), size)

    def join_group(pipe: Connection) -> None:
        """Prepare a worker process, so that its group is killed when its stdin closes."""
        os.environ["MSG_SUPERVISED_PID"] = str(os.getpid())
        os.set_inheritable(pipe.fileno(), False)
        if not _kill_by_kernel():
            subprocess.run(["/bin/sh", "-c", "exec 3<&0; (read -r _ <&3; kill -9 0) &"], check=True)
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)

    def _kill_by_kernel() -> bool:
        """Only Linux can do this without a process that watches stdin."""
        if sys.platform == "linux":
            with suppress(ImportError):
                from fcntl import F_SETFL, F_SETOWN, F_SETSIG, fcntl

                watched = os.dup(0)
                os.set_inheritable(watched, True)  # It must outlast halt().
                fcntl(watched, F_SETOWN, -os.getpid())
                fcntl(watched, F_SETSIG, _SIGKILL)
                fcntl(watched, F_SETFL, os.O_ASYNC)
                return True
        return False

    def halt() -> None:
        """Replace this process's program with one that waits for the kill, and terminate its group.

        The job stops and its files close, which frees their locks, but the process still counts as alive.
        """
        os.execv("/bin/sh", ["sh", "-c", "trap '' TERM; kill 0; exec sleep 60"])

    def kill_group(pid: int) -> None:
        """Kill a worker process and the programs that it has started."""
        with suppress(ProcessLookupError, PermissionError):
            os.kill(-pid, _SIGKILL)


__all__ = ["Connection", "ProcessGroup", "halt", "join_group", "kill_group", "open_memory", "wait_for_reports"]


def wait_for_reports(pipes: list[Any], seconds: float) -> None:
    """Wait until a pipe is readable, or for that long."""
    if pipes:
        with suppress(InterruptedError):  # Ctrl-C ends the wait on Windows.
            connection.wait(pipes[:_MAX_WAITED_PIPES], seconds)
    else:
        time.sleep(seconds)  # Without pipes, wait() returns at once on Windows.
