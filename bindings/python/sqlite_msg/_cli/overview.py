"""The subcommands about a queue as a whole: `status`, `top`, `subscriptions`, `workers` and `doctor`."""

import argparse
import json
import os
import sys
import time
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice

from .. import _admin as admin
from .._admin.filters import matching
from .._client.connection import is_temporary
from . import UsageError, open_queue, output, seconds, whole_number

_BARS = 15
_NO_TOPICS = "No topic has messages."
_NO_SUBSCRIPTIONS = "There are no subscriptions. Start a subscriber's worker, or use INSERT INTO msg_subscriptions."
_NO_SAMPLES = "Rates and sparklines need samples. Run SELECT msg_monitor('5s') in a process that stays."


def add_status_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--topic", help="a topic, a GLOB pattern or a /regular expression/")
    output.add_json_argument(parser)


def status(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db:
        topics = _topics(db, arguments.topic)
        if arguments.json:
            output.print_json_rows(topics)
            return 0
        unknown = None if topics or arguments.topic is None else admin.unknown_topic(db, arguments.topic)
        output.print_table([_cells(db, topic) for topic in topics], unknown or _NO_TOPICS)
        if sys.stdout.isatty():
            for line in _long_notes(topics):
                print(line)
        if topics and sys.stdout.isatty() and not any(topic["samples"] for topic in topics):
            print(_NO_SAMPLES)
    return 0


def add_top_arguments(parser: argparse.ArgumentParser) -> None:
    add_status_arguments(parser)
    parser.add_argument("--interval", type=seconds, default=1.0, help="the time between refreshes (default: 1s)")
    parser.add_argument("--count", type=whole_number, metavar="N", help="exit after N refreshes")


def top(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db, suppress(KeyboardInterrupt):
        refreshes = islice(_refreshes(db, arguments), arguments.count)
        if sys.stdout.isatty() and not arguments.json:
            _show_live(db, refreshes)
            return 0
        for topics in refreshes:
            if arguments.json:
                print(output.as_json(topics), flush=True)
            else:
                print(admin.format_time(admin.now_ms()))
                output.print_table([_cells(db, topic) for topic in topics], _NO_TOPICS)
                print(flush=True)
    return 0


def _show_live(db: admin.Database, refreshes: Iterable[list[admin.Row]]) -> None:
    if not output.uses_rich():
        raise UsageError('top needs rich from the extra sqlite-msg[web]. Install it with: pip install "rich>=15.0"')
    from rich.console import Group
    from rich.live import Live
    from rich.text import Text

    # Without samples, the sparklines show the depths that this command has seen.
    seen: defaultdict[str, deque[int]] = defaultdict(lambda: deque(maxlen=_BARS))
    with Live(auto_refresh=False) as live:
        for topics in refreshes:
            for topic in topics:
                seen[topic["topic"]].append(topic["depth"])
            rows = [_cells(db, topic, seen[topic["topic"]]) for topic in topics]
            title = f"{db.name}, queue {db.queue}, {admin.format_time(admin.now_ms())}. Ctrl-C exits."
            table = output.rich_table(rows) if rows else _NO_TOPICS
            hint = [] if any(topic["samples"] for topic in topics) else [Text(_NO_SAMPLES, "dim")]
            notes = map(Text, _long_notes(topics))
            live.update(Group(Text(admin.format_value(title)), table, *notes, *hint), refresh=True)
            if not live.console.is_interactive:
                live.console.print(live.renderable)


def _refreshes(db: admin.Database, arguments: argparse.Namespace) -> Iterator[list[admin.Row]]:
    """Yield the topics again and again. Outlast a locked file or an outage."""
    while True:
        started = time.monotonic()
        try:
            topics = _topics(db, arguments.topic)
        except admin.AdminError as error:
            if not is_temporary(error.__context__ or error):
                raise
            output.note(str(error))
        else:
            yield topics
        time.sleep(max(arguments.interval, time.monotonic() - started))


def _topics(db: admin.Database, pattern: str | None) -> list[admin.Row]:
    topics = admin.topics(db)
    if pattern is None:
        return topics
    names = set(matching(db, pattern, [topic["topic"] for topic in topics]))
    return [topic for topic in topics if topic["topic"] in names]


def _cells(db: admin.Database, topic: admin.Row, seen: Iterable[int] = ()) -> output.Cells:
    depths = [sample["depth"] for sample in topic["samples"]] or list(seen)
    rates = {"sent/s": topic["sent_per_s"], "done/s": topic["acked_per_s"]}
    cause, events = ("", "") if sys.stdout.isatty() else _sentences(topic)
    note = "paused" if topic["paused"] else cause
    return {
        **{name: topic[name] for name in ("topic", "depth", "ready", "delayed", "claimed", "dead")},
        "blocked": topic["blocked"] or None,
        "oldest": admin.format_duration(topic["oldest_age_ms"]),
        **{name: rate and round(rate, 2 if rate < 10 else None) for name, rate in rates.items()},
        "trend": db.value("SELECT msg_sparkline(value, ?) FROM json_each(?)", _BARS, json.dumps(depths)),
        "note": f"{note} ({events})" if note and events else note or events,
    }


def _sentences(topic: admin.Row) -> tuple[str, str]:
    """Return why the topic's jobs wait, and how many of its ready messages are events. Either may be empty."""
    count = topic["broadcasts"]
    events = "1 ready message is an event" if count == 1 else f"{count} ready messages are events"
    return topic["backlog"]["text"] if topic["backlog"] else "", events if count else ""


def _long_notes(topics: list[admin.Row]) -> list[str]:
    """A terminal has no room for a sentence in a row, so these lines follow its table."""
    return [admin.format_value(f"{topic['topic']}: {text}") for topic in topics for text in _sentences(topic) if text]


def subscriptions(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db:
        rows = admin.subscriptions(db)
    if arguments.json:
        output.print_json_rows(rows)
    else:
        output.print_table([_subscription_cells(row) for row in rows], _NO_SUBSCRIPTIONS)
    return 0


def _subscription_cells(row: admin.Row) -> output.Cells:
    return {
        "name": row["name"],
        "patterns": ", ".join(row["patterns"]),
        **{name: row[name] for name in ("waiting", "claimed", "dead")},
        "oldest": admin.format_duration(row["oldest_age_ms"]),
    }


def workers(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db:
        nodes = admin.workers(db, limit=sys.maxsize)
    if arguments.json:
        output.print_json_rows(nodes)
    else:
        output.print_table([_worker_cells(node) for node in nodes], "No node uses this queue.")
    return 0


def _worker_cells(node: admin.Row) -> output.Cells:
    return {
        "name": node["node"],
        "state": "alive" if node["alive"] else "dead",
        "pid": node["pid"],
        "serves": ", ".join(node["serves"] or ()),
        "running": ", ".join(f"{claim['topic']} ({claim['count']})" for claim in node["running"]),
        "since": output.time_cell(min((claim["since"] for claim in node["running"] if claim["since"]), default=None)),
    }


def add_doctor_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-q", "--quiet", action="store_true", help="print only the warnings")
    output.add_json_argument(parser)


def _open_for_doctor(arguments: argparse.Namespace) -> admin.Database:
    """The findings about a file's outbox matter most without its server, and then only an offline node opens."""
    try:
        return open_queue(arguments)
    except admin.AdminError as error:
        if error.code not in ("UNAVAILABLE", "AUTH") or not os.path.isfile(arguments.file):
            raise
        output.note(str(error))
    return open_queue(arguments, offline=True)


def doctor(arguments: argparse.Namespace) -> int:
    with _open_for_doctor(arguments) as db:
        findings = [row for row in admin.doctor(db) if row["warning"] or not arguments.quiet]
    warnings = [row for row in findings if row["warning"]]
    if arguments.json:
        output.print_json_rows(findings)
    else:
        if not arguments.quiet:
            facts = [{"item": row["item"], "value": row["value"]} for row in findings if not row["warning"]]
            output.print_table(facts, "")
            print("" if warnings else "\nThere are no warnings.")
        for row in warnings:
            print(admin.format_value(f"Warning: {row['item']}: {row['value']}. Advice: {row['advice']}"))
    return 1 if warnings else 0
