"""`manage.py inspectdb` proposes no models for the queue's tables, unless they are named."""

from typing import Any

from django.core.management.commands import inspectdb
from django.db import connections

from ..._database import is_store_table


class Command(inspectdb.Command):
    def handle(self, **options: Any) -> None:
        connection = connections[options["database"]]
        if not options["table"]:
            options.setdefault("table_name_filter", lambda table: not is_store_table(connection, table))
        super().handle(**options)
