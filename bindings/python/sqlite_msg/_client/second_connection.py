"""Opening a second connection to the files, the store and the queue of a first one."""

import json
import os
import sqlite3

from .connection import load, query, quoted, target_of

_STORE = "SELECT store_id, store FROM msg_cursors WHERE is_current"
_SETTINGS = "SELECT json_group_object(name, value) FROM msg_settings"
_OPENED_IN_SQL = (
    "This connection's store was opened in SQL, so a second connection cannot "
    "find it. Open it with sqlite_msg.load(db, target) instead of msg_open."
)
# A shared node is unnamed, and what it sends must never wait in the outbox.
_SHARED = {"sender_id": None, "catch_up": False, "offline": False, "outbox": False, "outbox_file": None, "intake": None}


def will_open_mongodb(db: sqlite3.Connection) -> bool:
    """Tell whether the connection's next call would open the server of MSG_TARGET, and so could wait for it."""
    target = os.environ.get("MSG_TARGET", "")
    if target.startswith("env:"):
        target = os.environ.get(target.removeprefix("env:"), "")
    return target.startswith("mongodb") and _has_no_node(db)


def _has_no_node(db: sqlite3.Connection) -> bool:
    return target_of(db) is None and query(db, "SELECT msg_node_serial()") == [(None,)]


class SecondConnection:
    """What any thread needs to open a connection like `db`.

    It leaves out the files that the extension allows no second connection to open. If the messages
    are in such a file, `refusal` gives the reason. With `only_reads`, the second connection never
    writes, and describing `db` waits neither for a file nor for a server.
    """

    def __init__(self, db: sqlite3.Connection, only_reads: bool = False) -> None:
        self._target = target_of(db)
        databases = [
            (name, path, json.loads(query(db, "SELECT msg_file(?)", name)[0][0]))
            for _, name, path in query(db, "PRAGMA database_list")
        ]
        self._files: dict[str, str] = {name: file["filename"] for name, _, file in databases if "filename" in file}
        if only_reads:
            self._pragmas = {"query_only": 1}
        else:
            self._pragmas = {name: query(db, f"PRAGMA {name}")[0][0] for name in self._pragma_names()}
        self._store_id: int | None = None
        self._settings: dict[str, object] = {}
        self.is_local = False
        self.refusal: str | None = None
        if self._leaves_store_closed(db, only_reads):
            return  # Both connections will open the default store. The queries below would do so now.

        [(self._store_id, place)] = query(db, _STORE)
        self._target = self._target or os.environ.get("MSG_TARGET")
        if place == ":memory:":
            self.is_local, self.refusal = True, "the database is in memory"
        for name, path, file in databases:
            if path == place:
                self._target = f"local:{name}"
                self.is_local, self.refusal = True, file.get("refusal", self.refusal)
        # The settings that are null keep MSG_OPTIONS out.
        self._settings = json.loads(query(db, _SETTINGS)[0][0]) | {"journal_mode": None}
        if "main" not in self._files:
            self._settings["offline"] = False  # That setting needs the outbox in the main file.

    def _pragma_names(self) -> list[str]:
        return ["fullfsync", "checkpoint_fullfsync", *(f"{quoted(name)}.synchronous" for name in self._files)]

    def _leaves_store_closed(self, db: sqlite3.Connection, only_reads: bool) -> bool:
        return only_reads and (_has_no_node(db) if "main" in self._files else will_open_mongodb(db))

    def _prepare(self, db: sqlite3.Connection) -> None:
        for name, value in self._pragmas.items():
            query(db, f"PRAGMA {name} = {value}")

    @property
    def key(self) -> str:
        """Equal keys mean that open() gives equal connections. A key may contain a password."""
        return repr(vars(self))

    def open(self) -> sqlite3.Connection:
        if self.refusal:
            raise sqlite3.NotSupportedError(
                f"This call needs a second connection, but {self.refusal}. "
                "Use a database file with ordinary locking."
            )
        if self._store_id is not None and not self._target:
            raise sqlite3.ProgrammingError(_OPENED_IN_SQL)
        db = sqlite3.connect(self._files.get("main", ":memory:"), isolation_level=None, uri=True)
        try:
            for name in self._files.keys() - {"main"}:
                query(db, "ATTACH ? AS ?", self._files[name], name)
            self._prepare(db)
            load(db, self._target, **self._settings)
            if self._store_id not in (None, query(db, _STORE)[0][0]):
                raise sqlite3.ProgrammingError(_OPENED_IN_SQL)
        except BaseException:
            db.close()
            raise
        return db


class SharedConnection(SecondConnection):
    """The connection of a process's listeners or calls. Describing `db` waits for no server."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(db)
        self._settings |= _SHARED
        self._target = self._target or os.environ.get("MSG_TARGET")
        if not self.is_local:
            self._files = {}

    def _pragma_names(self) -> list[str]:
        return ["fullfsync", "checkpoint_fullfsync"]  # Reading `synchronous` fails while the file is locked.

    def _leaves_store_closed(self, db: sqlite3.Connection, only_reads: bool) -> bool:
        return will_open_mongodb(db)

    def _prepare(self, db: sqlite3.Connection) -> None:
        super()._prepare(db)
        for schema in map(quoted, self._files):
            # No receipt or call has to outlive its process, and in WAL mode this cannot damage the file.
            if query(db, f"PRAGMA {schema}.journal_mode") == [("wal",)]:
                query(db, f"PRAGMA {schema}.synchronous = NORMAL")
