"""The subcommand `worker`."""

import argparse
import importlib
import logging
import os
import sqlite3
import sys
from contextlib import closing
from functools import partial
from typing import Any

from .._supervise import reloading, startup
from .._supervise.child import Child
from .._supervise.logs import configure_logging
from .._supervise.signals import exiting_on_signal
from .._supervise.supervisor import DAMAGED_STATUS, supervise
from .._tasks.selection import chosen_tasks
from .._tasks.tasks import Tasks
from .._tasks.worker import TaskWorker
from .._work.endings import is_damage
from . import UsageError, output

_log = logging.getLogger("sqlite_msg")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "Run tasks in supervised processes. SIGTERM or Ctrl-C lets running jobs finish."
    parser.add_argument("tasks", metavar="MODULE:NAME", help="the Tasks object, such as shop:tasks")
    startup.add_arguments(parser)
    parser.add_argument(
        "--only", action="append", metavar="PATTERN", help="run only the tasks whose names match; may be repeated"
    )


def run(arguments: argparse.Namespace) -> int:
    sys.path.insert(0, os.getcwd())  # A console script does not look there by itself.
    if not arguments.reload:
        return _supervise(arguments)
    if refusal := reloading.refusal(arguments.burst):
        raise UsageError(refusal)
    configure_logging()
    reloading.run_reloading(partial(_supervise_reloaded, arguments), arguments.tasks.partition(":")[0])
    return 0


def _supervise_reloaded(arguments: argparse.Namespace) -> int:
    try:
        return _supervise(arguments)
    except UsageError as error:
        output.note(str(error))
        return 2


def _supervise(arguments: argparse.Namespace) -> int:
    options = startup.worker_options(vars(arguments)) | {"only": arguments.only or ()}
    with exiting_on_signal():
        tasks = _import_tasks(arguments.tasks)
        configure_logging()
        try:
            chosen = chosen_tasks(tasks, options["only"])
        except ValueError as error:
            raise UsageError(f"--only: {error}") from None
        try:
            startup.declare_when_available(partial(_declare, tasks), arguments.burst)
        except sqlite3.Error as error:
            if not is_damage(error):
                raise UsageError(f"{tasks.path}: {error}") from error
            output.note(f"{tasks.path}: {error}")
            return DAMAGED_STATUS
        names = ", ".join(task.name for task in chosen)
        _log.info("Starting workers on %s for these tasks: %s", tasks.path, names or "none")
    work = partial(_work, arguments.tasks, options)
    return supervise(work, tasks._connect_worker, arguments.processes, startup.limits(vars(arguments)))


def _declare(tasks: Tasks) -> None:
    with closing(tasks._connect_worker()) as db:  # A longer wait for the file would delay a signal.
        tasks._declare(db)


def _work(reference: str, options: dict[str, Any], child: Child) -> None:
    tasks = _import_tasks(reference)
    if db := child.connect(tasks._connect_worker):
        with closing(db):
            child.run(TaskWorker(tasks, db, **options))


def _import_tasks(reference: str) -> Tasks:
    module_name, _, name = reference.partition(":")
    if not all(part.isidentifier() for part in (*module_name.split("."), name)):
        raise UsageError(f"{reference!r} is not MODULE:NAME. For tasks in shop.py, write shop:tasks.")
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise  # The application's own import failed, and the traceback shows where.
        raise UsageError(f"{error}. Start the command in its folder, or set PYTHONPATH.") from None
    tasks = getattr(module, name, None)
    if not isinstance(tasks, Tasks):
        raise UsageError(f"The module {module_name} has no sqlite_msg.Tasks named {name!r}.")
    return tasks
