"""The bindings of queues to exchanges. Each is a broadcast, so that every process can read it on both stores."""

import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from .._client.connection import Rows
from .._client.options import encode_options

_TOPIC = "kombu.bindings"
RENEWALS_PER_LIFETIME = 3


class Binding(NamedTuple):
    exchange: str
    exchange_type: str
    routing_key: str
    queue: str
    message_ttl_ms: int | None


@dataclass
class _Temporary:
    ttl_ms: int | None  # None means that the binding never expires.
    outlives_connection: bool
    latest_id: str = ""  # It is empty until the store has accepted the binding.


class Bindings:
    """The stored bindings as one connection sees them. The lock of its broker guards this object."""

    def __init__(self, query: Callable[..., Rows]) -> None:
        self._query = query
        self._owner = os.urandom(12).hex()
        self._sightings: dict[str, int] = {}  # This counts the renewals in a row that have seen each message.
        self.temporary: dict[Binding, _Temporary] = {}

    def read(self) -> dict[Binding, bool]:
        """Return all bindings, and for each whether it is temporary."""
        found: dict[Binding, bool] = {}
        sql = "SELECT value, msg FROM msg_messages WHERE topic = ? AND state <> 'expired'"
        for value, owner in self._query(sql, _TOPIC):
            binding = Binding(*json.loads(value))
            found[binding] = found.get(binding, True) and bool(owner)
        return found

    def add_permanent(self, binding: Binding) -> None:
        if self.read().get(binding, True):
            self._send(binding, ttl_ms=None, owner=None)

    def add_temporary(self, binding: Binding, ttl_ms: int | None, outlives_connection: bool) -> None:
        self.temporary.setdefault(binding, _Temporary(ttl_ms, outlives_connection))
        self.store_new()

    def store_new(self) -> None:
        for binding, own in self.temporary.items():
            own.latest_id = own.latest_id or self._send(binding, own.ttl_ms, self._owner)

    def remove(self, fields: dict[str, str]) -> None:
        """Remove the bindings that have the given fields, whichever process made them."""
        for binding in {*self.read(), *self.temporary}:
            if fields.items() <= binding._asdict().items():
                self.temporary.pop(binding, None)
                self._query("DELETE FROM msg_messages WHERE topic = ? AND value = ?", _TOPIC, json.dumps(binding))

    def withdraw(self) -> None:
        for binding, own in self.temporary.items():
            if not own.outlives_connection:
                self._delete_own(binding)

    def renew(self) -> None:
        """Send the temporary bindings again, and remove those of dead processes.

        A binding is abandoned if its node is not alive, and nobody replaced it while this connection could renew
        its own. A failure restarts that count, because after an outage every node looks dead for a moment.
        """
        earlier, self._sightings = self._sightings, {}
        for binding, own in self.temporary.items():
            self._delete_own(binding, except_id=own.latest_id)  # A reader always finds one of the two latest.
            own.latest_id = self._send(binding, own.ttl_ms, self._owner)
        rows = self._query("SELECT id, sender, msg FROM msg_messages WHERE topic = ? AND NOT timing_out", _TOPIC)
        senders = {message_id: sender for message_id, sender, owner in rows if owner}
        sightings = {message_id: earlier.get(message_id, 0) + 1 for message_id in senders}
        if stale := [message_id for message_id, count in sightings.items() if count > RENEWALS_PER_LIFETIME + 1]:
            alive = {node for (node,) in self._query("SELECT node FROM msg_participants WHERE alive")}
            for message_id in stale:
                if senders[message_id] not in alive:
                    self._query("DELETE FROM msg_messages WHERE topic = ? AND id = ?", _TOPIC, message_id)
        self._sightings = sightings

    def _delete_own(self, binding: Binding, except_id: str = "") -> None:
        sql = "DELETE FROM msg_messages WHERE topic = ? AND msg = ? AND value = ? AND id <> ?"
        self._query(sql, _TOPIC, self._owner, json.dumps(binding), except_id)

    def _send(self, binding: Binding, ttl_ms: int | None, owner: str | None) -> str:
        options = encode_options({"msg": owner, "ttl_ms": ttl_ms, "timing_out": ttl_ms is not None})
        return str(self._query("SELECT msg_send(?, ?, ?)", _TOPIC, json.dumps(binding), options)[0][0])
