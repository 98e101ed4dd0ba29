"""`manage.py msg_worker` supervises the processes that run tasks."""

import logging
import os
import sqlite3
from argparse import ArgumentParser
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.db import Error, connections

from ...._client.connection import query
from ...._supervise.child import configure_logging
from ...._supervise.supervisor import add_arguments, declare_when_available, supervise
from ..._backend import Backend
from ..._database import is_testing, queue_connection
from ..._worker import declare, drain, our_backend, work

_log = logging.getLogger("sqlite_msg")


class Command(BaseCommand):
    help = "Runs tasks in supervised worker processes until SIGINT or SIGTERM."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add_arguments(parser)
        parser.add_argument("--backend", default="default", help="the alias in TASKS (default: default)")
        parser.add_argument(
            "--queue-name", action="append", metavar="NAME", help="run only this queue; may be repeated (default: all)"
        )

    def handle(self, *, backend: str, queue_name: list[str] | None, processes: int, burst: bool, **_: Any) -> None:
        try:
            self._work(our_backend(backend), queue_name or [], processes, burst)
        except (ImproperlyConfigured, Error) as error:
            raise CommandError(error) from error

    def _work(self, backend: Backend, queues: list[str], processes: int, burst: bool) -> None:
        if backend.queues and (unknown := set(queues) - backend.queues):
            raise CommandError(f"The QUEUES of TASKS[{backend.alias!r}] do not include {min(unknown)!r}.")
        if is_testing():  # A new process would read the settings again, and open the real queue.
            if not burst:
                raise CommandError("In a test, msg_worker needs --burst, and runs the tasks in this process.")
            drain(backend.alias, queues)
            return
        if not os.environ.get("DJANGO_SETTINGS_MODULE"):
            raise CommandError("The worker processes need a settings module. Set DJANGO_SETTINGS_MODULE.")
        configure_logging(_log)
        declare_when_available(partial(declare, backend), burst)
        with queue_connection(backend.database) as db:
            if query(db, "SELECT store FROM msg_cursors WHERE is_current") == [(":memory:",)]:
                raise CommandError(f"The database {backend.database!r} is in memory, so workers cannot share it.")
        connections.close_all()
        _log.info("Starting workers for these queues: %s", ", ".join(queues) or "all")
        connect = partial(_connect, backend.database)
        if supervise(partial(work, backend.alias, queues), connect, processes=processes, burst=burst):
            raise CommandError("The worker processes could not start.")


def _connect(alias: str) -> sqlite3.Connection:
    connection = connections.create_connection(alias)
    connection.connect()
    db: sqlite3.Connection = connection.connection
    return db
