"""The store as the Celery transport uses it: one connection, its claims, and the shared bindings."""

import json
import logging
import os
import sqlite3
import threading
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple
from urllib.parse import quote
from weakref import WeakSet

from .._client.connection import Rows, is_temporary, load, query, query_messages
from .._client.options import encode_options

_log = logging.getLogger("sqlite_msg")

# A binding is a broadcast on this topic, so that every process and both stores can read it.
_BINDINGS = "kombu.bindings"
_TEMPORARY_BINDING_MS = 60_000
_UNLIMITED_ATTEMPTS = 2**31 - 1
_BATCH = 500
_SHORT_QUEUE = 100

# These settlements take a JSON array of claims.
ACK = "SELECT msg_ack(?)"
RELEASE = "SELECT msg_release(?)"
RELEASE_TO_END = "SELECT msg_release(?, NULL, 0)"
REJECT = "SELECT msg_reject(?, 'The consumer rejected the message.')"
REJECT_MALFORMED = "SELECT msg_reject(?, 'The value is not a kombu message.')"


class Unavailable(sqlite3.OperationalError):
    """The file is locked or MongoDB does not answer, so the call may succeed later."""


class Binding(NamedTuple):
    exchange: str
    exchange_type: str
    routing_key: str
    queue: str
    message_ttl_ms: int | None


@dataclass
class _Claim:
    token: object
    settlement: str | None = None  # It is set while the store has not accepted it yet.


class Broker:
    """Any thread may use a broker. The extension renews its claims for as long as its connection is open."""

    def __init__(self, path: str, target: str | None, settings: Mapping[str, object], lease_ms: int) -> None:
        self._path, self._target, self._settings, self._lease_ms = path, target, settings, lease_ms
        self._reset()
        with _brokers_lock:
            _brokers.add(self)

    def _reset(self) -> None:
        self._lock = threading.RLock()  # It guards the connection and all attributes below.
        self._db: sqlite3.Connection | None = None
        self._claims: dict[str, _Claim] = {}
        self._temporary: set[Binding] = set()
        self._owner = os.urandom(12).hex()
        self._stop: threading.Event | None = None

    def connect(self) -> None:
        self._query("SELECT 1")

    def close(self) -> None:
        """Withdraw the temporary bindings and disconnect. What the store does not accept now ends by itself."""
        with self._lock:
            if self._stop:
                self._stop.set()
            try:
                self._retry_settlements()
                if self._temporary:
                    self._query("DELETE FROM msg_messages WHERE topic = ? AND msg = ?", _BINDINGS, self._owner)
            except sqlite3.Error as error:
                _log.warning("The broker connection was not closed in order: %s", error)
            self._claims, self._temporary, self._stop = {}, set(), None
            self._disconnect()

    def put(self, queue: str, value: str, priority: int, ttl_ms: int | None) -> None:
        options = {"priority": priority, "ttl_ms": ttl_ms, "max_attempts": _UNLIMITED_ATTEMPTS}
        self._query("SELECT msg_enqueue(?, ?, ?)", _topic(queue), value, encode_options(options))

    def size(self, queue: str) -> int:
        """Count the ready messages. msg_topics counts all topics at once, which pays only for a long queue."""
        sql = "SELECT 1 FROM msg_jobs WHERE topic = ? AND state = 'ready' LIMIT ?"
        if (count := len(self._query(sql, _topic(queue), _SHORT_QUEUE))) < _SHORT_QUEUE:
            return count
        return sum(ready for (ready,) in self._query("SELECT ready FROM msg_topics WHERE topic = ?", _topic(queue)))

    def purge(self, queue: str) -> int:
        return int(self._query("SELECT msg_purge(?)", _topic(queue))[0][0])

    def claim(self, queue: str) -> tuple[str, str, int] | None:
        """Return the id, the value and the attempts of the next message, and hold it until it is settled."""
        sql = "SELECT id, token, value, attempts FROM msg_claim(?, 1, ?) WHERE renew = 1"
        with self._lock:
            while rows := self._query(sql, _topic(queue), self._lease_ms):
                [(job_id, token, value, attempts)] = rows
                if job_id not in self._claims:
                    self._claims[job_id] = _Claim(token)
                    return job_id, value, attempts
                # The lease lapsed during a lock or an outage, and the consumer still has the message.
                lost = self._as_json([job_id])
                self._claims[job_id].token = token
                self._query(RELEASE, lost)  # The extension remembers even a lost claim until it is settled.
        return None

    def settle(self, ids: Iterable[str], settlement: str) -> None:
        """End claims. If the store fails, the thread repeats the settlement until it succeeds."""
        with self._lock:
            ids = [job_id for job_id in ids if job_id in self._claims]
            for job_id in ids:
                self._claims[job_id].settlement = settlement
            try:
                self._settle(ids, settlement)
            except sqlite3.Error as error:
                _log.warning("Settling %d message(s) failed and will be repeated: %s", len(ids), error)
                self._start_thread()

    def bindings(self) -> set[Binding]:
        rows = self._query("SELECT value FROM msg_messages WHERE topic = ? AND state <> 'expired'", _BINDINGS)
        return {Binding(*json.loads(value)) for (value,) in rows}

    def bind(self, binding: Binding, temporary: bool) -> None:
        """Store a binding. A temporary one lasts only while this broker renews it."""
        with self._lock:
            if temporary and binding not in self._temporary:
                self._store(binding, ttl_ms=_TEMPORARY_BINDING_MS, msg=self._owner)
                self._temporary.add(binding)
                self._start_thread()
            elif not temporary and binding not in self.bindings():
                self._store(binding, timing_out=False)

    def unbind(self, **fields: str) -> None:
        """Remove the bindings that have the given fields, whichever process made them."""
        with self._lock:
            for binding in self.bindings() | self._temporary:
                if fields.items() <= binding._asdict().items():
                    self._temporary.discard(binding)
                    sql = "DELETE FROM msg_messages WHERE topic = ? AND value = ?"
                    self._query(sql, _BINDINGS, json.dumps(binding))

    def _store(self, binding: Binding, **options: object) -> None:
        self._query("SELECT msg_send(?, ?, ?)", _BINDINGS, json.dumps(binding), encode_options(options))

    def _settle(self, ids: list[str], settlement: str) -> None:
        for batch in _batches(ids):
            if self._query(settlement, self._as_json(batch))[0][0] < len(batch):
                _log.warning("A claim had already ended, so its message may be delivered again: %s", ", ".join(batch))
            for job_id in batch:
                del self._claims[job_id]

    def _retry_settlements(self) -> None:
        for settlement in {claim.settlement for claim in self._claims.values() if claim.settlement}:
            self._settle([job_id for job_id, c in self._claims.items() if c.settlement == settlement], settlement)

    def _as_json(self, ids: list[str]) -> str:
        return json.dumps([{"id": job_id, "token": self._claims[job_id].token} for job_id in ids])

    def _resume(self) -> None:
        """Connect again after a fork, so that the claims are renewed. The thread repeats this if it fails."""
        with self._lock:
            try:
                if self._claims:
                    self.connect()
            except sqlite3.Error as error:
                _log.warning("Renewing the claims after a fork failed and will be repeated: %s", error)
                self._start_thread()

    def _start_thread(self) -> None:
        if not self._stop:
            self._stop = threading.Event()
            threading.Thread(target=self._maintain, args=(self._stop,), name="sqlite-msg", daemon=True).start()

    def _maintain(self, stop: threading.Event) -> None:
        """Repeat what the store has not accepted, and renew the temporary bindings."""
        bindings_at = time.monotonic()
        while not stop.wait(min(1, self._lease_ms / 12_000)):
            try:
                with self._lock:
                    if self._claims and not self._db:
                        self.connect()
                    if (now := time.monotonic()) >= bindings_at + _TEMPORARY_BINDING_MS / 3000:
                        for binding in self._temporary:
                            self._store(binding, ttl_ms=_TEMPORARY_BINDING_MS, msg=self._owner)
                        bindings_at = now
                    self._retry_settlements()
            except sqlite3.Error as error:
                _log.warning("Renewing or settling failed and will be repeated: %s", error)

    def _query(self, sql: str, *parameters: object) -> Rows:
        with self._lock:
            try:
                self._db = self._db or self._open()
                return query_messages(self._db, sql, *parameters)
            except sqlite3.Error as error:
                if is_temporary(error):
                    raise Unavailable(str(error)) from error
                raise

    def _open(self) -> sqlite3.Connection:
        """Return a new connection, which has taken over the renewal of all claims."""
        try:
            db = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)
        except sqlite3.OperationalError as error:
            raise sqlite3.OperationalError(f"The broker file {self._path} cannot be opened: {error}") from None
        try:
            load(db, self._target, **self._settings)
            # Python's own timeout would override a shorter setting.
            [(timeout_ms,)] = query(db, "SELECT msg_config('busy_timeout_ms')")
            query(db, f"PRAGMA busy_timeout = {timeout_ms:d}")
            if query(db, "SELECT store FROM msg_cursors WHERE is_current") == [(":memory:",)]:
                raise ValueError("The broker URL needs a file, as in sqlitemsg:///shop.db, or a MongoDB target.")
            for batch in _batches(list(self._claims)):
                query(db, "SELECT msg_extend(?, ?, NULL, 1, 1)", self._as_json(batch), self._lease_ms)
        except BaseException:
            db.close()
            raise
        return db

    def _disconnect(self) -> None:
        db, self._db = self._db, None
        if db:
            db.close()


def _batches(ids: list[str]) -> list[list[str]]:
    return [ids[start : start + _BATCH] for start in range(0, len(ids), _BATCH)]


def _topic(queue: str) -> str:
    """Escape the characters that would make the name a pattern, or that a layout refuses."""
    return "".join(quote(character, safe="") if character in "%*?[]/\\$" else character for character in queue)


_brokers: "WeakSet[Broker]" = WeakSet()
_forking: list[tuple[Broker, bool]] = []  # The flag tells whether the broker was connected.
_brokers_lock = threading.RLock()  # It guards both collections.


def _before_fork() -> None:
    """Close every connection, because a child would inherit SQLite's record of locks that it does not hold."""
    _brokers_lock.acquire()
    for broker in list(_brokers):
        broker._lock.acquire()
        _forking.append((broker, broker._db is not None))
        broker._disconnect()


def _after_fork_in_parent() -> None:
    disconnected = [broker for broker, was_connected in _forking if was_connected]
    while _forking:
        _forking.pop()[0]._lock.release()
    _brokers_lock.release()
    for broker in disconnected:
        broker._resume()


def _after_fork_in_child() -> None:
    """Forget the parent's claims and bindings, so that the child never settles or withdraws them."""
    while _forking:
        _forking.pop()[0]._reset()
    _brokers_lock.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
