"""Django's connections: loading the extension, and keeping tests away from the real queue."""

import os
import re
import sqlite3
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any
from weakref import WeakSet

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from .._client.connection import load, null_settings, query, target_of
from .._client.hosts import Location
from ._private_names import atomic_depth, is_in_test_case, is_testing

Connection = Any  # This is Django's DatabaseWrapper, whose `connection` is the sqlite3.Connection.

_real_files: dict[str, str] = {}  # The key is the alias.
_DEFAULT_BUSY_MS = 5000  # This is the busy timeout of sqlite3.connect().


def note_real_files() -> None:
    """Remember the databases' files, because the test runner overwrites their names in the settings."""
    for alias, settings in connections.settings.items():
        _real_files.setdefault(alias, os.path.realpath(str(settings["NAME"])))


def locate_queue(path: str, target: str | None, runs_jobs: bool) -> Location:
    """Return the path, the target and default settings for a Tasks object.

    In a test, one on a database's file gets its test queue, to which MSG_TARGET and MSG_OPTIONS do not apply.
    """
    if not is_testing():
        return path, target, {}
    file = os.path.realpath(path)
    for alias, real_file in _real_files.items():
        settings = connections.settings[alias]
        if file == real_file and connections[alias].vendor == "sqlite":
            test_file = _test_file(connections[alias], runs_jobs)
            return (test_file, "local", null_settings()) if test_file else (path, target, {})
        if file in (os.path.realpath(str(name)) for name in (settings["NAME"], settings["TEST"]["NAME"]) if name):
            # The object has its path from the settings of the tests.
            return (path, "local", null_settings()) if target in (None, "", "local") else (path, target, {})
    return path, target, {}


def _test_file(connection: Connection, runs_jobs: bool) -> str | None:
    """Return the file of the test database. If other connections cannot work in it, warn or refuse to run jobs."""
    if not connection.is_in_memory_db() and _is_test_database(connection) and not is_in_test_case(connection):
        return os.path.abspath(str(connection.settings_dict["NAME"]))
    alias = connection.alias
    problem = (
        f"A Tasks object is on the real database {alias!r}, and cannot reach this test's database. Set "
        f"DATABASES[{alias!r}]['TEST']['NAME'] to a file, derive the test from TransactionTestCase instead of "
        f"TestCase, and list {alias!r} in its `databases`. Run it without --parallel, or call "
        "multiprocessing.set_start_method('fork') in manage.py."
    )
    if runs_jobs:
        raise ImproperlyConfigured(problem)
    warnings.warn(problem, RuntimeWarning, stacklevel=1)
    return None


def prepare(connection: Connection, **_: object) -> None:
    """Load the extension. The queue opens at its first use, so other requests do not depend on it."""
    if connection.vendor != "sqlite":
        return
    if not is_testing() and not str(connection.settings_dict["NAME"]).startswith("file:memorydb_"):
        load(connection.connection)
    elif _is_test_database(connection):
        load(connection.connection, "local", **null_settings())  # These override MSG_TARGET and MSG_OPTIONS.
    connection.sqlite_msg_pid = os.getpid()


def close_inherited(**_: object) -> None:
    """Close the connections that were opened before a fork, as under `gunicorn --preload`."""
    for connection in connections.all(initialized_only=True):
        if getattr(connection, "sqlite_msg_pid", os.getpid()) != os.getpid() and not in_transaction(connection):
            connection.close()  # Django keeps a database in memory open, and the child may use its copy.


def queue_connection(alias: str) -> AbstractContextManager[sqlite3.Connection]:
    """Lend this thread's connection to the database of a task backend."""
    if connections[alias].vendor != "sqlite":
        raise ImproperlyConfigured(not_sqlite(alias))
    return lend(connections[alias])


@contextmanager
def lend(connection: Connection) -> Iterator[sqlite3.Connection]:
    """Lend the sqlite3 connection behind Django's, under the rules and with the errors of the ORM."""
    alias = connection.alias
    if connection.vendor != "sqlite":
        raise TypeError(f"The database {alias!r} does not use SQLite. Pass `connections[alias]` of one that does.")
    close_inherited()
    if connection.in_atomic_block or connection.connection:  # Otherwise the next connection starts afresh.
        connection.validate_no_broken_transaction()
    if is_testing() and not _is_test_database(connection):
        raise ImproperlyConfigured(
            f"A test cannot use the tasks in the real database {alias!r}. Derive it from TestCase or "
            f"TransactionTestCase, and list {alias!r} in its `databases`."
        )
    with connection.cursor(), connection.wrap_database_errors:
        if not hasattr(connection, "sqlite_msg_pid"):
            raise ImproperlyConfigured("Add 'sqlite_msg.django' to INSTALLED_APPS.")
        if is_testing() and target_of(connection.connection) != "local":
            prepare(connection)  # The database is in memory, and was open before the tests began.
        yield connection.connection


@contextmanager
def closing_cursors(connection: Connection) -> Iterator[None]:
    """Close the cursors that the body leaves unfinished, because each holds a read lock on the file."""
    cursors: WeakSet[sqlite3.Cursor] = WeakSet()

    def remember(execute: Callable[..., object], sql: str, parameters: object, many: bool, context: Any) -> object:
        cursors.add(context["cursor"].cursor)
        return execute(sql, parameters, many, context)

    try:
        with connection.execute_wrapper(remember):
            yield
    finally:
        for cursor in cursors:
            with suppress(sqlite3.ProgrammingError):  # The body has closed the connection.
                cursor.close()


@contextmanager
def waiting_half_a_lease(db: sqlite3.Connection) -> Iterator[None]:
    """Let a task's writes wait longer for a busy file, unless the application has chosen a busy timeout.

    A failed write would repeat what the task has done. The worker's own calls keep the short wait, and try again.
    """
    if query(db, "PRAGMA busy_timeout") != [(_DEFAULT_BUSY_MS,)]:
        yield
        return
    half_ms = int(query(db, "SELECT msg_config('lease_ms')")[0][0]) // 2
    query(db, f"PRAGMA busy_timeout = {min(max(half_ms, _DEFAULT_BUSY_MS), 2**31 - 1)}")
    try:
        yield
    finally:
        with suppress(sqlite3.ProgrammingError):  # The task has closed the connection.
            query(db, f"PRAGMA busy_timeout = {_DEFAULT_BUSY_MS}")


def forget_closed() -> None:
    """Let Django open again each SQLite connection that was closed behind its back."""
    for connection in connections.all(initialized_only=True):
        try:
            in_transaction(connection)
        except sqlite3.ProgrammingError:
            connection.close()


def in_transaction(connection: Connection) -> bool:
    return bool(connection.in_atomic_block or getattr(connection.connection, "in_transaction", False))


def in_transaction_of_task(connection: Connection, test_depth: int) -> bool:
    """Do what in_transaction() does, but ignore the `test_depth` atomic blocks that enclose drain()."""
    return atomic_depth(connection) > test_depth if test_depth else in_transaction(connection)


def not_sqlite(alias: str) -> str:
    return (
        f"The tasks need a SQLite database, and DATABASES has none named {alias!r}. Add one, and "
        "give its alias as 'database' in the OPTIONS of the task backend."
    )


def is_store_table(connection: Connection, table: str) -> bool:
    """Tell the extension's tables from the project's."""
    if connection.vendor != "sqlite" or not re.match("msg_store(_|$)", table):
        return False
    return table not in connection.introspection.django_table_names()


def _is_test_database(connection: Connection) -> bool:
    """A mirror has the name of another alias's test database, and --parallel adds a number to it."""
    names = [os.path.splitext(each["TEST"]["NAME"] or "") for each in connections.settings.values()]
    pattern = "|".join(rf"{re.escape(root)}(_\d+)?{re.escape(suffix)}" for root, suffix in names)
    return bool(connection.is_in_memory_db() or re.fullmatch(pattern, str(connection.settings_dict["NAME"])))
