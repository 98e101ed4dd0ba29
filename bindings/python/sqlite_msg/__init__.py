"""Work queues, broadcasts and requests on the application's own sqlite3 connection."""

from ._connection import load, loadable_path
from ._coordination import lock, schedule, unlock, unschedule
from ._messages import (
    Duration,
    Payload,
    Value,
    answers,
    enqueue,
    enqueue_many,
    reply,
    request,
    request_async,
    send,
)
from ._worker import Job, Snooze, Worker, serve, work

__all__ = [
    "Duration",
    "Job",
    "Payload",
    "Snooze",
    "Value",
    "Worker",
    "answers",
    "enqueue",
    "enqueue_many",
    "load",
    "loadable_path",
    "lock",
    "reply",
    "request",
    "request_async",
    "schedule",
    "send",
    "serve",
    "work",
    "unlock",
    "unschedule",
]
