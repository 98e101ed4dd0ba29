"""The application, which loads the extension into Django's connections to SQLite."""

import os
import sys

from django.apps import AppConfig
from django.core.signals import request_started
from django.db import connections
from django.db.backends.signals import connection_created

from .._client import hosts
from .._supervise.signals import emulate_default_signals
from ._database import close_inherited, lend, locate_queue, note_real_files, prepare

hosts.lend_django, hosts.locate_django_queue = lend, locate_queue

if sys.argv[1:2] == ["msg_worker"]:  # Django imports this module before the project's models.
    emulate_default_signals()


class SqliteMsgConfig(AppConfig):
    name = "sqlite_msg.django"
    label = "sqlite_msg"

    def ready(self) -> None:
        note_real_files()
        connection_created.connect(prepare)
        request_started.connect(close_inherited)
        if hasattr(os, "register_at_fork"):  # No other thread can close the connections of the one that forks.
            os.register_at_fork(after_in_child=close_inherited)
        for connection in connections.all(initialized_only=True):
            if connection.connection:  # An earlier application has already used the database.
                prepare(connection)
