"""The store as the Celery transport uses it: one connection, its claims, and the shared bindings."""

import json
import logging
import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from urllib.parse import quote

from .._client.connection import Rows, load, query, query_messages
from .._client.defaults import default_to_wal
from .._client.options import encode_options
from . import _gevent
from ._bindings import RENEWALS_PER_LIFETIME, Binding, Bindings
from ._errors import for_kombu

_log = logging.getLogger("sqlite_msg")

STORE_ERRORS = (sqlite3.Error, MemoryError)
_TEMPORARY_BINDING_MS = 60_000
_UNLIMITED_ATTEMPTS = 2**31 - 1
_BATCH = 500
_SHORT_QUEUE = 100
# A send with a key always waits for a journaled majority, which would override these settings.
_SENDS_ARE_DURABLE = (
    "SELECT coalesce(msg_config('dispatch_jobs'), msg_config('dispatch')) = 'stored' AND NOT msg_config('offline') "
    "AND msg_config('write_concern') = 'majority' AND msg_config('journal')"
)

# These settlements take a JSON array of claims.
ACK = "SELECT msg_ack(?)"
RELEASE = "SELECT msg_release(?)"
RELEASE_TO_END = "SELECT msg_release(?, NULL, 0)"
REJECT = "SELECT msg_reject(?, 'The consumer rejected the message.')"
REJECT_MALFORMED = "SELECT msg_reject(?, 'The value is not a kombu message.')"


@dataclass
class _Claim:
    token: object
    settlement: str | None = None  # It is set while the store has not accepted it yet.


class _Marker:
    """Python frees a thread-local instance when its thread ends."""


class Broker:
    """Any thread may use a broker. The extension renews its claims for as long as its connection is open."""

    def __init__(self, path: str, target: str | None, settings: Mapping[str, object], lease_ms: int) -> None:
        self._path, self._target, self._settings, self._lease_ms = path, target, settings, lease_ms
        self._reset()
        with _brokers_lock:
            _brokers.add(self)

    def _reset(self) -> None:
        self._under_gevent = _gevent.is_active()
        self._lock = threading.RLock()  # It guards the connection and all attributes below.
        self._db: sqlite3.Connection | None = None
        self._claims: dict[str, _Claim] = {}
        self._bindings = Bindings(self._query)
        self._renewed_at = 0.0
        self._stop: threading.Event | None = None  # It exists while the thread runs.
        self._consuming_threads = threading.local()
        self._sends_with_keys = False
        self._id_time_us, self._id_random = 0, os.urandom(5).hex()

    def connect(self) -> None:
        self._query("SELECT 1")

    def close(self) -> None:
        """Withdraw the temporary bindings and disconnect. What the store does not accept now ends by itself."""
        with self._lock:
            self._stop_thread()
            try:
                self._retry_settlements()
                self._bindings.withdraw()
            except STORE_ERRORS as error:
                _log.warning("The broker connection was not closed in order: %s", error)
            self._claims, self._bindings = {}, Bindings(self._query)
            self._disconnect()
            self._consuming_threads = threading.local()

    def disconnect_when_thread_ends(self) -> None:
        """Celery opens a connection for the results of each thread, and never closes it."""
        if not hasattr(self._consuming_threads, "marker"):
            self._consuming_threads.marker = marker = _Marker()
            weakref.finalize(marker, self._call_from_hook, self._disconnect_if_idle).atexit = False

    def new_id(self) -> str:
        """Return an id in the form of an ObjectId, whose start and end give a job its place in MongoDB's order."""
        with self._lock:
            self._id_time_us = max(time.time_ns() // 1000, self._id_time_us + 1)
            seconds, microseconds = divmod(self._id_time_us, 1_000_000)
            return f"{seconds:08x}{self._id_random}{microseconds:06x}"

    def put(self, queue: str, value: str, priority: int, ttl_ms: int | None, message_id: str | None) -> None:
        """Store a message. If it has an id, a repetition after a failure stores it only once."""
        options: dict[str, object] = {"priority": priority, "ttl_ms": ttl_ms, "max_attempts": _UNLIMITED_ATTEMPTS}

        def send(db: sqlite3.Connection) -> None:
            if self._sends_with_keys:
                # The key outlasts the job. Without transactions, the id completes a send that stored only its key.
                options.update(key=message_id, id=message_id)
            query(db, "SELECT msg_enqueue(?, ?, ?)", _topic(queue), value, encode_options(options))

        try:
            self._use(send)
        except sqlite3.Error as error:
            if not (str(error).startswith("msg: EXISTS:") and f"id {message_id}" in str(error)):
                raise

    def size(self, queue: str) -> int:
        """Count the ready messages. msg_topics counts all topics at once, which pays only for a long queue."""
        sql = "SELECT 1 FROM msg_jobs WHERE topic = ? AND state = 'ready' LIMIT ?"
        if (count := len(self._query(sql, _topic(queue), _SHORT_QUEUE))) < _SHORT_QUEUE:
            return count
        return sum(ready for (ready,) in self._query("SELECT ready FROM msg_topics WHERE topic = ?", _topic(queue)))

    def purge(self, queue: str) -> int:
        return int(self._query("SELECT msg_purge(?)", _topic(queue))[0][0])

    def claim(self, queue: str, renew: bool) -> tuple[str, str, int] | None:
        """Return the id, the value and the attempts of the next message, and hold it until it is settled."""
        with self._lock:
            while rows := self._claim(queue, renew):
                [(job_id, token, value, attempts)] = rows
                if job_id not in self._claims:
                    self._claims[job_id] = _Claim(token)
                    return job_id, value, attempts
                # The lease lapsed during a lock or an outage, and the consumer still has the message.
                lost = self._as_json([job_id])
                self._claims[job_id].token = token
                self._query(RELEASE, lost)  # The extension remembers even a lost claim until it is settled.
        return None

    def settle(self, ids: list[str], settlement: str) -> None:
        """End claims. If the store fails, the thread repeats the settlement until it succeeds."""
        try:
            self._settle_or_defer(ids, settlement)
        except BaseException:
            if self._under_gevent:  # A task's time limit can end while its acknowledgement waits.
                _gevent.spawn(lambda: self._settle_or_defer(ids, settlement))
            raise

    def _settle_or_defer(self, ids: list[str], settlement: str) -> None:
        with self._lock:
            ids = [job_id for job_id in ids if job_id in self._claims]
            for job_id in ids:
                self._claims[job_id].settlement = settlement
            try:
                self._settle(ids, settlement)
            except STORE_ERRORS as error:
                _log.warning("Settling %d message(s) failed and will be repeated: %s", len(ids), error)
                self._start_thread()

    def bindings(self) -> dict[Binding, bool]:
        """Return all bindings, and for each whether it is temporary."""
        return self._bindings.read()

    def bind(self, binding: Binding) -> None:
        with self._lock:
            self._bindings.add_permanent(binding)

    def bind_temporarily(self, binding: Binding, expires: bool, outlives_ms: int = 0) -> None:
        """Store a binding that this broker renews. If the store fails, this raises, and the thread keeps trying."""
        ttl_ms = _TEMPORARY_BINDING_MS + outlives_ms if expires else None
        with self._lock:
            self._start_thread()
            self._bindings.add_temporary(binding, ttl_ms, outlives_connection=expires and outlives_ms > 0)

    def unbind(self, **fields: str) -> None:
        with self._lock:
            self._bindings.remove(fields)

    def _claim(self, queue: str, renew: bool) -> Rows:
        sql = f"SELECT id, token, value, attempts FROM msg_claim(?, 1, ?) WHERE renew = {renew:d}"
        rows: Rows = []
        try:
            self._use(lambda db: rows.extend(query_messages(db, sql, _topic(queue), self._lease_ms)))
        except BaseException:
            for job_id, token, *_ in rows:  # The caller was interrupted, for example by a timeout of gevent.
                self._claims.setdefault(job_id, _Claim(token, RELEASE)).token = token
                self._start_thread()
            raise
        return rows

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
            except STORE_ERRORS as error:
                _log.warning("Renewing the claims after a fork failed and will be repeated: %s", error)
                self._start_thread()

    def _start_thread(self) -> None:
        if not self._stop:
            self._stop, self._renewed_at = threading.Event(), time.monotonic()
            arguments = self._stop, min(1, self._lease_ms / 12_000), weakref.ref(self)
            threading.Thread(target=_maintain_until, args=arguments, name="sqlite-msg", daemon=True).start()

    def _stop_thread(self) -> None:
        stop, self._stop = self._stop, None
        if stop:
            stop.set()

    def _maintain(self) -> None:
        """Repeat what the store has not accepted, and renew the temporary bindings."""
        with self._lock:
            if self._claims and not self._db:
                self.connect()
            self._retry_settlements()
            self._bindings.store_new()
            if not self._bindings.temporary:
                self._stop_thread()
            elif (time.monotonic() - self._renewed_at) * 1000 >= _TEMPORARY_BINDING_MS / RENEWALS_PER_LIFETIME:
                self._bindings.renew()
                self._renewed_at = time.monotonic()

    def _query(self, sql: str, *parameters: object) -> Rows:
        return self._use(lambda db: query_messages(db, sql, *parameters))

    def _use[T](self, function: Callable[[sqlite3.Connection], T]) -> T:
        def connect_and_call() -> T:
            self._db = self._db or self._open()
            return function(self._db)

        with self._lock:
            try:
                return self._wait_for(connect_and_call)
            except sqlite3.Error as error:
                raise for_kombu(error) from None

    def _open(self) -> sqlite3.Connection:
        """Return a new connection, which has taken over the renewal of all claims."""
        try:
            db = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False)
        except sqlite3.OperationalError as error:
            raise sqlite3.OperationalError(f"The broker file {self._path} cannot be opened: {error}") from None
        try:
            default_to_wal(db, self._settings)
            load(db, self._target, **self._settings)
            # Python's own timeout would override a shorter setting.
            [(timeout_ms,)] = query(db, "SELECT msg_config('busy_timeout_ms')")
            query(db, f"PRAGMA busy_timeout = {timeout_ms:d}")
            [(store,)] = query(db, "SELECT store FROM msg_cursors WHERE is_current")
            if store == ":memory:":
                raise ValueError("The broker URL needs a file, as in sqlitemsg:///shop.db, or a MongoDB target.")
            # A local send that fails has stored nothing, and so needs no key.
            self._sends_with_keys = not os.path.isfile(store) and query(db, _SENDS_ARE_DURABLE) == [(1,)]
            for batch in _batches(list(self._claims)):
                query(db, "SELECT msg_extend(?, ?, NULL, ?)", self._as_json(batch), self._lease_ms, '{"renew": true}')
        except BaseException:
            db.close()
            raise
        return db

    def _disconnect(self) -> None:
        db, self._db = self._db, None
        if db:
            self._wait_for(db.close)

    def _disconnect_if_idle(self) -> None:
        if self._lock.acquire(blocking=False):
            try:
                if not self._claims and not self._bindings.temporary:
                    self._disconnect()
            finally:
                self._lock.release()

    def _wait_for[T](self, function: Callable[[], T]) -> T:
        return _gevent.call_in_thread(function) if self._under_gevent else function()

    def _call_from_hook(self, function: Callable[[], None]) -> None:
        """Greenlets must not switch in a finalizer, or before gevent watches a new child process."""
        if self._under_gevent:
            _gevent.spawn(function)
        else:
            function()


def _maintain_until(stop: threading.Event, pause_s: float, reference: weakref.ref[Broker]) -> None:
    """The reference is weak, so that the thread ends with a connection that was dropped without being closed."""
    while not stop.wait(pause_s) and (broker := reference()):
        try:
            broker._maintain()
        except STORE_ERRORS as error:
            _log.warning("Renewing or settling failed and will be repeated: %s", error)
        del broker


def _batches(ids: list[str]) -> list[list[str]]:
    return [ids[start : start + _BATCH] for start in range(0, len(ids), _BATCH)]


def _topic(queue: str) -> str:
    """Escape the characters that would make the name a pattern, or that a layout refuses."""
    return "".join(quote(character, safe="") if character in "%*?[]/\\$" else character for character in queue)


_brokers: weakref.WeakSet[Broker] = weakref.WeakSet()
_forking: list[tuple[Broker, bool]] = []  # The flag tells whether the broker was connected.
_interruptions: list[BaseException] = []
_brokers_lock = threading.RLock()  # It guards these three collections.


def _acquire_for_fork(lock: threading.RLock) -> None:
    """Python forks even if a hook raises, so a greenlet's timeout or kill has to wait until after the fork."""
    try:
        lock.acquire()
    except BaseException as interruption:
        if not _gevent.is_active() or isinstance(interruption, Exception):
            raise
        _acquire_for_fork(lock)
        _interruptions.append(interruption)


def _before_fork() -> None:
    """Close every connection, because a child would inherit SQLite's record of locks that it does not hold."""
    if _gevent.is_starting_program():
        return
    _acquire_for_fork(_brokers_lock)
    for broker in list(_brokers):
        _acquire_for_fork(broker._lock)
        db, broker._db = broker._db, None
        _forking.append((broker, db is not None))
        if db:
            db.close()


def _after_fork_in_parent() -> None:
    if _gevent.is_starting_program():
        return
    disconnected = [broker for broker, was_connected in _forking if was_connected]
    while _forking:
        _forking.pop()[0]._lock.release()
    while _interruptions:
        _gevent.raise_later(_interruptions.pop())
    _brokers_lock.release()
    for broker in disconnected:
        broker._call_from_hook(broker._resume)


def _after_fork_in_child() -> None:
    """Forget the parent's claims and bindings, so that the child never settles or withdraws them."""
    if _gevent.is_starting_program():
        return
    while _forking:
        _forking.pop()[0]._reset()
    _interruptions.clear()
    _brokers_lock.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
