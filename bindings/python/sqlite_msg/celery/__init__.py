"""A kombu transport for Celery. Importing this module registers the broker URL sqlitemsg:///shop.db."""

import os
import re
import socket
from collections import Counter
from contextlib import ExitStack, suppress
from queue import Empty
from typing import Any, ClassVar
from urllib.parse import unquote

from celery import signals
from celery.exceptions import WorkerLostError
from celery.worker.request import Request
from kombu.transport import TRANSPORT_ALIASES, virtual
from kombu.utils.imports import symbol_by_name

from .._client.options import duration_ms
from . import _results
from ._bindings import Binding
from ._broker import Broker
from ._channel import Channel, QoS
from ._errors import MessageTooLarge, QueueFull, Unavailable

__all__ = ["Channel", "MessageTooLarge", "QoS", "QueueFull", "Transport", "Unavailable"]

_MAX_LOST_PROCESSES = 20

_absolute_paths: dict[str, str] = {}


class Transport(virtual.Transport):
    """The options are `target`, `settings`, `lease_ms` and kombu's `polling_interval`."""

    Channel = Channel
    driver_type = "sqlitemsg"
    driver_name = "sqlite_msg"
    can_parse_url = True
    polling_interval = 0.1
    connection_errors = recoverable_connection_errors = (*virtual.Transport.connection_errors, Unavailable)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **arguments: Any) -> None:
        super().__init__(client, **arguments)
        options = client.transport_options
        if len(client.alt) > 1:
            raise ValueError("sqlitemsg takes one broker URL. For failover, use a MongoDB replica set.")
        self._path = _path(client.hostname)
        settings = options.get("settings", {})
        lease_ms = duration_ms("lease_ms", options.get("lease_ms", 30_000), least=1)
        self.broker = Broker(self._path or ":memory:", _target(options.get("target")), settings, lease_ms)
        self.queues: dict[str, dict[str, Any]] = {}  # These three hold what this connection has declared.
        self.bindings: dict[Binding, bool] = {}
        self.private_names: dict[str, str] = {}
        self.paused_until = 0.0
        self._waker: socket.socket | None = None
        self._event_loop = ExitStack()
        self._event_loop_pid = 0

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return f"sqlitemsg:///{self._path}"

    def establish_connection(self) -> Any:
        self.broker.connect()
        return super().establish_connection()

    def close_connection(self, connection: object) -> None:
        try:
            if self._event_loop_pid == os.getpid():  # A child shares the parent's epoll descriptor.
                self._event_loop.close()
            super().close_connection(connection)
        finally:
            self.broker.close()

    def register_with_event_loop(self, connection: object, loop: Any) -> None:
        """Deliver one message in each turn of Celery's loop, for as long as a socket is readable."""
        self._event_loop.close()
        self._event_loop_pid = os.getpid()
        readable, self._waker = socket.socketpair()
        for end in (readable, self._waker):
            self._event_loop.enter_context(end).setblocking(False)

        def deliver() -> None:
            try:
                self.cycle.get(self._deliver)
            except Empty:
                with suppress(BlockingIOError):
                    readable.recv(65536)

        loop.add_reader(readable.fileno(), deliver)
        self._event_loop.callback(loop.remove, readable.fileno())
        self._event_loop.callback(loop.call_repeatedly(self.polling_interval, self.wake).cancel)
        self.wake()

    def wake(self) -> None:
        """Make the event loop look for messages now."""
        if self._waker:
            with suppress(OSError):
                self._waker.send(b"!")


def _path(url: str | None) -> str:
    """Return the absolute path in a broker URL, or "". No error repeats the URL, which may hold a password."""
    found = re.fullmatch(r"sqlitemsg://(?:/([^?]*))?", url or "")
    if not found or "://" in (found[1] or ""):
        raise ValueError(
            "The broker URL must be sqlitemsg:///relative/path or sqlitemsg:////absolute/path, without a host or "
            "a query. For MongoDB, set the environment variable MSG_TARGET or the transport option 'target'."
        )
    return "" if found[1] in (None, "", ":memory:") else _absolute(unquote(found[1]))


def _absolute(path: str) -> str:
    """Resolve a path once for the process and its forks, because Celery connects again after a task's os.chdir."""
    if not os.path.isdir(os.path.dirname(_absolute_paths.get(path, ""))):
        _absolute_paths[path] = os.path.abspath(path)
    return _absolute_paths[path]


def _target(target: str | None) -> str | None:
    if target and re.search("@|password|authMechanismProperties", target, re.IGNORECASE) and "://" in target:
        raise ValueError(
            "The transport option 'target' must not hold credentials, because `celery inspect stats` shows it. "
            "Put the connection string into an environment variable, and set the option to 'env:NAME'."
        )
    return target


class _RequeuedIfLost(Request):
    """Celery either drops the task of a dead pool process despite acks_late, or requeues it without a limit."""

    _losses: ClassVar[Counter[str]] = Counter()  # Deliveries cannot serve, because they include restarts.

    def on_failure(self, exc_info: Any, *rest: Any, **more: Any) -> Any:
        self.task.reject_on_worker_lost = None  # Celery would also requeue a task that has called sys.exit.
        if self.task.acks_late and issubclass(exc_info.type, WorkerLostError):
            self._losses[self.id] += 1
            self.task.reject_on_worker_lost = self._losses[self.id] < _MAX_LOST_PROCESSES
            if not self.task.reject_on_worker_lost:
                del self._losses[self.id]
                self.reject()  # The task becomes a dead letter, and Celery then records its failure.
        return super().on_failure(exc_info, *rest, **more)


@signals.worker_init.connect
def _prepare_worker(sender: Any, **_: Any) -> None:
    with sender.app.connection_for_read() as connection:
        if isinstance(connection.transport, Transport):
            _results.retry_for_longer()
            for task in sender.app.tasks.values():
                request = symbol_by_name(task.Request)
                if task.reject_on_worker_lost is None and not issubclass(request, _RequeuedIfLost):
                    task.Request = type("Request", (_RequeuedIfLost, request), {})


TRANSPORT_ALIASES["sqlitemsg"] = f"{__name__}:Transport"
