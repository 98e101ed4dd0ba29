"""Jobs, events and calls on the application's own sqlite3 connection."""

from ._client.connection import load, load_async, loadable_path
from ._client.coordination import lock, schedule, unlock, unschedule
from ._client.hooks import around_enqueue, around_run, around_send, remove_hook
from ._client.job_signals import signal, signal_async
from ._client.listeners import Listener, listen
from ._client.messages import Message, Payload, Value, enqueue, enqueue_async, enqueue_many, reply, send, send_async
from ._client.options import Duration
from ._client.remote_calls import RemoteError, call, call_async
from ._client.results import JobCancelled, JobFailed, ResultLost, ResultTruncated, cancel, result, result_async, status
from ._client.scripts import script_path
from ._tasks import Task, TaskJob, Tasks
from ._work.attempt import Job
from ._work.endings import Reject, Snooze
from ._work.step_failures import StepFailed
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
    "ResultLost",
    "ResultTruncated",
    "Snooze",
    "StepFailed",
    "Task",
    "TaskJob",
    "Tasks",
    "Value",
    "Worker",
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
    "unlock",
    "unschedule",
    "work",
]
