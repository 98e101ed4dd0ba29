"""The subcommand `import`, which enqueues all rows of a file in one transaction."""

import argparse
import difflib
import os
import re
import shutil
import stat
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, tzinfo
from functools import lru_cache, partial
from typing import BinaryIO
from zoneinfo import ZoneInfo

from .. import _admin as admin
from . import cells, open_queue, output, typed_values
from .job_file import MAX_CELL, USE_EXPORT, BadRow, Json, decode, read_rows
from .sending import all_or_nothing

_NUMBERS = ("priority", "delay_ms", "ttl_ms", "max_attempts", "delete_after_processing_ms")
_TIMES = ("deliver_at", "timestamp", "delete_at")
_KEYWORDS = ("on_duplicate", "on_failure")
_COLUMNS = (
    *("topic", "value", "deliver_at", "key", "group", "part_of", "wait_for", "id", "options", *_NUMBERS, *_KEYWORDS),
    *("timing_out", "recipient", "recipients", "msg", "map", "additional", "in_answer_to", "delete_after_processing"),
    *("extra", "value_type"),
)
_EXPORTED = ("state", *admin.COPY_COLUMNS)  # Other files may have such columns with another meaning.


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = f"The columns are {', '.join(_COLUMNS)}. A cell may have {MAX_CELL:,} characters."
    parser.add_argument("jobs", metavar="JOBS", help="a CSV or JSON Lines file, or - for standard input")
    parser.add_argument("--topic", help="the topic of rows that have none")
    parser.add_argument("--ignore", action="append", default=[], metavar="COLUMN", help="skip this column")
    parser.add_argument("--encoding", type=_encoding, help="such as windows-1252 (default: UTF-8 or UTF-16)")
    parser.add_argument("--timezone", type=_zone, help="that of times without an offset, such as Europe/Berlin or UTC")
    order = parser.add_mutually_exclusive_group()
    order.add_argument("--day-first", action="store_const", const=True, help="01/02/2030 is 1 February")
    order.add_argument("--month-first", action="store_const", const=False, dest="day_first", help="it is 2 January")
    output.add_json_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    try:
        with open_queue(arguments, write=True) as db, _seekable(arguments.jobs) as file:
            count = _import(db, file, arguments)
    except BadRow as error:
        source = "Standard input" if arguments.jobs == "-" else arguments.jobs
        raise admin.AdminError(f"{source}, {str(error).removesuffix('.')}. Nothing was enqueued.") from None
    except KeyboardInterrupt:
        output.note("The import was interrupted. Nothing was enqueued.")
        raise
    print(output.as_json({"imported": count}) if arguments.json else f"Imported {output.counted(count, 'job')}.")
    return 0


@contextmanager
def _seekable(path: str) -> Iterator[BinaryIO]:
    """A pipe is copied to a temporary file first, so that a slow writer does not prolong the transaction."""
    with ExitStack() as stack:
        try:
            file = sys.stdin.buffer if path == "-" else stack.enter_context(open(path, "rb"))
        except OSError as error:
            raise admin.AdminError(f"{path}: {error.strerror}.") from None
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode) or file.tell():  # Windows calls a pipe seekable.
            pipe, file = file, stack.enter_context(tempfile.TemporaryFile())
            shutil.copyfileobj(pipe, file)
            file.seek(0)
        yield file


def _import(db: admin.Database, file: BinaryIO, arguments: argparse.Namespace) -> int:
    text = decode(file, arguments.encoding)
    rows = read_rows(text, partial(_column, tuple(map(_letters, arguments.ignore))))
    count = 0
    notes: Counter[str] = Counter()
    group_ends: dict[tuple[object, object], tuple[int, str]] = {}
    with text, output.progress_bar("Importing", os.fstat(file.fileno()).st_size) as show, all_or_nothing(db):
        for count, (line, row) in enumerate(rows, 1):
            job = _job(line, row, arguments)
            if not db.is_local and _move_behind_group(job, group_ends):
                notes["The time of sending of {jobs} was moved, to keep the order of {their} group."] += 1
            if not db.is_local and job.get("value_type") == "json" and isinstance(job["value"], bytes):
                notes["The JSON of {jobs} is not UTF-8, so MongoDB stores it as text."] += 1
            if isinstance(end := job.get("delete_at"), int) and end <= admin.now_ms():
                notes["The lifetime of {jobs} has ended, so {they} will not run."] += 1
            _insert(db, line, job)
            if count % 100 == 0:
                show(file.tell())
    for note in notes.items():
        output.note(admin.sentence(*note))
    return count


def _move_behind_group(job: dict[str, object], ends: dict[tuple[object, object], tuple[int, str]]) -> bool:
    """MongoDB orders the copies in a group by time and id. Make that the order of the file, and report a change."""
    sent, id, group = job.get("timestamp"), str(job.get("id", "")), (job["topic"], job.get("group"))
    if not isinstance(sent, int) or "group" not in job or "reason" in job:
        return False
    last_sent, last_id = ends.get(group, (sent, id))
    job["timestamp"], _ = ends[group] = max(sent, last_sent + (id < last_id)), id
    return job["timestamp"] != sent


def _letters(heading: str) -> str:
    return re.sub(r"[\W_]", "", heading.lower()) or heading.strip()


@lru_cache(maxsize=256)
def _column(ignored: tuple[str, ...], heading: str) -> str | None:
    """Return the column that a heading means. "Deliver at" and "deliverAt" are deliver_at."""
    known = {_letters(name): name for name in _COLUMNS}
    letters = _letters(heading)
    if letters in ignored:
        return None
    if letters in known:
        return known[letters]
    if letters == "steps":
        raise ValueError(
            "An import cannot restore steps and signals, so the job would run its recorded steps again. Let it finish"
            " in its old queue, or add --ignore steps to start it from the beginning."
        )
    if exported := next((name for name in _EXPORTED if _letters(name) == letters), None):
        return exported
    near = difflib.get_close_matches(letters, known, 1)
    advice = f"Rename it to {known[near[0]]}" if near else "See --help for the columns. Rename it"
    advice += f", or skip it with --ignore {admin.quoted(heading.strip(), 60)}."
    raise ValueError(f"The column is unknown. {advice} {USE_EXPORT if letters == 'seq' else ''}".rstrip())


def _job(line: int, row: dict[str, object], arguments: argparse.Namespace) -> dict[str, object]:
    """Return the columns that a row sets. The value stays exactly as it is."""
    job = {"topic": arguments.topic}
    value_type = row.get("value_type") or None
    for name, cell in row.items():
        try:
            if name in _EXPORTED and not value_type:
                raise ValueError(f"The column needs a value_type. Skip it with --ignore {name}. {USE_EXPORT}")
            if name == "value" and value_type:
                job[name] = typed_values.decode(cell, value_type)
                continue
            if isinstance(cell, int) and not -(2**63) <= cell < 2**63:
                raise ValueError("The number does not fit 64 bits. Put it in quotes.")
            if name == "options" and isinstance(cell, str):
                cells.check_options(cell, arguments.timezone)
            if name in _TIMES and isinstance(cell, str) and re.match(r"\s*\d{4}-", cell):  # A copy may be edited too.
                job[name] = cells.imported_moment(cell.strip(), arguments.timezone, arguments.day_first)
            elif "timestamp" in row and (cell not in (None, "") or name == "msg"):  # A copy stays as it is.
                job[name] = typed_values.unwrapped(cell)
            elif name == "value" or isinstance(cell, Json):
                job[name] = cell
            elif name == "deliver_at" and cell is not None and (text := str(cell).strip()):
                job[name] = cells.imported_moment(text, arguments.timezone, arguments.day_first)
            elif isinstance(cell, str):
                if text := cell.strip():
                    job[name] = cells.number(text) if name in _NUMBERS else text.lower() if name in _KEYWORDS else text
            elif cell is not None:
                job[name] = cell
        except ValueError as error:
            raise BadRow(line, name, error) from None
    if not isinstance(job["topic"], str | bytes) or isinstance(job["topic"], Json):
        raise BadRow(line, "topic", "The row needs a topic, as text. Give it one, or use --topic.")
    state, reason = job.pop("state", "ready"), job.pop("reason", None)
    if state not in admin.STATES:
        raise BadRow(line, "state", f"The state must be one of {', '.join(admin.STATES)}.")
    if state == "dead":  # A reason is what makes a copy a dead letter.
        job["reason"] = reason or "unknown error"
    return job


def _insert(db: admin.Database, line: int, job: dict[str, object]) -> None:
    value_type = job.pop("value_type", None)
    names = '", "'.join(job)
    marks = ", ".join([_mark(cell, value_type if name == "value" else None) for name, cell in job.items()])
    try:
        db.change(f'INSERT INTO msg_jobs("{names}") VALUES ({marks})', *job.values())
    except admin.AdminError as error:
        reason = str(error).removeprefix(f"{db.name}: ")
        column = _blamed(reason, job)
        advice = ". To import the jobs without it, add --ignore extra" if column == "extra" else ""
        raise BadRow(line, column, reason.removeprefix("INVALID: ") + advice) from None


def _mark(cell: object, value_type: object) -> str:
    """Return the SQL that gives a bound cell its type."""
    mark = "CAST(? AS TEXT)" if isinstance(cell, bytes) and value_type != "blob" else "?"
    return f"json({mark})" if value_type == "json" or (isinstance(cell, Json) and not value_type) else mark


def _blamed(reason: str, job: dict[str, object]) -> str | None:
    """Return the column that an error of the extension names first."""
    if reason == "malformed JSON":
        return "value"
    if reason.startswith("TOOBIG") and "outbox" not in reason:
        return max(job, key=lambda name: len(str(job[name])))
    words = re.findall(r"\w+", reason.replace("unknown option", "options"))
    return next((word for word in words if word in job), "options" if "options" in job else None)


def _encoding(name: str) -> str:
    try:
        "".encode(name)
    except LookupError:
        raise argparse.ArgumentTypeError(f"{name!r} is not an encoding such as windows-1252") from None
    return name


def _zone(name: str) -> tzinfo:
    try:
        return UTC if name.upper() == "UTC" else ZoneInfo(name)  # A machine may have no files of time zones.
    except (KeyError, ValueError, OSError):
        raise argparse.ArgumentTypeError(f"{name!r} is not a time zone such as Europe/Berlin") from None
