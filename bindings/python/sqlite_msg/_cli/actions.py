"""The subcommands that change jobs and topics: `retry`, `cancel`, `signal`, `pause` and `resume`."""

import argparse
import re
import sys
from collections.abc import Callable
from dataclasses import replace

from .. import _admin as admin
from .._admin.filters import is_pattern, matching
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
    return _change_jobs(arguments, "retry", "Retried", "dead or delayed")


def cancel(arguments: argparse.Namespace) -> int:
    return _change_jobs(arguments, "cancel", "Cancelled", "unfinished or dead")


def _change_jobs(arguments: argparse.Namespace, action: admin.Action, past: str, kind: str) -> int:
    which = filter_of(arguments)
    if replace(which, include_backoff=False) == admin.Filter() and not arguments.all:
        raise UsageError("Choose the jobs by their ids, by a filter such as --topic, or with --all.")
    done = 0
    with open_queue(arguments, write=True) as db:
        selection = _confirmed(db, admin.select(db, action, which), arguments.yes)
        try:
            with output.progress_bar(action.capitalize(), len(selection.jobs)) as show:

                def advance(changed: int) -> None:
                    nonlocal done
                    done += changed
                    show(done)

                done, notes = admin.apply_with_notes(db, selection, advance)
        finally:  # The batches before a failure or Ctrl-C stay done.
            summary = f"{past} {output.counted(done, 'job')}."
            print(output.as_json({past.lower(): done}) if arguments.json else summary, flush=True)
        ids = {id.strip().lower() for id in arguments.ids}
        said = admin.sentences(notes)
        if missing := sorted(ids.difference((job.id for job in selection.jobs), selection.waiting, selection.outdated)):
            said.append(f"No {kind} job matches {output.counted(len(missing), 'id')}.")
            said.append(admin.why_empty(db, admin.Filter(ids=missing)))
        elif not (ids or selection.jobs or selection.outdated):
            said.insert(0, admin.why_empty(db, selection.which))
    if said:
        output.note(" ".join(said) + (" Add --include-backoff for those in backoff." if notes.get("backoff") else ""))
    return 1 if done < len(ids) else 0


def _confirmed(db: admin.Database, selection: admin.Selection, yes: bool) -> admin.Selection:
    """Ask about many jobs, and about a search, because 4711 also finds 14711.

    For a few jobs whose cancellation starts others, a script gets only the warning.
    """
    if started := admin.jobs_started(db, selection):
        names = [f"{job['id']} ({job['topic']})" for job in started[:_MANY]] + ["…"] * (len(started) > _MANY)
        waiting = output.counted(len(started), "waiting job")
        output.note(f"Cancelling the last members of a set starts {waiting}: {', '.join(names)}")
    if yes or (len(selection.jobs) <= (0 if selection.which.search else _MANY) and not (started and _can_ask())):
        return selection
    _confirm(f"{selection.action.capitalize()} {output.counted(len(selection.jobs), 'job')}?")
    confirmed = {*(job.id for job in selection.jobs), *selection.waiting}
    return admin.select(db, selection.action, selection.which, confirmed=confirmed, shown_dead=selection.dead)


def add_signal_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID")
    parser.add_argument("name", metavar="NAME")
    parser.add_argument("value", nargs="?", default="true", metavar="JSON", help="default: true")
    output.add_json_argument(parser)


def signal(arguments: argparse.Namespace) -> int:
    with open_queue(arguments, write=True) as db:
        wait = (admin.job(db, arguments.id) or {}).get("wait") or {}
        outcome = admin.signal(db, arguments.id, arguments.name, arguments.value)
    summary = {
        "sent": "Sent the signal.",
        "repeated": "The job has this signal already, with the same value.",
        "replaced": "Replaced the signal. Retry the job to run it with the new value.",
    }[outcome]
    result = {"sent": outcome != "repeated", "replaced": outcome == "replaced"}
    print(output.as_json(result) if arguments.json else summary, flush=True)
    if wait.get("signal", arguments.name) != arguments.name:
        output.note(f"The job still waits for the signal {wait['signal']!r}.")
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
        names, said = [], []
        for topic in chosen:
            names += (changed := change(db, topic))
            if not changed:
                said.append(f"{topic!r} was {'already' if verb == 'Pause' else 'not'} paused.")
            if (verb == "Pause" or not changed) and (unknown := admin.unknown_topic(db, topic)):
                said.append(unknown + (" The pause applies to jobs that arrive later." if changed else ""))
        if verb == "Resume":
            topics -= {row["topic"] for row in admin.topics(db) if row["paused"]}
            if left := {name for topic in chosen for name in admin.overlapping_pauses(db, topic)}:
                said.append(f"These pauses still hold: {', '.join(map(repr, sorted(left)))}.")
    if arguments.json:
        print(output.as_json({f"{verb.lower()}d": len(topics), "names": names}))
    else:
        which = f": {', '.join(names)}" if names else f". Nothing was left to {verb.lower()}."
        print(admin.format_value(f"{verb}d {output.counted(len(topics), 'topic')}{which}"), flush=True)
    if said:
        output.note(" ".join(said))
    return 0


def _topic_of(db: admin.Database, text: str) -> str:
    if not re.fullmatch("[0-9a-fA-F]{24}", text):
        return text
    if job := admin.job(db, text):
        return str(job["topic"])
    raise admin.AdminError(f"{db.name} has no job {text}. For a topic of that name, use --topic.")


def _can_ask() -> bool:
    return bool(sys.stdin and sys.stdin.isatty())


def _confirm(question: str) -> None:
    if not _can_ask():
        raise admin.AdminError(f"{question} Add --yes to confirm. Nothing was changed.")
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise admin.AdminError("Nothing was changed.")
