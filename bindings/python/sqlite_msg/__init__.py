"""Jobs, events and calls on the application's own sqlite3 connection."""

import sys as _sys

from ._client.connection import load, load_async, loadable_path
from ._client.coordination import lock, schedule, unlock, unschedule
from ._client.hooks import around_enqueue, around_run, around_send, remove_hook
from ._client.job_signals import signal, signal_async
from ._client.listeners import Listener, listen
from ._client.messages import (
    Payload,
    Value,
    answers,
    enqueue,
    enqueue_async,
    enqueue_many,
    reply,
    request,
    request_async,
    send,
    send_async,
)
from ._client.options import Duration
from ._client.remote_calls import RemoteError, call, call_async
from ._client.results import JobCancelled, JobFailed, ResultTruncated, cancel, result, result_async, status
from ._client.scripts import script_path
from ._client.subscription import Message, Subscription, subscribe
from ._tasks import Task, TaskJob, Tasks
from ._work.attempt import Job
from ._work.endings import Reject, Snooze
from ._work.worker import Worker, serve, work

__all__ = [
    "Duration",
    "Job",
    "JobCancelled",
    "JobFailed",
    "Listener",
    "Message",
    "Payload",
    "Reject",
    "RemoteError",
    "ResultTruncated",
    "Snooze",
    "Subscription",
    "Task",
    "TaskJob",
    "Tasks",
    "Value",
    "Worker",
    "answers",
    "around_enqueue",
    "around_run",
    "around_send",
    "call",
    "call_async",
    "cancel",
    "enqueue",
    "enqueue_async",
    "enqueue_many",
    "listen",
    "load",
    "load_async",
    "loadable_path",
    "lock",
    "remove_hook",
    "reply",
    "request",
    "request_async",
    "result",
    "result_async",
    "schedule",
    "script_path",
    "send",
    "send_async",
    "serve",
    "signal",
    "signal_async",
    "status",
    "subscribe",
    "unlock",
    "unschedule",
    "work",
]

# A pickle names the module of its class, and earlier versions had the classes in these modules.
for _old, _class in (("_attempt", Job), ("_worker", Worker), ("_results", JobFailed), ("_subscription", Message)):
    _sys.modules[f"{__name__}.{_old}"] = _sys.modules[_class.__module__]
