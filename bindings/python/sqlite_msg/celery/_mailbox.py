"""The order of a worker's control commands and its tasks, which come from different queues."""

import json
import threading
import time
from collections.abc import Callable
from queue import Empty

from kombu.message import Message

_LISTS_TASKS = ("active", "query_task", "reserved", "scheduled")
_MAX_POSTPONEMENT_S = 0.1


class Mailbox:
    """A command comes before any task, unless it lists tasks and should therefore show those that were sent first."""

    def __init__(self, read: Callable[[], Message | None], obey: Callable[[Message], object]) -> None:
        self._read, self._obey = read, obey
        self._lock = threading.RLock()  # It guards the attributes below, and is held until a command was obeyed.
        self._postponed: list[tuple[float, Message]] = []
        self._got_task = False  # The worker has taken a task since the last turn.

    def take_turn(self) -> None:
        """Handle one command, or raise Empty. The queues of tasks have a turn between two calls."""
        with self._lock:
            got_task, self._got_task = self._got_task, False
            if self._postponed and (not got_task or time.monotonic() >= self._postponed[0][0]):
                self._obey(self._postponed.pop(0)[1])
            elif not self._handle_next() and not self._postponed:
                raise Empty

    def before_task(self) -> None:
        """Handle all stored commands. The task must be claimed already, or a revocation could slip in before it."""
        with self._lock:
            self._got_task = True
            while self._handle_next():
                pass

    def _handle_next(self) -> bool:
        if not (message := self._read()):
            return False
        if _lists_tasks(message):
            self._postponed.append((time.monotonic() + _MAX_POSTPONEMENT_S, message))
        else:
            self._obey(message)
        return True


def _lists_tasks(message: Message) -> bool:
    """Only JSON is decoded here, because the consumer decides which other formats it trusts."""
    try:
        body = json.loads(message.body) if message.content_type == "application/json" else None
    except (TypeError, ValueError):
        return False
    return isinstance(body, dict) and body.get("method") in _LISTS_TASKS
