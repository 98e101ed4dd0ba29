"""`manage.py flush`, which TransactionTestCase also calls, empties the queue in the same file."""

from typing import Any

from django.core.management.commands import flush
from django.db import connections

from ..._database import is_store_table


class Command(flush.Command):
    def handle(self, **options: Any) -> None:
        connection = connections[options["database"]]
        execute = connection.ops.execute_sql_flush

        def execute_with_queue(statements: list[str]) -> None:
            # The outbox belongs to a queue in MongoDB, which flush never changes.
            tables = [name for name in connection.introspection.table_names() if name != "msg_store_outbox"]
            ours = [name for name in tables if is_store_table(connection, name)]
            execute([*statements, *(f"DELETE FROM {connection.ops.quote_name(name)}" for name in ours)])

        # Django has no signal for a flush. It calls this method once the user has confirmed.
        connection.ops.execute_sql_flush = execute_with_queue
        try:
            super().handle(**options)
        finally:
            connection.ops.execute_sql_flush = execute
