"""The database file and the queue that hold the jobs of an application's tasks."""

import os
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from .._client import hosts
from .._client.connection import _load, _opened, _with_current_node, loaded_by_job, query
from .._client.defaults import default_to_wal, from_environment
from .._work.transaction import is_same_file


class Database:
    """The part of Tasks that opens connections. Tasks describes the arguments."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        target: str | None = None,
        *,
        on_connect: Callable[[sqlite3.Connection], object] | None = None,
        pydantic: bool = False,
        **settings: object,
    ) -> None:
        if os.fspath(path) in ("", ":memory:") or "://" in os.fspath(path):
            raise ValueError(
                "Tasks() needs the path of a database file, which workers can open too. "
                "A MongoDB URI goes into the second argument."
            )
        self.path = os.path.abspath(path)
        self.target = target
        self._on_connect = on_connect
        self._pydantic = pydantic
        self._settings = settings

    def connect(self) -> sqlite3.Connection:
        """Open a new connection to the file, with the extension loaded and a busy timeout of 30 s."""
        # A job's worker has reached the queue already, and announcing a node would cost the job two more writes.
        return self._prepared(sqlite3.connect(self._location()[0], timeout=30), announce=loaded_by_job.get() is None)

    def _location(self, runs_jobs: bool = False) -> hosts.Location:
        """Return the path, the target and the settings to use, which a Django test adapts to its test database."""
        locate = hosts.locate_django_queue
        path, target, defaults = locate(self.path, self.target, runs_jobs) if locate else (self.path, self.target, {})
        return path, target, {**defaults, **self._settings}

    def _stored_signal(self, name: str, value: object) -> object:
        return value

    def _result_in(self, status: dict[str, Any]) -> Any:
        """Return the result of a job that is done."""
        return status["result"]

    def _connect_worker(self) -> sqlite3.Connection:
        """An async task records its steps in other threads than that of its worker."""
        return self._prepared(sqlite3.connect(self._location(runs_jobs=True)[0], check_same_thread=False))

    def _prepared(self, db: sqlite3.Connection, announce: bool = True) -> sqlite3.Connection:
        try:
            if self._on_connect:
                self._on_connect(db)
            open_queue(self, db, announce)
        except BaseException:
            db.close()
            raise
        return db


def open_queue(tasks: Database, db: sqlite3.Connection, announce: bool = True) -> None:
    """Open the tasks' queue on `db`. Refuse a connection whose jobs no worker would see."""
    path, target, settings = location = tasks._location()
    if id(db) not in _opened:
        if getattr(db, "in_transaction", False):
            settings = {**settings, "journal_mode": None}  # It cannot change now. The workers will set it.
        elif _has_main_file(db, path):
            default_to_wal(db, settings)
        _load(db, target, dict(settings), announce)
    opened = _with_current_node(db)
    if opened.accepted_by == location:
        return
    store, queue = opened.place
    target, own_queue = _target_and_queue(target, settings)
    if target == "local" and store != path and not is_same_file(store, path):
        found, wanted = store if is_file(store) else "MongoDB", path
    elif target.startswith("mongodb") and is_file(store):
        found, wanted = store, "MongoDB"
    elif queue != own_queue:
        found, wanted = f"the queue {queue!r}", f"the queue {own_queue!r}"
    else:
        opened.accepted_by = location
        return
    raise sqlite3.ProgrammingError(
        f"This connection sends jobs to {found}, but the workers of these tasks use {wanted}. "
        "Give Tasks() the same file, target and queue as the connection."
    )


def shares_queue(first: Database, second: Database) -> bool:
    """Tell without a connection whether both name one queue. Two spellings of a MongoDB URI count as different."""
    place = _target_and_queue(first.target, first._settings)
    if place != _target_and_queue(second.target, second._settings):
        return False
    return place[0] != "local" or os.path.realpath(first.path) == os.path.realpath(second.path)


def _target_and_queue(target: str | None, settings: Mapping[str, object]) -> tuple[str, object]:
    queue = (settings["queue"] or "msg") if "queue" in settings else from_environment("queue")
    return target or os.environ.get("MSG_TARGET") or "local", queue


def _has_main_file(db: sqlite3.Connection, path: str) -> bool:
    with suppress(sqlite3.DatabaseError, IndexError):  # An authorizer may forbid or ignore this.
        return is_same_file(query(db, "PRAGMA database_list")[0][2], path)
    return False


def is_file(store: str) -> bool:
    return store == ":memory:" or os.path.isabs(store)
