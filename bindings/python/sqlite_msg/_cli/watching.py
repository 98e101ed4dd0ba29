"""The subcommands `watch`, `tail` and `traffic`, which print a queue's traffic and change nothing."""

import argparse
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice

from .. import _admin as admin
from .._client.connection import is_temporary
from .._work.signals import STOP_SIGNALS
from . import open_queue, output, seconds, whole_number

_WAIT_MS = 250  # Python notices Ctrl-C only between two waits.
_TRAFFIC_TABLES = {
    "topics": ("Topics", "There are none."),
    "requests": ("Requests", "No answer was sent."),
    "unanswered": ("Unanswered", "No call lacks an answer, and no request of a topic that has had answers."),
    "nodes": ("Nodes", "There are none."),
}
_WATCHED_BROADCASTS = """SELECT id, topic, value, actor AS sender, at AS sent_at FROM msg_watch(?, ?)
    WHERE kind = 'broadcast'"""
_STORED_BROADCASTS = """SELECT id, topic, value, sender, timestamp AS sent_at FROM msg_messages
    WHERE exclusive = 0 AND recipients IS NULL AND in_answer_to IS NULL AND msg_topic_matches(?, topic)
    ORDER BY seq"""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("pattern", nargs="?", default="*", metavar="PATTERN", help="default: all topics")
    parser.add_argument("--count", type=whole_number, metavar="N", help="exit after N lines")
    output.add_json_argument(parser)


def watch(arguments: argparse.Namespace) -> int:
    def line(row: admin.Row) -> str:
        cells = (admin.format_time(row["at"]), *(row[name] for name in "event kind topic id actor value".split()))
        return "  ".join(admin.format_value(cell) for cell in cells if cell is not None)

    return _print_rows(arguments, _events, line)


def tail(arguments: argparse.Namespace) -> int:
    def line(row: admin.Row) -> str:
        return "  ".join(map(admin.format_value, (admin.format_time(row["sent_at"]), row["topic"], row["value"])))

    return _print_rows(arguments, _broadcasts, line)


def add_traffic_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("pattern", nargs="?", default="*", metavar="PATTERN", help="default: all topics")
    parser.add_argument("--for", dest="span", type=seconds, default=10, help="how long to capture (default: 10s)")
    parser.add_argument("--graph", action="store_true", help="print only the input for Graphviz")
    output.add_json_argument(parser)


def traffic(arguments: argparse.Namespace) -> int:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Python would notice Ctrl-C only after the capture.
    with open_queue(arguments) as db:
        views = admin.traffic(db, arguments.pattern, round(1000 * arguments.span))
    [span] = views["span"]
    if arguments.json:
        print(output.as_json({"graph": views["graph"]} if arguments.graph else views))
    elif arguments.graph:
        for row in views["graph"]:
            print(admin.format_value(row["line"]))
    elif not span["events"]:
        print(f"Nothing has happened in {arguments.span:g} s.")
    else:
        for name, (title, empty) in _TRAFFIC_TABLES.items():
            print(admin.format_value(f"{title} {span['missed']}:" if span["missed"] else f"{title}:"))
            rows = views[name][1:] if span["missed"] else views[name]  # The title has replaced the first row.
            output.print_table(rows, "They are not known." if span["missed"] else empty)
            print()
    return 0


def _print_rows(
    arguments: argparse.Namespace,
    source: Callable[[admin.Database, str], Iterator[admin.Row]],
    line: Callable[[admin.Row], str],
) -> int:
    for number in set(STOP_SIGNALS) - {signal.SIGINT}:
        signal.signal(number, signal.default_int_handler)
    with open_queue(arguments) as db, suppress(KeyboardInterrupt):
        for row in islice(source(db, arguments.pattern), arguments.count):
            print(output.as_json(row) if arguments.json else line(row), flush=True)
    return 0


def _events(db: admin.Database, pattern: str) -> Iterator[admin.Row]:
    while True:
        yield from _rows(db, "SELECT * FROM msg_watch(?, ?)", pattern, _WAIT_MS)


def _broadcasts(db: admin.Database, pattern: str) -> Iterator[admin.Row]:
    """Yield new broadcasts. Poll for them if the server has no change stream, or the user may not read it."""
    try:
        while True:
            yield from _rows(db, _WATCHED_BROADCASTS, pattern, _WAIT_MS)
    except admin.AdminError as error:
        if error.code not in ("UNSUPPORTED", "AUTH"):
            raise
    known = {row["id"] for row in _rows(db, _STORED_BROADCASTS, pattern)}
    while True:
        time.sleep(_WAIT_MS / 1000)
        rows = _rows(db, _STORED_BROADCASTS, pattern)
        yield from (row for row in rows if row["id"] not in known)
        known = {row["id"] for row in rows}


def _rows(db: admin.Database, sql: str, *parameters: object) -> list[admin.Row]:
    """Run a query, and outlast a locked file or an outage."""
    while True:
        try:
            return db.rows(sql, *parameters)
        except admin.AdminError as error:
            if not is_temporary(error.__context__ or error):
                raise
            output.note(str(error))
            time.sleep(1)
