"""What Celery uses a queue for, and how long the store therefore keeps its messages."""

import re
from datetime import timedelta
from typing import Any

from celery import current_app

from ._bindings import Binding

Payload = dict[str, Any]

_TRANSIENT = 1  # This is the delivery mode of messages that a broker may drop.
_DAY_MS = 86_400_000
_MAX_TTL_MS = 99 * 365 * _DAY_MS
# kombu names the queue for a thread's rpc:// results with a UUID of version 3 or 5.
_RESULT_QUEUE = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[35][0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")


def is_internal(queue: str) -> bool:
    """Tell whether a queue carries rpc:// results, control commands or the replies to them."""
    return queue.endswith(".pidbox") or bool(_RESULT_QUEUE.fullmatch(queue))


def is_result(message: Payload, binding: Binding) -> bool:
    """A task has a correlation id too, but also an address for its result."""
    properties = message["properties"]
    is_reply = "correlation_id" in properties and "reply_to" not in properties
    return is_reply and bool(_RESULT_QUEUE.fullmatch(binding.queue))


def is_for_commands(binding: Binding) -> bool:
    return binding.exchange_type == "fanout" and binding.exchange.endswith(".pidbox")


def is_for_replies_or_events(binding: Binding) -> bool:
    if binding.exchange.endswith(".pidbox"):
        return binding.exchange.startswith("reply.") and not is_for_commands(binding)
    return binding.exchange == "celeryev" or binding.queue.startswith("celeryev.")


def ttl_ms(message: Payload, binding: Binding, temporary: bool) -> int | None:
    """Return how long the store keeps a message that takes this binding, or None if it stays."""
    properties = message["properties"]
    is_broadcast = temporary and binding.exchange_type == "fanout"  # Nobody will take over its consumer's queue.
    if "task" in message["headers"]:  # A task outlasts its expiration, so that a worker can report that.
        return _DAY_MS if is_broadcast else None
    limits = [properties.get("expiration"), binding.message_ttl_ms]
    if is_result(message, binding):
        limits.append(_result_ttl_ms())
    if given := [int(limit) for limit in limits if limit is not None]:
        return max(1, min(*given, _MAX_TTL_MS))
    return _DAY_MS if is_broadcast or properties.get("delivery_mode") == _TRANSIENT else None


def _result_ttl_ms() -> float:
    expires = current_app.conf.result_expires
    seconds = expires.total_seconds() if isinstance(expires, timedelta) else float(expires or 0)
    return seconds * 1000 if seconds > 0 else _DAY_MS
