"""Adjustments to Celery's rpc:// backend, which sends and receives its results through the broker."""

import time
from importlib import import_module
from typing import Any

from celery.backends.rpc import ResultConsumer, RPCBackend

from .._client.private_names import require
from . import _gevent

_CELERY_MAX_RETRIES = 20
_MAX_RETRIES = 600  # Each attempt takes at least a second.


def retry_for_longer() -> None:
    """If Celery gives up on storing a result, its pools of threads and greenlets never settle the task."""
    if RPCBackend.retry_policy.get("max_retries") == _CELERY_MAX_RETRIES:
        RPCBackend.retry_policy = {**RPCBackend.retry_policy, "max_retries": _MAX_RETRIES}


def stop_polling_when_greenlet_ends(callback: object) -> None:
    """For each greenlet that waits for a result, Celery starts another that would poll forever.

    `callback` is the method of a kombu consumer that basic_consume has got.
    """
    greenlet = import_module("gevent").getcurrent() if _gevent.is_active() else None
    if link := getattr(greenlet, "link", None):
        for receiver in getattr(getattr(callback, "__self__", None), "callbacks", ()):
            if isinstance(results := getattr(receiver, "__self__", None), ResultConsumer):
                for name in ("_pending_results", "_connection", "_consumer"):
                    require("Celery", results, name)
                link(lambda _, results=results: _stop_polling(results))


def _stop_polling(results: Any) -> None:
    """Wait for the results that somebody expects, and reset the consumer. A later get() starts it again."""
    while any(any(waiters.values()) for waiters in results._pending_results):
        time.sleep(1)
    connection, results._connection, results._consumer = results._connection, None, None
    drainer, results.drainer = results.drainer, type(results.drainer)(results)
    if connection:
        connection.close()
        drainer.stop()
