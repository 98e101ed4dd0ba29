"""The command `sqlite-msg`. Each subcommand sets `run`, which returns the exit status."""

import argparse
import sys
from collections.abc import Sequence

from ._cli import UsageError, worker


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="sqlite-msg", description="Job queues for SQLite.")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    command = commands.add_parser("worker", help="run the jobs of an application's tasks")
    worker.add_arguments(command)
    command.set_defaults(run=worker.run)
    arguments = parser.parse_args(argv)
    try:
        return int(arguments.run(arguments))
    except UsageError as error:
        print(f"sqlite-msg: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
