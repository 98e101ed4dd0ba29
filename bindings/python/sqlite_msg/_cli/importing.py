"""The subcommand `import`, which enqueues all rows of a file in one transaction."""

import argparse
import difflib
import os
import re
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timezone
from functools import lru_cache, partial
from typing import BinaryIO
from zoneinfo import ZoneInfo

from .. import _admin as admin
from . import cells, open_queue, output
from .job_file import MAX_CELL, BadRow, Json, decode, read_rows
from .sending import all_or_nothing

_NUMBERS = ("priority", "delay_ms", "ttl_ms", "max_attempts", "delete_after_processing_ms")
_KEYWORDS = ("on_duplicate", "on_failure")
_COLUMNS = (
    *("topic", "value", "deliver_at", "key", "group", "part_of", "wait_for", "id", "options", *_NUMBERS, *_KEYWORDS),
    *("timing_out", "recipient", "recipients", "msg", "map", "additional", "in_answer_to", "delete_after_processing"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = f"The columns are {', '.join(_COLUMNS)}. A cell may have {MAX_CELL:,} characters."
    parser.add_argument("jobs", metavar="JOBS", help="a CSV or JSON Lines file, or - for standard input")
    parser.add_argument("--topic", help="the topic of rows that have none")
    parser.add_argument("--ignore", action="append", default=[], metavar="COLUMN", help="skip this column")
    parser.add_argument("--encoding", type=_encoding, help="such as windows-1252 (default: UTF-8 or UTF-16)")
    parser.add_argument("--timezone", type=_zone, default=timezone.utc, help="such as Europe/Berlin (default: UTC)")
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
    with output.progress_bar("Importing", os.fstat(file.fileno()).st_size) as show, all_or_nothing(db):
        for count, (line, row) in enumerate(rows, 1):
            _insert(db, line, _job(line, row, arguments))
            if count % 100 == 0:
                show(file.tell())
    return count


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
    near = difflib.get_close_matches(letters, known, 1)
    advice = f"Rename it to {known[near[0]]}" if near else "See --help for the columns. Rename it"
    raise ValueError(f"The column is unknown. {advice}, or skip it with --ignore {heading.strip()[:60]!r}.")


def _job(line: int, row: dict[str, object], arguments: argparse.Namespace) -> dict[str, object]:
    """Return the columns that a row sets. The value stays exactly as it is."""
    job = {"topic": arguments.topic}
    for name, cell in row.items():
        try:
            if isinstance(cell, int) and not -(2**63) <= cell < 2**63:
                raise ValueError("The number does not fit 64 bits. Put it in quotes.")
            if name == "options" and isinstance(cell, str):
                cells.check_options(cell)
            if name == "value" or isinstance(cell, Json):
                job[name] = cell
            elif name == "deliver_at" and cell is not None and (text := str(cell).strip()):
                job[name] = cells.moment(text, arguments.timezone, arguments.day_first)
            elif isinstance(cell, str):
                if text := cell.strip():
                    job[name] = cells.number(text) if name in _NUMBERS else text.lower() if name in _KEYWORDS else text
            elif cell is not None:
                job[name] = cell
        except ValueError as error:
            raise BadRow(line, name, error) from None
    if not isinstance(job["topic"], str) or isinstance(job["topic"], Json):
        raise BadRow(line, "topic", "The row needs a topic, as text. Give it one, or use --topic.")
    return job


def _insert(db: admin.Database, line: int, job: dict[str, object]) -> None:
    names = '", "'.join(job)
    marks = ", ".join(["json(?)" if isinstance(cell, Json) else "?" for cell in job.values()])
    try:
        db.change(f'INSERT INTO msg_jobs("{names}") VALUES ({marks})', *job.values())
    except admin.AdminError as error:
        reason = str(error).removeprefix(f"{db.name}: ")
        raise BadRow(line, _blamed(reason, job), reason.removeprefix("INVALID: ")) from None


def _blamed(reason: str, job: dict[str, object]) -> str | None:
    """Return the column that an error of the extension names first."""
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


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise argparse.ArgumentTypeError(f"{name!r} is not a time zone such as Europe/Berlin") from None
