"""Opening a queue for an operator, and running statements with errors that can be shown."""

import os
import re
import sqlite3
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

from .._client.connection import is_temporary, load
from .._client.errors import engine_code
from .._client.redaction import redact
from .wal_files import would_lock_out_owner

Row = dict[str, Any]

_TABLES = {
    f"msg_{name}"
    for name in """jobs runs steps signals sets schedules subscriptions policies history rates named_locks pending
        backlogs watch""".split()
}
# These settings in MSG_OPTIONS are meant for the application's own nodes, and for the files that it attaches.
_NOT_INHERITED = dict.fromkeys(
    ("sender_id", "catch_up", "intake", "outbox_file", "dispatch", "dispatch_jobs", "dispatch_broadcasts")
)
# msg_doctor cannot give this advice, because newer versions of SQLite run no SELECT under such a lock.
_LOCKED = (
    "another connection keeps the file locked, even for readers. If a job or request does slow work in a write"
    " transaction, commit before the slow work. In WAL mode, a writer does not keep readers out."
)


class AdminError(Exception):
    """A failure that one line explains. The line never contains a password.

    code: the extension's code, such as UNAVAILABLE, or else SQLite's, such as BUSY. It is None for our own refusals.
    outcome: what the action has changed although it failed.
    """

    def __init__(self, problem: str, code: str | None = None, outcome: str = "") -> None:
        super().__init__()
        self.problem, self.code, self.outcome = " ".join(redact(problem).splitlines()), code, outcome

    def __str__(self) -> str:
        return f"{self.problem} {self.outcome}".rstrip()

    def note_changed(self, jobs: int) -> None:
        if jobs:
            changed = "1 job was" if jobs == 1 else f"{jobs:,} jobs were"
            self.outcome = f"{self.outcome} ({changed} changed before that.)".lstrip()


class Database:
    """A connection to one queue, for one thread. Opening is cheap, so a server opens one per request.

    file: an existing database file. A MongoDB URL or `env:NAME` may take its place, without an outbox.
    target and settings: as for load(), so MSG_TARGET and MSG_OPTIONS supply what is not given.
    write: without it, no data in the file or on the server is changed, and the node is no participant.
    """

    def __init__(
        self,
        file: str | os.PathLike[str],
        target: str | None = None,
        settings: Mapping[str, object] | None = None,
        *,
        write: bool = False,
    ) -> None:
        file, settings = os.fspath(file), {**_NOT_INHERITED, **(settings or {})}
        if "://" in file or file.startswith("env:"):
            if target is not None:
                raise AdminError("The target is given twice. Give a file with the target, or only the target.")
            self.name, uri, target = "MongoDB", ":memory:", file
            settings.setdefault("offline", None)  # Without a file, a writer has no outbox to work offline with.
        else:
            # A mistyped URL may hold a password, so a name with "user:password@" is not repeated.
            self.name = file if os.path.exists(file) else re.sub(r"(?s):.*@", ":…@", file)
            if not os.path.isfile(file):
                raise AdminError(f"{self.name}: {'This is not a' if os.path.exists(file) else 'No such'} file.")
            # Path.as_uri() would turn the server of a Windows share into a host, which SQLite refuses.
            uri = f"file:{quote(bytes(Path(file).absolute()), safe='')}"
            if would_lock_out_owner(file, uri):
                raise AdminError(
                    f"{self.name}: Opening this file would create -wal and -shm files that its owner cannot write."
                    f" Run this as the file's owner, for example with sudo -u '#{os.stat(file).st_uid}'."
                )
            uri += "?mode=rw" if write else "?mode=ro"
        self.write, self._has_outbox = write, uri != ":memory:"
        self.warning: str | None = None
        self.on_warning: Callable[[str], None] | None = None  # It receives what is added to `warning`.
        with self.errors():
            self.connection = sqlite3.connect(uri, uri=True, isolation_level=None)
        try:
            self._recover(uri)
            self._load(target, settings)
        except BaseException:
            self.close()
            raise

    def _recover(self, uri: str) -> None:
        """Let SQLite roll back the transaction of a killed writer. No read-only connection can read until then."""
        try:
            self.value("PRAGMA schema_version")
        except AdminError as error:
            if is_temporary(error):
                raise AdminError(f"{error}: {_LOCKED}", error.code) from error.__context__
            if "readonly database" not in str(error):
                raise
            try:
                with closing(sqlite3.connect(uri.replace("?mode=ro", "?mode=rw"), uri=True)) as writer:
                    writer.execute("PRAGMA schema_version")
            except sqlite3.Error:
                raise AdminError(
                    f"{self.name}: SQLite cannot read this file without write access to it and its folder, because"
                    " it is an idle WAL file or a writer was killed. Run this as the file's owner."
                ) from None

    def _load(self, target: str | None, settings: dict[str, Any]) -> None:
        self.connection.text_factory = lambda data: data.decode(errors="surrogateescape")
        tables = {row["name"].lower() for row in self.rows("SELECT name FROM sqlite_master WHERE name LIKE 'msg%'")}
        with self.errors():
            load(self.connection, target, **(settings if self.write else {**settings, "read_only": True}))
        self.queue: str = self.value("SELECT msg_config('queue')")
        # A table of the user takes precedence over ours of that name, except over one in temp.
        for name in _TABLES & tables:
            self.value(f"CREATE VIRTUAL TABLE IF NOT EXISTS temp.{name} USING {name}")
        store = self.value("SELECT store FROM msg_cursors WHERE is_current")
        self.is_local: bool = os.path.isabs(store)

    def _warn(self, sentence: str) -> None:
        if sentence not in (self.warning or ""):
            self.warning = f"{self.warning or ''} {sentence}".lstrip()
            if self.on_warning:
                self.on_warning(sentence)

    def __enter__(self) -> Database:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.connection.close()

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Turn the errors of SQLite and of the extension into AdminError."""
        try:
            yield
        except (sqlite3.Error, OverflowError) as error:
            code = engine_code(error) or getattr(error, "sqlite_errorname", "SQLITE_ERROR").split("_")[1]
            raise AdminError(f"{self.name}: {str(error).removeprefix('msg: ')}", code) from None
        except UnicodeError:
            raise AdminError("A name or value is not valid UTF-8.") from None

    @contextmanager
    def if_unavailable(self, outcome: str) -> Iterator[None]:
        """Let an outage or a locked file in the body say what has become of the change, unless it does already."""
        try:
            yield
        except AdminError as error:
            if error.code in ("UNAVAILABLE", "BUSY"):
                error.outcome = error.outcome or outcome
            raise

    @contextmanager
    def optional(self, what: str) -> Iterator[None]:
        """End the body with a warning instead of an error if the user may not read `what`."""
        try:
            yield
        except AdminError as error:
            if error.code != "AUTH":
                raise
            self._warn(f"This user may not read the {what}, so they are left out.")

    @contextmanager
    def transaction(self, *, commit: bool = True) -> Iterator[None]:
        """Commit the statements of the body together, or none of them. Without `commit`, only try them."""
        self.change("BEGIN IMMEDIATE")
        try:
            yield
            if commit:
                self.change("COMMIT")
        finally:
            if self.connection.in_transaction:
                self.connection.rollback()

    def require_delivery(self, condition: str, *parameters: object) -> None:
        """Raise if committed changes are still in the outbox. The condition selects them from msg_pending."""
        sql = f"SELECT state FROM msg_pending WHERE {condition}"
        if pending := [] if self.is_local else [row["state"] for row in self.rows(sql, *parameters)]:
            is_refused = "refused" in pending
            raise AdminError(
                f"{self.name}: MongoDB has {'refused' if is_refused else 'not answered'} the request.",
                "BACKEND" if is_refused else "UNAVAILABLE",
                f"The server has not confirmed {len(pending):,} of the changes. They stay in the file's outbox, and"
                " take effect when it is delivered."
                if pending[1:]
                else "The change stays in the file's outbox, and takes effect when that is delivered.",
            )

    def stream(self, sql: str, *parameters: object) -> Generator[Row]:
        """Yield the rows of a query. The read transaction lasts until the generator ends or is closed."""
        with self.errors(), closing(self.connection.execute(sql, parameters)) as cursor:
            names = [column[0] for column in cursor.description]
            for row in cursor:
                yield dict(zip(names, row))

    def rows(self, sql: str, *parameters: object) -> list[Row]:
        return list(self.stream(sql, *parameters))

    def optional_rows(self, what: str, sql: str, *parameters: object) -> list[Row]:
        """Return the rows, or none and a warning if the user may not read `what`."""
        rows = []
        with self.optional(what):
            rows = self.rows(sql, *parameters)
        return rows

    def value(self, sql: str, *parameters: object) -> Any:
        """Return the first column of the first row, or None."""
        with self.errors():
            rows = self.connection.execute(sql, parameters).fetchall()
        return rows[0][0] if rows else None

    def change(self, sql: str, *parameters: object) -> int:
        """Run a statement that writes, and return the number of its rows."""
        if not self.write:
            raise AdminError(f"{self.name} is open read-only.")
        with self.if_unavailable("" if self._has_outbox else "The change may have taken effect."), self.errors():
            return self.connection.execute(sql, parameters).rowcount
