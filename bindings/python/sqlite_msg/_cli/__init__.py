"""The subcommands of `sqlite-msg`, which command.py lists, and the arguments that they share."""

import argparse
import os
import re
from dataclasses import fields

from .. import _admin as admin
from .output import note


class UsageError(Exception):
    """A mistake that one sentence explains better than a traceback."""


def add_queue_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the database file, a MongoDB URL, or env:NAME for one")
    group = parser.add_argument_group("choosing the queue (MSG_TARGET and MSG_OPTIONS supply what is not given)")
    group.add_argument("--target", help="the MongoDB URL, or env:NAME, of a FILE whose messages are there; or local")
    group.add_argument("--queue", metavar="NAME", help="the setting queue")
    layouts = ("standard", "dual", "multi", "auto")
    group.add_argument("--layout", choices=layouts, help="the setting layout; auto takes that of the queue")


def open_queue(arguments: argparse.Namespace, *, write: bool = False, **settings: object) -> admin.Database:
    os.environ.setdefault("MONGOC_DISABLE_SHM", "1")  # libmongoc can warn on stderr about its shared counters.
    db = admin.Database(arguments.file, arguments.target, settings_of(arguments) | settings, write=write)
    db.on_warning = note
    return db


def settings_of(arguments: argparse.Namespace) -> dict[str, object]:
    return {name: value for name in ("queue", "layout") if (value := getattr(arguments, name)) is not None}


def add_filter_arguments(parser: argparse.ArgumentParser, states: tuple[str, ...], event: str) -> None:
    names = ("--state", "--outcome") if states is admin.OUTCOMES else ("--state",)
    add = parser.add_argument
    add("--topic", help="a topic, a GLOB pattern or a /regular expression/")
    add("--task", metavar="NAME", help="the name of a task, with or without its module")
    add(*names, choices=states)
    add("--since", type=admin.parse_time, metavar="TIME", help=f"{event} since 1d ago, or a date")
    add("--until", type=admin.parse_time, metavar="TIME", help=f"{event} before that time")
    add("--error", metavar="TEXT", help="the whole text of the error")
    add("--error-group", dest="error_groups", action="append", metavar="KEY", help="a group that `dead` lists")
    add("--search", metavar="TEXT", help="a part of the value, error, topic or id, or the id of an event")
    if states is not admin.OUTCOMES:
        add("--failed-since", type=admin.parse_time, metavar="TIME", help="dead letters that failed since that time")
        add("--include-backoff", action="store_true", help="dead letters, and jobs that wait for another attempt")


def filter_of(arguments: argparse.Namespace) -> admin.Filter:
    names = {field.name for field in fields(admin.Filter)}
    return admin.Filter(**{name: value for name, value in vars(arguments).items() if name in names and value != []})


def seconds(text: str) -> float:
    value = float(text) if re.fullmatch(r"[0-9]*\.?[0-9]+", text) else admin.parse_duration(text) / 1000
    if not 0.01 <= value <= 86_400:
        raise argparse.ArgumentTypeError(f"{text!r} is not between 10ms and 1d")
    return value


def whole_number(text: str) -> int:
    if not text.isdecimal() or len(text) > 18:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number")
    return int(text)
