"""A second connection in a thread, for waits and for work that must not wait for a handler."""

import asyncio
import atexit
import json
import queue
import sqlite3
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar
from weakref import WeakSet

from .connection import load, query, target_of

T = TypeVar("T")
Call = Callable[[sqlite3.Connection], T]

# A message ends a wait at once. This limit only decides how soon a stop or Ctrl-C is noticed.
WAIT_MS = 500
POLL_S = 0.02
_STORE = "SELECT store_id, store FROM msg_cursors WHERE is_current"
_closing: "WeakSet[threading.Thread]" = WeakSet()


@atexit.register
def _join_closing_threads() -> None:
    for thread in list(_closing):
        thread.join()


class Background:
    """A thread with its own connection to the files, the store and the queue of `db`.

    It leaves out the files that the extension allows no second connection to open. If the messages
    are in such a file, `refusal` gives the reason, and every submitted call fails. The first call
    starts the thread, which from then on runs `timer` whenever it has been idle for WAIT_MS.
    """

    def __init__(self, db: sqlite3.Connection, timer: Call[None] | None = None) -> None:
        self._target = target_of(db)
        [(self._store_id, place)] = query(db, _STORE)
        self.is_local = place == ":memory:"
        self.refusal = "the database is in memory" if place == ":memory:" else None
        self._files: dict[str, str] = {}
        for _, name, path in query(db, "PRAGMA database_list"):
            self.is_local = self.is_local or path == place
            file = json.loads(query(db, "SELECT msg_file(?)", name)[0][0])
            if "filename" in file:
                self._files[name] = file["filename"]
            elif path == place:
                self.refusal = file["refusal"]
        durability = ["fullfsync", "checkpoint_fullfsync", *(f"{_quoted(name)}.synchronous" for name in self._files)]
        self._pragmas = {name: query(db, f"PRAGMA {name}")[0][0] for name in durability}
        self._settings: dict[str, object] = dict(
            query(db, "SELECT name, value FROM msg_settings WHERE name <> 'journal_mode'")
        )
        if "main" not in self._files:
            self._settings["offline"] = False  # That setting needs the outbox in the main file.
        self._db: sqlite3.Connection | None = None
        self._timer = timer
        self._calls: queue.SimpleQueue[tuple[Call[Any], Future[Any]] | None] = queue.SimpleQueue()
        # An executor would refuse calls once the main thread has ended.
        self._thread = threading.Thread(target=self._serve, name="sqlite-msg", daemon=True)

    def submit(self, call: Call[T]) -> "Future[T]":
        """Run `call` on the thread, after the calls that were submitted earlier."""
        future: Future[T] = Future()
        self._calls.put((call, future))
        if self._thread.ident is None:
            self._thread.start()
        return future

    def interrupt(self) -> None:
        """End the wait that is running, if there is one."""
        if self._db:
            with suppress(sqlite3.ProgrammingError):
                self._db.interrupt()

    def close(self, wait_s: float = 0) -> None:
        """Close the connection and end the thread after the submitted calls."""
        if self._thread.ident is None:
            return
        _closing.add(self._thread)
        self._calls.put(None)
        if wait_s:
            self._thread.join(wait_s)

    def _serve(self) -> None:
        while True:
            try:
                item = self._calls.get(timeout=WAIT_MS / 1000 if self._timer else None)
            except queue.Empty:
                if self._timer and self._db:
                    self._timer(self._db)
                continue
            if item is None:
                break
            call, future = item
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call(self._db or self._connect()))
                except BaseException as error:
                    future.set_exception(error)
        if self._db:
            self._db.close()

    def _connect(self) -> sqlite3.Connection:
        if self.refusal:
            raise sqlite3.NotSupportedError(
                f"This call needs a second connection, but {self.refusal}. "
                "Use a database file with ordinary locking."
            )
        db = sqlite3.connect(self._files.get("main", ":memory:"), isolation_level=None, uri=True)
        try:
            for name in self._files.keys() - {"main"}:
                query(db, "ATTACH ? AS ?", self._files[name], name)
            for name, value in self._pragmas.items():
                query(db, f"PRAGMA {name} = {value}")
            load(db, self._target, **self._settings)
            if query(db, _STORE)[0][0] != self._store_id:
                raise sqlite3.ProgrammingError(
                    "This connection's store was opened in SQL, so a second connection cannot "
                    "find it. Open it with sqlite_msg.load(db, target) instead of msg_open."
                )
        except BaseException:
            db.close()
            raise
        self._db = db
        return db


def _quoted(name: str) -> str:
    return '"{}"'.format(name.replace('"', '""'))


async def in_background(db: sqlite3.Connection, call: Call[T]) -> T:
    """Run `call` on a new second connection. Cancelling the task interrupts it."""
    background = Background(db)
    answer = background.submit(call)
    try:
        return await asyncio.wrap_future(answer)
    finally:
        was_answered = answer.done()
        try:
            # After a cancellation, an interrupt has no effect until the statement has started.
            while not answer.done():
                background.interrupt()
                await asyncio.sleep(POLL_S)
        finally:
            background.close()
        # If the caller forked while the connection is open, the child would inherit its lock state.
        while was_answered and background._thread.is_alive():
            await asyncio.sleep(0.001)
