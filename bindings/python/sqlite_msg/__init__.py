"""Work queues, broadcasts and requests on the application's own sqlite3 connection."""

from ._connection import load, loadable_path
from ._messages import Payload, Value, enqueue, enqueue_many, reply, request, request_async, send
from ._worker import Job, Worker

__all__ = [
    "Job",
    "Payload",
    "Value",
    "Worker",
    "enqueue",
    "enqueue_many",
    "load",
    "loadable_path",
    "reply",
    "request",
    "request_async",
    "send",
]
