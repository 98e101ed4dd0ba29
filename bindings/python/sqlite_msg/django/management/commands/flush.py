"""`manage.py flush`, which TransactionTestCase also calls, empties the queue in the same file."""

import sqlite3
from typing import Any

from django.core.management.commands import flush
from django.db import connections

from ...._client.connection import query, store_and_queue, target_of
from ..._database import is_store_table


class Command(flush.Command):
    def handle(self, **options: Any) -> None:
        connection = connections[options["database"]]
        execute = connection.ops.execute_sql_flush

        def execute_with_queue(statements: list[str]) -> None:
            # These tables belong to a queue in MongoDB, which flush never changes.
            remote = ("msg_store_outbox", "msg_store_destination")
            tables = [name for name in connection.introspection.table_names() if name not in remote]
            ours = [name for name in tables if is_store_table(connection, name)]
            if ours and _has_local_node(connection.connection):
                ours.insert(0, "msg_policies")  # Only a change through this table refreshes the cached policies.
            execute([*statements, *(f"DELETE FROM {connection.ops.quote_name(name)}" for name in ours)])

        # Django has no signal for a flush. It calls this method once the user has confirmed.
        connection.ops.execute_sql_flush = execute_with_queue
        try:
            super().handle(**options)
        finally:
            connection.ops.execute_sql_flush = execute


def _has_local_node(db: sqlite3.Connection) -> bool:
    """Tell whether a test has neither closed the local node of its connection nor opened one on MongoDB."""
    if target_of(db) != "local" or query(db, "SELECT msg_node_serial()") == [(None,)]:
        return False
    [(file,)] = query(db, "SELECT file FROM pragma_database_list WHERE name = 'main'")
    return store_and_queue(db)[0] in (file, ":memory:")
