"""kombu's channel: declaring, publishing and consuming on a broker."""

import logging
import os
import sys
import time
import weakref
from collections.abc import Callable
from multiprocessing.util import Finalize
from queue import Empty
from types import FrameType
from typing import Any

from amqp.protocol import queue_declare_ok_t
from kombu import Queue
from kombu.transport import base, virtual
from kombu.utils import json
from kombu.utils.compat import detect_environment

from . import _lifetimes, _results
from ._bindings import Binding
from ._broker import ACK, REJECT, REJECT_MALFORMED, RELEASE, RELEASE_TO_END, STORE_ERRORS, Broker
from ._errors import QueueFull, Unavailable, is_corruption
from ._lifetimes import Payload
from ._mailbox import Mailbox

_log = logging.getLogger("sqlite_msg")

_DEFAULT_PRIORITY = 1000  # The extension hands out lower numbers first, and this transport higher ones.
_PAUSE_AFTER_ERROR_S = 1.0
_FAILED_ATTEMPT = "sqlite_msg_failed_attempt"

# These channels of the process consume a worker's control commands.
_command_consumers: weakref.WeakSet[Channel] = weakref.WeakSet()


class _Paused(Empty):
    """The store has failed a moment ago, so it is unknown whether the queue is empty."""


class QoS(virtual.QoS):
    """kombu counts the unacknowledged messages of a channel here. The store settles them."""

    _on_collect: Any

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        # kombu's exit handler would keep a connection that nobody closes in memory forever.
        self._on_collect.cancel()
        reference = weakref.ref(self)
        self._on_collect = Finalize(self, lambda: (qos := reference()) and qos.restore_unacked_once(), exitpriority=1)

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


def _discards_count(caller: FrameType | None) -> bool:
    """Tell whether Queue.declare() has called. It passes the same arguments as a caller who wants the count."""
    queue = caller.f_locals.get("self") if caller and caller.f_code.co_name == "_create_queue" else None
    return isinstance(queue, Queue) and not queue.on_declared


class Channel(virtual.Channel):
    """A queue is a topic, a message is a job, and the delivery tag is the job's id."""

    QoS = QoS
    max_priority = 255

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self.broker: Broker = connection.broker
        self._private_names: dict[str, str] = connection.private_names
        self._without_ack: set[str] = set()
        self._unread: set[str] = set()  # The store has not yet answered a consumer's read of these queues.
        self._mailboxes: dict[str, Mailbox] = {}

    def prepare_queue_arguments(self, arguments: Payload, **options: Any) -> Any:
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        """Count the messages only for a caller who reads their number, because a declaration can precede each send."""
        if queue and not passive and (queue.endswith(".pidbox") or _discards_count(sys._getframe(1).f_back)):
            self._new_queue(queue, **options)
            return queue_declare_ok_t(queue, 0, 0)
        return super().queue_declare(queue, passive, **options)

    def _new_queue(self, queue: str, **options: Any) -> None:
        if options:
            self.connection.queues[queue] = options

    def queue_bind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", arguments: object = None, **_: Any
    ) -> None:
        exchange = exchange or "amq.direct"
        declared = self.connection.queues.get(queue, {})
        limits = declared.get("arguments") or {}
        binding = Binding(exchange, self.typeof(exchange).type, routing_key or "", queue, limits.get("x-message-ttl"))
        if _lifetimes.is_for_commands(binding):
            return self._bind_for_commands(binding)
        expires = _lifetimes.is_for_replies_or_events(binding)
        temporary = bool(declared.get("auto_delete") or declared.get("exclusive"))
        if temporary:
            self.broker.bind_temporarily(binding, expires)
        elif expires and limits.get("x-expires"):
            self.broker.bind_temporarily(binding, expires, outlives_ms=int(limits["x-expires"]))
        else:
            self.broker.bind(binding)
        self.connection.bindings[binding] = temporary

    def _bind_for_commands(self, binding: Binding) -> None:
        """Give the worker a queue of its own, because an earlier or a running one may have the same name."""
        name = self._private_names.setdefault(binding.queue, f"{os.urandom(4).hex()}.{binding.queue}")
        try:
            self.broker.bind_temporarily(binding._replace(queue=name), expires=False)
        except Unavailable as error:  # Under gevent, Celery would never listen for commands again.
            _log.warning("Subscribing to control commands failed and will be repeated: %s", error)

    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", arguments: object = None, **_: Any
    ) -> None:
        self._unbind(queue=self._stored_name(queue), exchange=exchange or "amq.direct", routing_key=routing_key or "")

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> int:
        if if_empty and self._size(queue):
            return 0
        self._unbind(queue=self._stored_name(queue))
        self.connection.queues.pop(queue, None)
        return self._purge(queue)

    def exchange_delete(self, exchange: str, if_unused: bool = False, nowait: bool = False) -> None:
        self._unbind(exchange=exchange)
        self.state.exchanges.pop(exchange, None)

    def list_bindings(self) -> list[tuple[str, str, str]]:
        return [(binding.queue, binding.exchange, binding.routing_key) for binding in self.broker.bindings()]

    def _unbind(self, **fields: str) -> None:
        self.broker.unbind(**fields)
        own = self.connection.bindings
        self.connection.bindings = {b: own[b] for b in own if not fields.items() <= b._asdict().items()}

    def basic_publish(self, message: Payload, exchange: str, routing_key: str, **_: Any) -> None:
        """Store the message once in each of its queues, also if this call repeats one that failed.

        A repetition comes on a new channel, but with the same dictionary of properties or of a task's headers.
        A failure leaves there the id of each copy, or None for a copy that is stored.
        """
        self._inplace_augment_message(message, exchange, routing_key)
        is_task = "task" in message["headers"]
        carrier = message["headers" if is_task else "properties"]
        content = message["headers"].get("id"), message["body"]
        failed_content, failed_ids = carrier.pop(_FAILED_ATTEMPT, (None, None))
        ids: dict[str, str | None] = failed_ids if failed_content == content else {}
        try:
            self._publish(message, self._route(exchange, routing_key, is_task), ids)
        except (Unavailable, QueueFull):
            carrier[_FAILED_ATTEMPT] = content, ids
            raise

    def _publish(self, message: Payload, routes: dict[Binding, bool], ids: dict[str, str | None]) -> None:
        value, priority = json.dumps(message), _DEFAULT_PRIORITY - self._get_message_priority(message)
        for binding, temporary in routes.items():
            if message_id := ids.setdefault(binding.queue, self.broker.new_id()):
                ttl_ms = _lifetimes.ttl_ms(message, binding, temporary)
                is_result = _lifetimes.is_result(message, binding)
                may_repeat = is_result or _lifetimes.is_for_replies_or_events(binding)
                try:
                    self.broker.put(binding.queue, value, priority, ttl_ms, None if may_repeat else message_id)
                except Unavailable:
                    # kombu pauses only if it cannot connect, so a full disk would use up its retries at once.
                    if is_result or binding.exchange.endswith(".pidbox"):
                        time.sleep(_PAUSE_AFTER_ERROR_S)
                    raise
                ids[binding.queue] = None

    def _route(self, exchange: str, routing_key: str, is_task: bool) -> dict[Binding, bool]:
        """Return the bindings that match a message, and for each whether it is temporary."""

        def matches(binding: Binding) -> bool:
            kind = self.exchange_types[binding.exchange_type]
            table = [kind.prepare_bind(binding.queue, exchange, binding.routing_key, None)]
            return bool(kind.lookup(table, exchange, routing_key or "", None))

        if not exchange:
            return {Binding("", "direct", routing_key, routing_key, None): False}
        # kombu declares a queue only once, so its own bindings must outlive a purge of the stored ones.
        for bindings in self.broker.bindings(), self.connection.bindings:
            if routes := {b: temporary for b, temporary in bindings.items() if b.exchange == exchange and matches(b)}:
                return routes
        if is_task:
            _log.warning("A task was dropped, because exchange %r has no queue for the key %r.", exchange, routing_key)
        return {}

    def basic_consume(self, queue: str, no_ack: bool, callback: Callable[[Any], Any], *rest: Any, **more: Any) -> None:
        def acknowledge_first(message: Any) -> Any:
            self.broker.settle([message.delivery_tag], ACK)
            return callback(message)

        super().basic_consume(queue, no_ack, acknowledge_first if no_ack else callback, *rest, **more)
        self._unread.add(queue)
        if no_ack:
            self._without_ack.add(queue)
        if no_ack and queue in self._private_names:
            self._mailboxes[queue] = Mailbox(lambda: self._read_command(queue), callback)
            _command_consumers.add(self)
        self.broker.disconnect_when_thread_ends()
        _results.stop_polling_when_greenlet_ends(callback)

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = self._tag_to_queue.get(consumer_tag)
        self._without_ack.discard(queue)
        self._unread.discard(queue)
        self._mailboxes.pop(queue, None)
        super().basic_cancel(consumer_tag)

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
        # A client that waits for replies needs no thread for renewals, and must not be listed as a worker.
        is_client = queue in self._without_ack and _lifetimes.is_internal(queue) and queue not in self._private_names
        while claim := self.broker.claim(self._stored_name(queue), renew=not is_client):
            self._unread.discard(queue)
            job_id, value, attempts = claim
            try:
                payload: Payload = json.loads(value)
                payload["properties"]["delivery_tag"] = job_id
                payload["properties"]["delivery_info"]["redelivered"] = attempts > 1
                payload["headers"] = dict(self.Message(payload, channel=self).headers)
                return payload
            except Exception as error:
                _log.error("Job %s on %r is not a kombu message and becomes a dead letter: %r", job_id, queue, error)
                self.broker.settle([job_id], REJECT_MALFORMED)
        self._unread.discard(queue)
        raise Empty

    def _get_and_deliver(self, queue: str, callback: Callable[[Payload, str], None]) -> None:
        if mailbox := self._mailboxes.get(queue):
            return mailbox.take_turn()
        payload = self._get_or_pause(queue)
        tag, is_task = payload["properties"]["delivery_tag"], "task" in payload["headers"]
        try:
            if self.connection and queue not in self._without_ack:
                self._obey_commands(all_connections=is_task and detect_environment() != "default")
            if queue not in self._active_queues:
                raise Empty
        except BaseException:
            self.broker.settle([tag], RELEASE)
            raise
        try:
            callback(payload, queue)
        except (Unavailable, QueueFull) as error:
            if not is_task:
                raise
            # The worker's main process could not report that the task is revoked or expired.
            self.qos.reject(tag, requeue=True)
            raise self._pause(queue, error) from None

    def _obey_commands(self, all_connections: bool) -> None:
        """With greenlets, Celery reads the commands on another connection than the tasks."""
        for channel in list(_command_consumers if all_connections else self.connection.channels):
            for mailbox in list(channel._mailboxes.values()):
                mailbox.before_task()

    def _read_command(self, queue: str) -> Any:
        if queue not in self._mailboxes:  # The last command has cancelled the consumer.
            return None
        try:
            message = self.Message(self._get_or_pause(queue), channel=self)
        except _Paused:
            raise
        except Empty:
            return None
        self.broker.settle([message.delivery_tag], ACK)
        return message

    def _get_or_pause(self, queue: str) -> Payload:
        """Wait out a fault of the store. An error would end the worker, or make it run its current tasks again."""
        if not self.connection or time.monotonic() < self.connection.paused_until:
            raise _Paused
        try:
            return self._get(queue)
        except STORE_ERRORS as error:
            # An error at the first read is more likely a wrong name, setting or password.
            if isinstance(error, Unavailable) or (queue not in self._unread and not is_corruption(error)):
                raise self._pause(queue, error) from None
            raise

    def _pause(self, queue: str, error: Exception) -> Empty:
        _log.warning("Reading the queue %r failed and will be repeated: %r", queue, error)
        if self.connection:
            self.connection.paused_until = time.monotonic() + _PAUSE_AFTER_ERROR_S
        return _Paused()

    def _size(self, queue: str) -> int:
        return self.broker.size(self._stored_name(queue))

    def _purge(self, queue: str) -> int:
        return self.broker.purge(self._stored_name(queue))

    def _stored_name(self, queue: str) -> str:
        return self._private_names.get(queue, queue)
