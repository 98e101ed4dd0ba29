"""The command `sqlite-msg`: its subcommands, and how their failures are shown."""

import argparse
import errno
import io
import os
import sys
from collections.abc import Callable, Sequence
from typing import NoReturn

from .. import _admin as admin
from . import (
    UsageError,
    actions,
    add_queue_arguments,
    exporting,
    importing,
    listings,
    output,
    overview,
    sending,
    watching,
    web,
    worker,
)

_CLOSED_PIPE = (errno.EPIPE, errno.EINVAL if sys.platform == "win32" else errno.ESHUTDOWN)

# Each subcommand has a summary, a function that adds its arguments, and one that returns its exit status.
_COMMANDS: dict[str, tuple[str, Callable[[argparse.ArgumentParser], None], Callable[[argparse.Namespace], int]]] = {
    "status": ("show the topics with their depth, age and rates", overview.add_status_arguments, overview.status),
    "top": ("show the status and keep refreshing it", overview.add_top_arguments, overview.top),
    "jobs": ("list unfinished and dead jobs, newest first", listings.add_jobs_arguments, listings.jobs),
    "runs": ("list attempts that have ended, newest first", listings.add_runs_arguments, listings.runs),
    "dead": ("group dead letters by task and kind of error", listings.add_dead_arguments, listings.dead),
    "show": ("show a job with its attempts, or an event's jobs", listings.add_show_arguments, listings.show),
    "enqueue": ("add a job and print its id", sending.add_enqueue_arguments, sending.enqueue),
    "send": ("broadcast a message and print its id", sending.add_send_arguments, sending.send),
    "tail": ("print broadcasts as they come", watching.add_arguments, watching.tail),
    "watch": ("print every send, claim and ending as it happens", watching.add_arguments, watching.watch),
    "traffic": ("capture the traffic, and show rates and latencies", watching.add_traffic_arguments, watching.traffic),
    "retry": ("make dead or delayed jobs ready", actions.add_job_arguments, actions.retry),
    "cancel": ("remove jobs", actions.add_job_arguments, actions.cancel),
    "signal": ("send a signal, or replace that of a dead letter", actions.add_signal_arguments, actions.signal),
    "pause": ("stop all workers from claiming a topic's jobs", actions.add_topic_arguments, actions.pause),
    "resume": ("end a pause", actions.add_topic_arguments, actions.resume),
    "import": ("enqueue all rows of a CSV or JSON Lines file, or none", importing.add_arguments, importing.run),
    "export": ("print jobs as JSON Lines that import reads", exporting.add_arguments, exporting.run),
    "schedules": ("list recurring jobs", output.add_json_argument, listings.schedules),
    "subscriptions": ("list the subscriptions and count their jobs", output.add_json_argument, overview.subscriptions),
    "workers": ("list the nodes with what each serves and runs", output.add_json_argument, overview.workers),
    "doctor": ("check the queue, and exit with 1 on a warning", overview.add_doctor_arguments, overview.doctor),
    "web": ("serve the dashboard", web.add_arguments, web.run),
    "worker": ("run the jobs of an application's tasks", worker.add_arguments, worker.run),
}


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message}. See {self.prog} --help.")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    argv = sys.argv[1:] if argv is None else argv
    is_worker = list(argv[:1]) == ["worker"]
    if isinstance(sys.stdout, io.TextIOWrapper) and not is_worker:
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        arguments = _parse(argv)
        status = int(arguments.run(arguments))
        print(end="", flush=True)
        return status
    except UsageError as error:
        output.note(str(error))
        return 2
    except KeyboardInterrupt:
        return 130
    except Exception as error:
        if is_worker:
            raise  # The application's own code failed, and the traceback shows where.
        if isinstance(error, OSError):  # Python would otherwise fail once more when it flushes at its exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        if isinstance(error, OSError) and error.errno in _CLOSED_PIPE and not error.filename:
            return 141
        output.note(str(error) if isinstance(error, admin.AdminError | OSError) else f"{type(error).__name__}: {error}")
        return 1


def _parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = _Parser(prog="sqlite-msg", description="Job queues for SQLite.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    for name, (summary, add_arguments, run) in _COMMANDS.items():
        command = commands.add_parser(name, help=summary, description=f"{summary[0].upper()}{summary[1:]}.")
        if name != "worker":
            add_queue_arguments(command)
        add_arguments(command)
        command.set_defaults(run=run)
    if not argv or argv[0] not in _COMMANDS or argv[0] == "worker":
        return parser.parse_args(argv)
    # Only intermixed parsing accepts an option before an optional value. It forgets "--", so the
    # words after that get a NUL in front, which no argument can contain.
    end = argv.index("--") if "--" in argv else len(argv)
    words = [*argv[1:end], *(f"\0{word}" for word in argv[end + 1 :])]
    try:
        arguments = commands.choices[argv[0]].parse_intermixed_args(words)
    except admin.AdminError as error:  # A time or a duration is not valid.
        raise UsageError(str(error)) from None
    return argparse.Namespace(**{name: _unmarked(value) for name, value in vars(arguments).items()})


def _unmarked(value: object) -> object:
    if isinstance(value, list):
        return [_unmarked(each) for each in value]
    return value.removeprefix("\0") if isinstance(value, str) else value
