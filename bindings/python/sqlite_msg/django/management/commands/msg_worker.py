"""`manage.py msg_worker` supervises the processes that run tasks."""

import logging
import os
import sqlite3
import sys
from argparse import ArgumentParser
from functools import partial
from typing import Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.core.management.base import BaseCommand, CommandError
from django.db import Error, connections
from django.utils.module_loading import autodiscover_modules

from ...._client.connection import query
from ...._supervise import reloading, startup
from ...._supervise.signals import exiting_on_signal
from ...._supervise.supervisor import DAMAGED_STATUS, supervise
from ...._work.endings import is_damage
from ..._admins import configure_worker_logging
from ..._backend import Backend
from ..._database import queue_connection
from ..._private_names import is_testing
from ..._worker import declare, drain, our_backend, work

_log = logging.getLogger("sqlite_msg")


class Command(BaseCommand):
    help = "Runs tasks in supervised worker processes until SIGINT or SIGTERM."

    def add_arguments(self, parser: ArgumentParser) -> None:
        startup.add_arguments(parser)
        parser.add_argument("--backend", metavar="ALIAS", help="run only the QUEUES of this entry of TASKS")
        parser.add_argument(
            "--queue-name", action="append", metavar="NAME", help="run only this queue; may be repeated (default: all)"
        )

    def execute(self, *args: Any, **options: Any) -> Any:
        if not options["reload"] or is_testing():
            return super().execute(*args, **options)
        if refusal := reloading.refusal(options["burst"]):
            raise CommandError(refusal)
        configure_worker_logging()
        flags = {name: value for name, value in options.items() if name not in ("reload", "stdout", "stderr")}
        return reloading.run_reloading(partial(_run_reloaded, flags), _settings_module())

    def check(self, *args: Any, **options: Any) -> None:
        with exiting_on_signal():  # The checks import much of the project.
            super().check(*args, **options)

    def handle(self, **options: Any) -> None:
        try:
            backend = our_backend(options["backend"] or "default")
            queues = options["queue_name"] or (sorted(backend.queues) if options["backend"] else [])
            if backend.queues and (unknown := set(queues) - backend.queues):
                raise CommandError(f"The QUEUES of TASKS[{backend.alias!r}] do not include {min(unknown)!r}.")
            if not is_testing():
                _supervise(backend, queues, options)
            elif options["burst"]:  # A new process would read the settings again, and open the real queue.
                drain(backend.alias, queues)
            else:
                raise CommandError("In a test, msg_worker needs --burst, and runs the tasks in this process.")
        except (ImproperlyConfigured, Error) as error:
            raise CommandError(error, returncode=DAMAGED_STATUS if is_damage(error) else 1) from error


def _settings_module() -> str:
    if module := os.environ.get("DJANGO_SETTINGS_MODULE"):
        return module
    raise CommandError("The worker processes need a settings module. Set DJANGO_SETTINGS_MODULE.")


def _run_reloaded(flags: dict[str, Any]) -> int:
    django.setup()
    try:
        call_command("msg_worker", **flags)
    except CommandError as error:
        print(error, file=sys.stderr)
        return 1
    return 0


def _supervise(backend: Backend, queues: list[str], options: dict[str, Any]) -> None:
    _settings_module()
    with exiting_on_signal():
        autodiscover_modules("tasks")
        configure_worker_logging()
        connections.close_all()
        startup.declare_when_available(partial(_declare, backend), options["burst"])
        _log.info("Starting workers for these queues: %s", ", ".join(queues) or "all")
    program = partial(work, backend.alias, queues, startup.worker_options(options))
    status = supervise(program, partial(_connect, backend.database), options["processes"], startup.limits(options))
    if status:
        reason = "could not start" if status == 1 else "have stopped, because the database file is damaged"
        raise CommandError(f"The worker processes {reason}.", returncode=status)


def _declare(backend: Backend) -> None:
    try:
        declare(backend)
        with queue_connection(backend.database) as db:
            if query(db, "SELECT store FROM msg_cursors WHERE is_current") == [(":memory:",)]:
                raise CommandError(f"The database {backend.database!r} is in memory, so workers cannot share it.")
    finally:
        connections.close_all()


def _connect(alias: str) -> sqlite3.Connection:
    connection = connections.create_connection(alias)
    connection.connect()
    db: sqlite3.Connection = connection.connection
    return db
