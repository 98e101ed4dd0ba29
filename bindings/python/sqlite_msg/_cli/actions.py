"""The subcommands that change jobs and topics: `retry`, `cancel`, `pause` and `resume`."""

import argparse
import re
import sys
from collections.abc import Callable
from dataclasses import replace

from .. import _admin as admin
from .._admin.listings import is_pattern, matching
from . import UsageError, add_filter_arguments, filter_of, open_queue, output

_MANY = 10


def add_job_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("ids", nargs="*", default=[], metavar="ID")
    add_filter_arguments(parser, admin.STATES, "sent")
    parser.add_argument("--all", action="store_true", help="act without ids or a filter")
    _add_yes_argument(parser)


def add_topic_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("topics", nargs="*", default=[], metavar="TOPIC", help="a topic, a pattern, or a job's id")
    parser.add_argument("--topic", action="append", default=[], help="the same as TOPIC")
    _add_yes_argument(parser)


def _add_yes_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-y", "--yes", action="store_true", help=f"do not ask before acting on more than {_MANY}")
    output.add_json_argument(parser)


def retry(arguments: argparse.Namespace) -> int:
    return _change_jobs(arguments, admin.count_retry, admin.retry, "Retry", "Retried", "dead or delayed")


def cancel(arguments: argparse.Namespace) -> int:
    return _change_jobs(arguments, admin.count_cancel, admin.cancel, "Cancel", "Cancelled", "unfinished or dead")


def _change_jobs(
    arguments: argparse.Namespace,
    count: Callable[[admin.Database, admin.Filter], int],
    change: Callable[[admin.Database, admin.Filter, Callable[[int], None]], int],
    verb: str,
    past: str,
    kind: str,
) -> int:
    which = filter_of(arguments)
    if which == admin.Filter() and not arguments.all:
        raise UsageError("Choose the jobs by their ids, by a filter such as --topic, or with --all.")
    done = 0
    with open_queue(arguments, write=True) as db:
        counted_at = admin.now_ms()
        total = count(db, which)
        if total > _MANY and not arguments.yes:
            _confirm(f"{verb} {total} jobs?")
            # The answer does not cover the jobs that were sent while the question waited.
            which = replace(which, until=min(which.until or counted_at + 1, counted_at + 1))
        try:
            with output.progress_bar(verb, total) as show:

                def advance(changed: int) -> None:
                    nonlocal done
                    done += changed
                    show(done)

                change(db, which, advance)
        finally:  # The batches before a failure or Ctrl-C stay done.
            print(output.as_json({past.lower(): done}) if arguments.json else f"{past} {output.counted(done, 'job')}.")
    if (missing := len({id.strip().lower() for id in arguments.ids}) - done) > 0:
        raise admin.AdminError(f"No {kind} job matches {output.counted(missing, 'id')}. Use `show` to see why.")
    return 0


def pause(arguments: argparse.Namespace) -> int:
    return _change_topics(arguments, admin.to_pause, admin.pause, "Pause")


def resume(arguments: argparse.Namespace) -> int:
    return _change_topics(arguments, admin.to_resume, admin.resume, "Resume")


def _change_topics(
    arguments: argparse.Namespace,
    plan: Callable[[admin.Database, str], list[str]],
    change: Callable[[admin.Database, str], list[str]],
    verb: str,
) -> int:
    if not arguments.topics and not arguments.topic:
        raise UsageError("Name a topic, or a pattern such as 'mail.*'.")
    with open_queue(arguments, write=True) as db:
        chosen = [*(_topic_of(db, text) for text in arguments.topics), *arguments.topic]
        others = [row["topic"] for row in admin.topics(db) if row["paused"] == (verb == "Resume")]
        planned = [name for topic in chosen for name in plan(db, topic)]
        topics = {topic for name in planned for topic in (matching(db, name, others) if is_pattern(name) else [name])}
        if len(topics) > _MANY and not arguments.yes:
            _confirm(f"{verb} {len(topics)} topics?")
        names = [name for topic in chosen for name in change(db, topic)]
    if arguments.json:
        print(output.as_json({f"{verb.lower()}d": len(topics), "names": names}))
    else:
        which = f": {', '.join(names)}" if names else f". Nothing was left to {verb.lower()}."
        print(admin.printable(f"{verb}d {output.counted(len(topics), 'topic')}{which}"))
    return 0


def _topic_of(db: admin.Database, text: str) -> str:
    if not re.fullmatch("[0-9a-fA-F]{24}", text):
        return text
    if job := admin.job(db, text):
        return str(job["topic"])
    raise admin.AdminError(f"{db.name} has no job {text}. For a topic of that name, use --topic.")


def _confirm(question: str) -> None:
    if not sys.stdin or not sys.stdin.isatty():
        raise admin.AdminError(f"{question} Add --yes to confirm. Nothing was changed.")
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise admin.AdminError("Nothing was changed.")
