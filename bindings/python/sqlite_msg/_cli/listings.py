"""The subcommands that show jobs: `jobs`, `runs`, `show` and `schedules`."""

import argparse
import textwrap
from collections.abc import Callable, Iterator

from .. import _admin as admin
from . import add_filter_arguments, filter_of, open_queue, output, whole_number

_CUT = 80
_PAGE = 500
_HISTORY_HINT = "To keep finished jobs, run: INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d')"


def add_jobs_arguments(parser: argparse.ArgumentParser) -> None:
    add_filter_arguments(parser, admin.STATES, "sent")
    _add_list_arguments(parser)


def add_runs_arguments(parser: argparse.ArgumentParser) -> None:
    add_filter_arguments(parser, admin.OUTCOMES, "finished")
    _add_list_arguments(parser)


def _add_list_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--limit", type=whole_number, default=100, metavar="N", help="default: 100; 0 lists all")
    output.add_json_argument(parser)


def jobs(arguments: argparse.Namespace) -> int:
    def cells(job: admin.Row) -> output.Cells:
        return {
            **{name: job[name] for name in ("id", "topic", "state", "attempts")},
            "sent": output.time_cell(job["sent_at"]),
            "due": output.time_cell(job["deliver_at"] if job["state"] == "delayed" else None),
            **{name: admin.format_value(job[name], _CUT) for name in ("value", "error")},
        }

    with open_queue(arguments) as db:
        _print_list(db, admin.jobs, arguments, cells, "No job matches.")
    return 0


def runs(arguments: argparse.Namespace) -> int:
    def cells(run: admin.Row) -> output.Cells:
        return {
            **{name: run[name] for name in ("id", "topic", "outcome", "attempt")},
            "finished": output.time_cell(run["finished_at"]),
            "took": admin.format_duration(run["duration_ms"]),
            **{name: admin.format_value(run[name], _CUT) for name in ("result", "error")},
        }

    with open_queue(arguments) as db:
        empty = "No run matches." if admin.history_is_on(db) else f"History is off. {_HISTORY_HINT}"
        _print_list(db, admin.runs, arguments, cells, empty)
    return 0


def _print_list(
    db: admin.Database,
    read: Callable[..., admin.Page],
    arguments: argparse.Namespace,
    cells: Callable[[admin.Row], output.Cells],
    empty: str,
) -> None:
    limit, has_more = arguments.limit, False

    def rows() -> Iterator[admin.Row]:
        nonlocal has_more
        after, count = None, 0
        while True:
            size = min(limit - count + 1, _PAGE) if limit else _PAGE
            page = read(db, filter_of(arguments), after=after, limit=size, cut=None if arguments.json else _CUT)
            for row in page.rows:
                if has_more := 0 < limit <= count:
                    return
                count += 1
                yield row
            if (after := page.next) is None:
                return

    if arguments.json:
        output.print_json_rows(rows())
    else:
        output.print_table([cells(row) for row in rows()], empty)
    if has_more:
        output.note(f"These are the newest {limit}. Use --limit 0 to list all.")


def add_show_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID")
    output.add_json_argument(parser)


def show(arguments: argparse.Namespace) -> int:
    with open_queue(arguments) as db:
        job = admin.job(db, arguments.id)
        if job is None:
            hint = "" if admin.history_is_on(db) else f" {_HISTORY_HINT}"
            raise admin.AdminError(f"{db.name} has no job {arguments.id}.{hint}")
        steps = admin.steps(db, job["id"], cut=None if arguments.json else _CUT)
    if arguments.json:
        print(output.as_json({**job, "steps": steps}))
        return 0
    _print_fields(job, "id topic state progress value result error attempts max_attempts priority key group part_of")
    _print_fields(job, "wait_for sender sent_at deliver_at node started_at until finished_at")
    if steps:
        print("\nSteps:")
        output.print_table([_step_cells(step) for step in steps], "")
    for run in job["runs"]:
        took = "" if run["duration_ms"] is None else f" after {admin.format_duration(run['duration_ms'])}"
        print(f"\nAttempt {run['attempt']}: {admin.format_value(run['outcome'])}{took}")
        _print_fields(run, "node started_at finished_at result error detail")
    return 0


def _step_cells(step: admin.Row) -> output.Cells:
    return {
        "name": step["name"],
        "recorded": output.time_cell(step["recorded_at"]),
        "result": admin.format_value(step["result"], _CUT),
    }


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
            "next": admin.format_time(row["next_at"]),
            "value": admin.format_value(row["value"], _CUT),
        }
        for row in rows
    ]
    output.print_table(cells, "There are no schedules. Add one with INSERT INTO msg_schedules.")
    return 0
