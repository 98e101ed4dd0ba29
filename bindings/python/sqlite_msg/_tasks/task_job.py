"""An enqueued call of a task: its status, its result, and signalling or cancelling it."""

import sqlite3
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from .._client.connection import load, query
from .._client.hosts import AwaitableHost, Host, write_on, write_on_async
from .._client.job_signals import signal
from .._client.options import Duration, require_unit
from .._client.results import cancel, is_id, poll_until_done, status, wait_until_done
from .._client.shared_reader import SharedReader
from .calls import keep_history
from .database import Database, open_queue


@dataclass(frozen=True)
class TaskJob:
    """An enqueued call. Its methods without `db` use a connection of their own, so commit before them.

    dependencies: the jobs that after() enqueued with it, in their order.
    """

    _tasks: Database = field(repr=False)
    id: str
    dependencies: tuple[TaskJob, ...] = field(default=(), repr=False, compare=False)

    def status(self) -> dict[str, Any] | None:
        """Return what msg_status says of the job, or None if it is unknown."""
        with closing(self._connect_to_read()) as db:
            return status(db, self.id)

    async def status_async(self) -> dict[str, Any] | None:
        """Do what status() does without blocking the event loop."""
        async with SharedReader(self._tasks, self._connect_to_read) as reader:
            return await reader.read(lambda db: status(db, self.id))

    def result(self, timeout: Duration | None = None, *, timeout_ms: Duration | None = None) -> Any:
        """Wait for the function's return value. Without it, raise the errors of sqlite_msg.result()."""
        timeout_ms = require_unit("result()", timeout, timeout_ms=timeout_ms)
        with ExitStack() as stack:
            connection = cache(lambda: stack.enter_context(closing(self._connect_to_read())))
            return self._tasks._result_in(wait_until_done(connection, self.id, timeout_ms))

    async def result_async(self, timeout: Duration | None = None, *, timeout_ms: Duration | None = None) -> Any:
        """Do what result() does without blocking the event loop. All waits of one Tasks share a connection."""
        timeout_ms = require_unit("result_async()", timeout, timeout_ms=timeout_ms)
        reader = SharedReader(self._tasks, self._connect_to_read)
        return self._tasks._result_in(await poll_until_done(reader, self.id, timeout_ms))

    def signal(self, db: Host, name: str, value: object = True) -> bool:
        """Do what sqlite_msg.signal() does. Like enqueue(), this opens the tasks' queue on `db`, and needs a commit."""
        write_on(db, lambda inner: open_queue(self._tasks, inner))
        return signal(db, self.id, name, self._tasks._stored_signal(name, value))

    async def signal_async(self, db: AwaitableHost, name: str, value: object = True) -> bool:
        """Do what signal() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
        return await write_on_async(db, lambda inner: self.signal(inner, name, value))

    def cancel(self, db: Host | None = None) -> bool:
        """Cancel the job, and return whether it was unfinished. On `db`, this needs a commit, like a DELETE."""
        if not is_id(self.id):
            return False
        if db is not None:
            return write_on(db, self._cancel_on)
        with closing(self._tasks.connect()) as own, own:
            own.isolation_level = None  # The commit of a transaction would fail if the job ended just before it.
            return self._cancel_on(own)

    async def cancel_async(self, db: AwaitableHost) -> bool:
        """Do what cancel() does on an AsyncSession, an AsyncConnection, or a connection of aiosqlite or Django."""
        return await write_on_async(db, self.cancel)

    def _cancel_on(self, db: sqlite3.Connection) -> bool:
        open_queue(self._tasks, db)
        # No worker may have started yet, and without history a cancelled job would become unknown.
        for (topic,) in query(db, "SELECT topic FROM msg_jobs WHERE id = ?", self.id):
            keep_history(db, topic)
        return cancel(db, self.id)

    def _connect_to_read(self) -> sqlite3.Connection:
        """Unlike Tasks.connect(), this neither announces a node nor sets the journal mode, which are writes."""
        tasks = self._tasks
        path, target, settings = tasks._location()
        db = sqlite3.connect(path)
        try:
            if tasks._on_connect:
                tasks._on_connect(db)
            query(db, "PRAGMA query_only = 1")
            load(db, target, **{**settings, "journal_mode": None})
        except BaseException:
            db.close()
            raise
        return db
