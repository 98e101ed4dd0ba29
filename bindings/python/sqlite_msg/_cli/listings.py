"""The subcommands that show jobs: `jobs`, `runs`, `dead`, `show` and `schedules`."""

import argparse
import textwrap
from collections.abc import Callable, Iterator
from functools import partial

from .. import _admin as admin
from . import add_filter_arguments, filter_of, open_queue, output, whole_number

_CUT = 80
_PAGE = 500


def add_jobs_arguments(parser: argparse.ArgumentParser) -> None:
    add_filter_arguments(parser, admin.STATES, "sent")
    _add_list_arguments(parser)


def add_runs_arguments(parser: argparse.ArgumentParser) -> None:
    add_filter_arguments(parser, admin.OUTCOMES, "finished")
    _add_list_arguments(parser)


def _add_list_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--limit", type=whole_number, default=100, metavar="N", help="default: 100; 0 lists all")
    parser.add_argument("--after", metavar="POSITION", help="go on where the same search has stopped")
    output.add_json_argument(parser)


def jobs(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db:
        _print_list(db, partial(admin.jobs, sparse=True), arguments, _job_cells, "No job matches.")
    return 0


def _job_cells(job: admin.Row) -> output.Cells:
    due = output.time_cell(admin.due_time(job["deliver_at"], job["signal"]) if job["state"] == "delayed" else None)
    return {
        **{name: job[name] for name in ("id", "topic", "state", "attempts")},
        "sent": output.time_cell(job["sent_at"]),
        "due": " or ".join(filter(None, [job["signal"] and f"signal {job['signal']!r}", due])),
        **_value_and_error(job),
    }


def runs(arguments: argparse.Namespace) -> int:
    def cells(run: admin.Row) -> output.Cells:
        return {
            **{name: run[name] for name in ("id", "topic", "outcome", "attempt")},
            "finished": output.time_cell(run["finished_at"]),
            "took": admin.format_duration(run["duration_ms"]),
            **{name: admin.format_value(run[name], _CUT) for name in ("result", "error", "call")},
        }

    with open_queue(arguments) as db:
        empty = "No run matches." if admin.history_is_on(db) else f"History is off. {admin.HISTORY_HINT}"
        _print_list(db, partial(admin.runs, sparse=True), arguments, cells, empty)
    return 0


def _search_cells(row: admin.Row) -> output.Cells:
    return {
        **{name: row[name] for name in ("id", "topic", "kind")},
        "state": row.get("state") or row["outcome"],
        "time": output.time_cell(row["time"]),
        **_value_and_error(row),
    }


def _value_and_error(row: admin.Row) -> output.Cells:
    value = row["call"] or row["value"]
    return {"value": admin.format_value(value, _CUT), "error": admin.format_value(row["error"], _CUT)}


def _print_list(
    db: admin.Database,
    read: Callable[..., admin.Page],
    arguments: argparse.Namespace,
    cells: Callable[[admin.Row], output.Cells],
    empty: str,
) -> None:
    which, limit, cut, note = filter_of(arguments), arguments.limit, None if arguments.json else _CUT, None
    if admin.searches_both(which):
        read, cells, empty = admin.search, _search_cells, "No job or run matches."
        note = None if admin.history_is_on(db) else "History is off, so finished jobs cannot be found."

    def all_rows() -> Iterator[admin.Row]:
        nonlocal note
        after, count = arguments.after, 0
        while True:
            page = read(db, which, after=after, limit=min(limit - count + 1, _PAGE) if limit else _PAGE, cut=cut)
            for row in page.rows:
                if 0 < limit <= count:
                    note = f"These are the newest {limit}. Use --limit 0 to list all."
                    return
                count += 1
                yield row
            if (after := page.next) is None:
                return

    rows = all_rows()
    if which.search is not None and limit:
        page = read(db, which, after=arguments.after, limit=limit, cut=cut)
        rows = iter(page.rows)
        if page.next:
            empty, reached = "Nothing matches so far.", admin.format_time(page.reached)
            note = f"The search got back to {reached}. Search all with --limit 0, or go on with --after {page.next}"
    if arguments.json:
        output.print_json_rows(rows)
    else:
        output.print_table([cells(row) for row in rows], empty)
    for text in filter(None, [admin.history_gap(db, which), note]):
        output.note(text)


def add_dead_arguments(parser: argparse.ArgumentParser) -> None:
    add_filter_arguments(parser, ("dead",), "sent")
    output.add_json_argument(parser)


def dead(arguments: argparse.Namespace) -> int:
    def cells(group: admin.Row) -> output.Cells:
        return {
            "key": group["key"],
            "jobs": group["count"],
            **{name: group[name] for name in ("topic", "task")},
            "error": admin.format_value(group["error"], _CUT),
        }

    with open_queue(arguments) as db:
        letters = admin.dead_letters(db, filter_of(arguments))
        if gap := admin.history_gap(db, filter_of(arguments)):
            output.note(gap)
    if arguments.json:
        output.print_json_rows(letters.groups)
    else:
        output.print_table([cells(group) for group in letters.groups], "No dead letter matches.")
    if not letters.complete:
        output.note(f"The groups count only the newest {letters.counted:,} jobs, but --error-group selects all.")
    return 0


def add_show_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID", help="the id of a job or an event")
    output.add_json_argument(parser)


def show(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db:
        job = admin.job(db, arguments.id)
        if job is None:
            return _show_event(db, arguments)
        steps = admin.steps(db, job["id"], cut=None if arguments.json else _CUT)
        signals = admin.signals(db, job["id"], cut=None if arguments.json else _CUT)
    if arguments.json:
        print(output.as_json({**job, "steps": steps, "signals": signals}))
        return 0
    if wait := job["wait"]:
        kind = "signal" if "signal" in wait else "sleep"
        until = job["deliver_at"] = admin.due_time(wait["until"], wait.get("signal"))
        job["wait"] = f"{kind} {wait[kind]!r}, " + (f"until {admin.format_time(until)}" if until else "no timeout")
    _print_fields(job, "id topic task state wait progress call value result error attempts max_attempts priority key")
    _print_fields(job, "group part_of wait_for sender sent_at deliver_at node started_at until finished_at")
    _print_fields(job, "event_id event_topic")
    if steps:
        print("\nSteps:")
        output.print_table([_step_cells(step) for step in steps], "")
    if signals:
        print("\nSignals:")
        output.print_table([_signal_cells(signal) for signal in signals], "")
    for run in job["runs"]:
        took = "" if run["duration_ms"] is None else f" after {admin.format_duration(run['duration_ms'])}"
        print(f"\nAttempt {run['attempt']}: {admin.format_value(run['outcome'])}{took}")
        _print_fields(run, "node started_at finished_at result error detail")
    return 0


def _show_event(db: admin.Database, arguments: argparse.Namespace) -> int:
    event = admin.event(db, arguments.id, cut=None if arguments.json else _CUT)
    if event is None:
        hint = "" if admin.history_is_on(db) else f" {admin.HISTORY_HINT}"
        handled = "If that is an event, no subscription has an unfinished or dead job for it."
        raise admin.AdminError(f"{db.name} has no job {arguments.id}.{hint} {handled}")
    if arguments.json:
        print(output.as_json(event))
        return 0
    _print_fields(event, "event_id event_topic")
    print("\nUnfinished and dead jobs:")
    output.print_table([_job_cells(job) for job in event["jobs"]], "")
    return 0


def _step_cells(step: admin.Row) -> output.Cells:
    return {
        "name": step["name"],
        "recorded": output.time_cell(step["recorded_at"]),
        "result": admin.format_value(step["result"], _CUT),
    }


def _signal_cells(signal: admin.Row) -> output.Cells:
    value = admin.format_value(signal["value"], _CUT)
    return {"name": signal["name"], "sent": output.time_cell(signal["sent_at"]), "value": value}


def _print_fields(row: admin.Row, names: str) -> None:
    for name in names.split():
        if (value := row[name]) is None:
            continue
        if name.endswith("_at") or name == "until":
            value = f"{admin.format_time(value)} ({admin.format_ago(value)})"
        elif isinstance(value, dict | list):
            value = output.as_json(value)
        text = textwrap.indent(admin.format_value(value, multiline=True).expandtabs().rstrip("\n"), " " * 14)
        print(f"{'lease_until' if name == 'until' else name:14}{text.removeprefix(' ' * 14)}")


def schedules(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db:
        rows = admin.schedules(db)
    if arguments.json:
        output.print_json_rows(rows)
        return 0
    cells = [
        {
            **{name: row[name] for name in ("name", "topic", "schedule")},
            "next": "paused" if row["paused"] else admin.format_time(row["next_at"]),
            "value": admin.format_value(row["value"], _CUT),
        }
        for row in rows
    ]
    output.print_table(cells, "There are no schedules. Add one with INSERT INTO msg_schedules.")
    return 0
