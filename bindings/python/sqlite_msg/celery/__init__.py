"""A kombu transport for Celery. Importing this module registers the broker URL sqlitemsg:///shop.db."""

import logging
import os
import re
import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from queue import Empty
from typing import Any, ClassVar
from urllib.parse import unquote

from celery import signals
from celery.exceptions import WorkerLostError
from celery.worker.request import Request
from kombu.transport import TRANSPORT_ALIASES, base, virtual
from kombu.utils import json
from kombu.utils.imports import symbol_by_name

from .._client.options import duration_ms
from ._broker import ACK, REJECT, REJECT_MALFORMED, RELEASE, RELEASE_TO_END, Binding, Broker, Unavailable

__all__ = ["Transport", "Unavailable"]

_log = logging.getLogger("sqlite_msg")

Payload = dict[str, Any]

_DEFAULT_PRIORITY = 1000  # The extension hands out lower numbers first, and this transport higher ones.
_TRANSIENT = 1  # This is the delivery mode of results, events and control messages.
_TRANSIENT_TTL_MS = 86_400_000
_PAUSE_AFTER_ERROR_S = 1.0
_MAX_LOST_PROCESSES = 20


class QoS(virtual.QoS):
    """kombu counts the unacknowledged messages of a channel here. The store settles them."""

    def ack(self, delivery_tag: str) -> None:
        self._settle([delivery_tag], ACK)

    def reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if not requeue:
            self._settle([delivery_tag], REJECT)
        elif delivery_tag in self._delivered:
            # A task that is requeued again and again must not hold up its queue.
            is_task = "task" in self._delivered[delivery_tag].headers
            self._settle([delivery_tag], RELEASE_TO_END if is_task else RELEASE)

    def ack_up_to(self, delivery_tag: str) -> None:
        tags = list(self._delivered)
        if delivery_tag in tags:
            self._settle(tags[: tags.index(delivery_tag) + 1], ACK)

    def restore_unacked(self) -> list[object]:
        self._settle(list(self._delivered), RELEASE)
        return []

    def _settle(self, tags: list[str], settlement: str) -> None:
        # A message that this channel has given back may belong to another channel by now.
        self.channel.broker.settle([tag for tag in tags if self._delivered.pop(tag, None)], settlement)
        if self.channel.connection:
            self.channel.connection.wake()


class Channel(virtual.Channel):
    """A queue is a topic, a message is a job, and the delivery tag is the job's id."""

    QoS = QoS
    max_priority = 255

    def __init__(self, connection: "Transport", **options: Any) -> None:
        super().__init__(connection, **options)
        self.broker = connection.broker

    def prepare_queue_arguments(self, arguments: Payload, **options: Any) -> Any:
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def _new_queue(self, queue: str, **options: Any) -> None:
        if options:
            self.connection.queues[queue] = options

    def queue_bind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", arguments: object = None, **_: Any
    ) -> None:
        exchange = exchange or "amq.direct"
        exchange_type = self.typeof(exchange).type
        declared = self.connection.queues.get(queue, {})
        ttl_ms = (declared.get("arguments") or {}).get("x-message-ttl")
        binding = Binding(exchange, exchange_type, routing_key or "", queue, ttl_ms)
        if exchange_type == "fanout" and exchange.endswith(".pidbox") and binding not in self.connection.bindings:
            self._purge(queue)  # A new worker must not obey commands for an earlier one of the same name.
        self.broker.bind(binding, temporary=bool(declared.get("auto_delete") or declared.get("exclusive")))
        self.connection.bindings.add(binding)

    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", arguments: object = None, **_: Any
    ) -> None:
        self._unbind(queue=queue, exchange=exchange or "amq.direct", routing_key=routing_key or "")

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> int:
        if if_empty and self._size(queue):
            return 0
        self._unbind(queue=queue)
        self.connection.queues.pop(queue, None)
        return self._purge(queue)

    def exchange_delete(self, exchange: str, if_unused: bool = False, nowait: bool = False) -> None:
        self._unbind(exchange=exchange)
        self.state.exchanges.pop(exchange, None)

    def list_bindings(self) -> list[tuple[str, str, str]]:
        return [(binding.queue, binding.exchange, binding.routing_key) for binding in self.broker.bindings()]

    def _unbind(self, **fields: str) -> None:
        self.broker.unbind(**fields)
        self.connection.bindings = {b for b in self.connection.bindings if not fields.items() <= b._asdict().items()}

    def basic_publish(self, message: Payload, exchange: str, routing_key: str, **_: Any) -> None:
        self._inplace_augment_message(message, exchange, routing_key)
        queues: dict[str, int | None] = {routing_key: None}
        if exchange:
            # kombu declares a queue only once, so its own bindings must outlive a purge of the stored ones.
            queues = self._route(self.broker.bindings(), exchange, routing_key)
            queues = queues or self._route(self.connection.bindings, exchange, routing_key)
        if not queues and "task" in message["headers"]:
            _log.warning("A task was dropped, because exchange %r has no queue for the key %r.", exchange, routing_key)
        value, priority = json.dumps(message), _DEFAULT_PRIORITY - self._get_message_priority(message)
        for queue, queue_ttl_ms in queues.items():
            self.broker.put(queue, value, priority, _ttl_ms(message, queue_ttl_ms))

    def _route(self, bindings: set[Binding], exchange: str, routing_key: str) -> dict[str, int | None]:
        """Return the queues that get a message, each with its lifetime for messages."""
        queues = {}
        for binding in bindings:
            if binding.exchange == exchange:
                kind = self.exchange_types[binding.exchange_type]
                table = [kind.prepare_bind(binding.queue, exchange, binding.routing_key, None)]
                if kind.lookup(table, exchange, routing_key or "", None):
                    queues[binding.queue] = binding.message_ttl_ms
        return queues

    def basic_consume(self, queue: str, no_ack: bool, callback: Callable[[Any], Any], *rest: Any, **more: Any) -> None:
        def acknowledge_first(message: Any) -> Any:
            self.broker.settle([message.delivery_tag], ACK)
            return callback(message)

        super().basic_consume(queue, no_ack, acknowledge_first if no_ack else callback, *rest, **more)

    def basic_get(self, queue: str, no_ack: bool = False, **options: Any) -> Any:
        message = super().basic_get(queue, no_ack, **options)
        if message and no_ack:
            self.broker.settle([message.delivery_tag], ACK)
        return message

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        (self.qos.ack_up_to if multiple else self.qos.ack)(delivery_tag)

    def basic_qos(self, *arguments: Any, **options: Any) -> None:
        super().basic_qos(*arguments, **options)
        self.connection.wake()

    def _get(self, queue: str, timeout: float | None = None) -> Payload:
        while claim := self.broker.claim(queue):
            job_id, value, attempts = claim
            try:
                payload: Payload = json.loads(value)
                payload["properties"]["delivery_tag"] = job_id
                payload["properties"]["delivery_info"]["redelivered"] = attempts > 1
                self.Message(payload, channel=self)
                return payload
            except Exception as error:
                _log.error("Job %s on %r is not a kombu message and becomes a dead letter: %r", job_id, queue, error)
                self.broker.settle([job_id], REJECT_MALFORMED)
        raise Empty

    def _get_and_deliver(self, queue: str, callback: Callable[[Payload, str], None]) -> None:
        """Wait out a lock or an outage. A connection error would make Celery run its current tasks again."""
        if time.monotonic() < self.connection.paused_until:
            raise Empty
        try:
            payload = self._get(queue)
        except Unavailable as error:
            _log.warning("Reading the queue %r failed and will be repeated: %s", queue, error)
            self.connection.paused_until = time.monotonic() + _PAUSE_AFTER_ERROR_S
            raise Empty from None
        callback(payload, queue)

    def _size(self, queue: str) -> int:
        return self.broker.size(queue)

    def _purge(self, queue: str) -> int:
        return self.broker.purge(queue)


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
        self.queues: dict[str, Payload] = {}  # These two hold what this connection has declared.
        self.bindings: set[Binding] = set()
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
    return "" if found[1] in (None, "", ":memory:") else os.path.abspath(unquote(found[1]))


def _target(target: str | None) -> str | None:
    if target and re.search("@|password|authMechanismProperties", target, re.IGNORECASE) and "://" in target:
        raise ValueError(
            "The transport option 'target' must not hold credentials, because `celery inspect stats` shows it. "
            "Put the connection string into an environment variable, and set the option to 'env:NAME'."
        )
    return target


def _ttl_ms(message: Payload, queue_ttl_ms: int | None) -> int | None:
    """Return how long the store keeps a message. A task stays, so that a worker can report it as expired."""
    if "task" in message["headers"]:
        return None
    properties = message["properties"]
    limits = [max(1, int(ms)) for ms in (properties.get("expiration"), queue_ttl_ms) if ms is not None]
    return min(limits, default=_TRANSIENT_TTL_MS if properties.get("delivery_mode") == _TRANSIENT else None)


class _RequeuedIfLost(Request):
    """Celery either drops the task of a dead pool process despite acks_late, or requeues it without a limit."""

    _losses: ClassVar[Counter[str]] = Counter()  # Deliveries cannot serve, because they include restarts.

    def on_failure(self, exc_info: Any, *rest: Any, **more: Any) -> Any:
        if self.task.acks_late and issubclass(exc_info.type, WorkerLostError | SystemExit | KeyboardInterrupt):
            self._losses[self.id] += 1
            self.task.reject_on_worker_lost = self._losses[self.id] < _MAX_LOST_PROCESSES
            if not self.task.reject_on_worker_lost:
                del self._losses[self.id]
                self.reject()  # The task becomes a dead letter, and Celery then records its failure.
        return super().on_failure(exc_info, *rest, **more)


@signals.worker_init.connect
def _requeue_tasks_of_killed_processes(sender: Any, **_: Any) -> None:
    with sender.app.connection_for_read() as connection:
        if isinstance(connection.transport, Transport):
            for task in sender.app.tasks.values():
                request = symbol_by_name(task.Request)
                if task.reject_on_worker_lost is None and not issubclass(request, _RequeuedIfLost):
                    task.Request = type("Request", (_RequeuedIfLost, request), {})


TRANSPORT_ALIASES["sqlitemsg"] = f"{__name__}:Transport"
