"""The subcommands `enqueue` and `send`."""

import argparse
import json
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC

from .. import _admin as admin
from . import UsageError, cells, open_queue, output

_OPTIONS = ("priority", "delay_ms", "deliver_at", "ttl_ms", "key", "group", "max_attempts")


def add_send_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("topic", metavar="TOPIC")
    parser.add_argument("value", nargs="?", default="-", metavar="VALUE", help="without it, or as -: standard input")
    parser.add_argument("--lines", action="store_true", help="send each line that is not empty, all or none")
    parser.add_argument("--type", choices=("text", "json", "blob"), default="text", help="default: text")
    parser.add_argument("--priority", metavar="N", help="lower goes first (default: 1000)")
    parser.add_argument("--delay", dest="delay_ms", type=_delay, metavar="DURATION", help="such as 2h")
    parser.add_argument("--at", dest="deliver_at", type=_local_time, metavar="TIME", help="not before this local time")
    parser.add_argument("--ttl", dest="ttl_ms", type=admin.parse_duration, metavar="DURATION", help="the lifetime")
    parser.add_argument("--key", help="the key for de-duplication")
    parser.add_argument("--options", type=_options, default={}, metavar="JSON", help="any options of a send")
    output.add_json_argument(parser)


def add_enqueue_arguments(parser: argparse.ArgumentParser) -> None:
    add_send_arguments(parser)
    parser.add_argument("--group", help="jobs of one group run strictly in order")
    parser.add_argument("--max-attempts", metavar="N")


def enqueue(arguments: argparse.Namespace) -> int:
    return _send(arguments, "msg_enqueue")


def send(arguments: argparse.Namespace) -> int:
    return _send(arguments, "msg_send")


def _send(arguments: argparse.Namespace, function: str) -> int:
    given = {name: value for name in _OPTIONS if (value := getattr(arguments, name, None)) is not None}
    options = json.dumps(arguments.options | given)
    sql = f"SELECT {function}(?, {'json(?)' if arguments.type == 'json' else '?'}, ?)"
    with open_queue(arguments, write=True) as db:
        values = _values(arguments)
        with all_or_nothing(db):
            ids = [db.value(sql, arguments.topic, value, options) for value in values]
    for id in ids:
        print(output.as_json({"id": id}) if arguments.json else id)
    return 0


def _values(arguments: argparse.Namespace) -> list[str] | list[bytes]:
    if arguments.value != "-":
        data = os.fsencode(arguments.value)
    elif not (data := sys.stdin.buffer.read()) and not arguments.lines:
        raise UsageError("There is no VALUE, and standard input is empty.")
    elif arguments.type != "blob":
        data = data.removesuffix(b"\r\n" if data.endswith(b"\r\n") else b"\n").removeprefix(b"\xef\xbb\xbf")
    values = [line for line in data.splitlines() if line.strip()] if arguments.lines else [data]
    try:
        return values if arguments.type == "blob" else [value.decode() for value in values]
    except UnicodeDecodeError:
        raise UsageError("The value is not UTF-8 text. To send its bytes, use --type blob.") from None


@contextmanager
def all_or_nothing(db: admin.Database) -> Iterator[None]:
    """Commit the sends of the body together. Ctrl-C is ignored from the commit on, so that its outcome is shown."""
    with db.transaction():
        yield
        signal.signal(signal.SIGINT, signal.SIG_IGN)
    if waiting := db.value("SELECT count(*) FROM msg_pending"):
        output.note(f"The outbox has yet to deliver {output.counted(waiting, 'message')}. Do not resend.")


def _delay(text: str) -> str:
    """Keep a unit, because the extension refuses a long delay that has none."""
    return f"{admin.parse_duration(text)}ms"


def _local_time(text: str) -> int:
    try:
        return cells.moment(text, None)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error).partition(", or use --")[0].rstrip(".")) from None


def _options(text: str) -> object:
    try:
        cells.check_options(text, UTC)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error).rstrip(".")) from None
    with suppress(ValueError):
        if isinstance(options := json.loads(text), dict):
            return options
    raise argparse.ArgumentTypeError(f"{text!r} is not a JSON object")
