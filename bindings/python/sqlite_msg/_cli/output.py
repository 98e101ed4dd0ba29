"""Tables, JSON, notes and progress bars. Only JSON shows the passwords in users' text."""

import argparse
import json
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from typing import TYPE_CHECKING

from .. import _admin as admin

if TYPE_CHECKING:
    from rich.table import Table

Cells = Mapping[str, object]
# These columns may wrap on a terminal. No other column is ever wrapped or cut.
_WRAPPING = ("topic", "task", "name", "value", "call", "result", "error", "advice", "serves", "running", "patterns")


def add_json_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--json", action="store_true", help="print JSON, with times in milliseconds")


def uses_rich() -> bool:
    return sys.stdout.isatty() and find_spec("rich") is not None


def note(text: str) -> None:
    """Print one line on stderr."""
    print(f"sqlite-msg: {admin.format_value(text)}", file=sys.stderr)


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def time_cell(ms: int | None) -> str:
    """A terminal is narrow and is read at once, whereas a file is read later."""
    return admin.format_ago(ms) if sys.stdout.isatty() else admin.format_time(ms)


def as_json(value: object) -> str:
    """Return one line of ASCII, in which control characters are therefore escaped."""
    return json.dumps(admin.json_value(value))


def print_json_rows(rows: Iterable[object]) -> None:
    """Print an array with one row on each line, without keeping the rows in memory."""
    started = False
    for row in rows:
        print(",\n" if started else "[\n", as_json(row), end="")
        started = True
    print("\n]" if started else "[]")


def print_table(rows: Sequence[Cells], empty: str) -> None:
    if not rows:
        print(empty)
    elif uses_rich():
        from rich.console import Console

        Console().print(rich_table(rows), crop=False)
    else:
        lines = [[name.upper() for name in rows[0]]]
        lines += [[admin.format_value(cell) or "-" for cell in row.values()] for row in rows]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        for line in lines:
            print("  ".join(map(str.ljust, line, widths)).rstrip())


def rich_table(rows: Sequence[Cells]) -> Table:
    """Return a table without the columns that are empty in every row."""
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False, collapse_padding=True, header_style="bold cyan")
    columns = []
    for name in rows[0]:
        cells = [Text(admin.format_value(row[name])) for row in rows]
        if not any(cells):
            continue
        width = max(len(name), *(cell.cell_len for cell in cells))
        wraps = name in _WRAPPING and width > 12
        is_number = name not in _WRAPPING and any(isinstance(row[name], int | float) for row in rows)
        table.add_column(
            name.upper(),
            justify="right" if is_number else "left",
            overflow="fold",
            no_wrap=not wraps,
            min_width=8 if wraps else width,
        )
        columns.append(cells)
    for line in zip(*columns, strict=True):
        table.add_row(*line)
    return table


@contextmanager
def progress_bar(label: str, total: int) -> Iterator[Callable[[int], object]]:
    """Yield a function that takes the amount that is done. The bar appears only on a terminal."""
    if not sys.stderr.isatty() or find_spec("rich") is None:
        yield lambda done: None
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True, redirect_stdout=False) as bar:
        task = bar.add_task(label, total=total)
        yield lambda done: bar.update(task, completed=done)
