"""With this folder in PYTHONPATH, Python lacks the names that it lacks on Windows, and SIGTERM too."""

import os
import select
import signal
import sys

ABSENT = {
    os: "fork forkpty register_at_fork killpg setsid getsid setpgid getpgid getpgrp getuid mkfifo O_ASYNC",
    signal: "SIGKILL SIGTERM SIGHUP SIGALRM SIGCHLD SIGPIPE SIGQUIT SIGUSR1 SIGUSR2 pthread_sigmask alarm setitimer",
    select: "poll epoll",
}
for module, names in ABSENT.items():
    for name in names.split():
        vars(module).pop(name, None)  # macOS has no epoll.
sys.modules.update(dict.fromkeys(("fcntl", "resource", "termios", "pwd", "grp")))
sys.modules.pop("selectors", None)
