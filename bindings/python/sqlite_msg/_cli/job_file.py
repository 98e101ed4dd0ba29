"""Reading the rows of a CSV or JSON Lines file, whatever its encoding, separator and line ends."""

import codecs
import csv
import io
import json
import re
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import BinaryIO, NoReturn, TextIO

from .._admin import quoted

# A row is the number of its first line, and its cells by the names that `Namer` gave to their columns.
Row = tuple[int, dict[str, object]]
# It returns the column that a heading means, or None to skip it. It raises ValueError for an unknown one.
Namer = Callable[[str], str | None]

MAX_CELL = 2**24  # No message on MongoDB can have more characters.
_MAX_LINE = 4 * MAX_CELL  # This leaves room for escapes and other cells.
_TOO_LONG = f"A cell may have at most {MAX_CELL:,} characters. Store larger data elsewhere, and import where it is."
USE_EXPORT = "To copy jobs from a queue, use sqlite-msg export instead of jobs --json."
_SEPARATORS = ",;\t|"
_HEADER_WITHIN_LINES = 100
_TOTALS = re.compile(r"(Grand |Sub)?[Tt]otals?:|(Grand [Tt]|Subt|T)otals?|(GRAND )?TOTALS?:?|(Sum|Summe|Gesamt):?")
UNDECODABLE = re.compile("[\ud800-\udfff]")
codecs.register_error("sqlite_msg.mark", lambda error: ("\udcff", getattr(error, "end", 0)))


class BadRow(Exception):
    """The file cannot be imported. The text says where and why."""

    def __init__(self, line: int, column: str | int | None, reason: object) -> None:
        super().__init__(f"line {line}{'' if column is None else f', column {column}'}: {reason}")


class Json(str):
    """The text of a JSON object, array or boolean, exactly as the file has it."""


def decode(file: BinaryIO, encoding: str | None) -> TextIO:
    """Return the text of a seekable file. Bytes that cannot be decoded become lone surrogates."""
    start = file.read(1024)
    file.seek(0)
    if start.startswith((b"PK\3\4", b"\xd0\xcf\x11\xe0", b"\x1f\x8b", b"SQLite format 3\0")):
        raise BadRow(1, None, "This is a workbook, an archive or a database. Save the jobs as CSV or JSON Lines.")
    if start.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        encoding = "utf-32"
    elif start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        encoding = "utf-16"
    elif start.startswith(codecs.BOM_UTF8):
        encoding = "utf-8-sig"
    elif not encoding and 0 in start[:2]:
        encoding = "utf-16-be" if start[0] == 0 else "utf-16-le"
    return io.TextIOWrapper(file, encoding or "utf-8", "sqlite_msg.mark", newline="")


def read_rows(text: TextIO, name_of: Namer) -> Iterator[Row]:
    """Yield the rows that are not empty. The content decides between CSV and JSON Lines."""
    csv.field_size_limit(MAX_CELL)
    lines = _lines(text)
    head = list(islice(lines, _HEADER_WITHIN_LINES))
    start = "".join(line[:100] for line in head).lstrip()
    if not start:
        raise BadRow(1, None, "The file is empty.")
    if re.match(r"\[\s*[{\]]", start):
        advice = f"Write one object on each line, for example with jq -c '.[]'. {USE_EXPORT}"
        raise BadRow(1, None, f"This is one JSON array. {advice}")
    if start[0] != "{" and (header := _find_header(head)):
        rows = _csv_rows(head, lines, *header, name_of)
    elif any(line.lstrip().startswith("{") for line in head):
        rows = _json_rows(chain(head, lines), name_of)
    else:
        raise BadRow(1, None, "The file has no header. Add a line that names the columns, such as topic,value.")
    for line, cells in rows:
        for name, cell in cells.items():
            if isinstance(cell, str) and len(cell) > MAX_CELL and "value_type" not in cells:
                raise BadRow(line, name, _TOO_LONG)
            if isinstance(cell, str) and not cell.isascii() and UNDECODABLE.search(cell):
                advice = "Save the file as UTF-8, or name its encoding, as in --encoding windows-1252."
                raise BadRow(line, name, f"The text is not valid {text.encoding.upper()}. {advice}")
        yield line, cells


def _lines(text: TextIO) -> Iterator[str]:
    """Yield the lines, and refuse one that is too long without reading the rest of it."""
    for number, line in enumerate(iter(lambda: text.readline(_MAX_LINE + 1), ""), 1):
        if len(line) > _MAX_LINE and line.startswith('{"value_type":'):  # An exported job may have any size.
            line += "" if line.endswith(("\n", "\r")) else text.readline()
        elif len(line) > _MAX_LINE:
            raise BadRow(number, None, f"The line has more than {_MAX_LINE:,} characters. {_TOO_LONG}")
        yield line


def _names(line: int, headings: list[str], name_of: Namer) -> list[str | None]:
    names: list[str | None] = []
    for heading in headings:
        try:
            name = name_of(heading) if heading.strip() else None
        except ValueError as error:
            raise BadRow(line, quoted(heading, 60), error) from None
        if name and name in names:
            raise BadRow(line, name, "The column appears twice. Remove one of them.")
        names.append(name)
    if "value" not in names:
        raise BadRow(line, "value", "The column is missing. Add it, even if it stays empty.")
    return names


def _json_rows(lines: Iterator[str], name_of: Namer) -> Iterator[Row]:
    for line, text in enumerate(lines, 1):
        if not (text := text.lstrip("\ufeff").rstrip()):
            continue
        try:
            members = list(_members(text))
        except json.JSONDecodeError as error:
            raise BadRow(line, error.pos + 1, f"The line is not a JSON object: {error.msg}.") from None
        except (ValueError, RecursionError) as error:
            raise BadRow(line, None, f"The line cannot be read: {error}.") from None
        names = _names(line, [key.strip() or '""' for key, _ in members], name_of)
        yield line, {name: cell for name, (_, cell) in zip(names, members, strict=True) if name}


def _members(text: str) -> Iterator[tuple[str, object]]:
    """Yield the members of a JSON object. Nested ones stay text, so that their numbers keep every digit."""
    if not isinstance(_DECODER.decode(text), dict):
        raise json.JSONDecodeError("Expecting '{'", text, 0)
    end = 0
    while (start := text.find('"', end)) >= 0:
        key, end = _DECODER.raw_decode(text, start)
        start = text.index(":", end) + 1
        while text[start].isspace():
            start += 1
        cell, end = _DECODER.raw_decode(text, start)
        yield key, Json(text[start:end]) if isinstance(cell, dict | list | bool) else cell


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number in JSON")


_DECODER = json.JSONDecoder(parse_constant=_refuse_constant)


def _csv_rows(head: list[str], rest: Iterator[str], above: int, separator: str, name_of: Namer) -> Iterator[Row]:
    # The space in "mail, hello" is part of the value, unless the header is written in that way too.
    spaced = f"{separator} " in head[above] and not re.search(rf"[{separator}]\S| [{separator}]", head[above])
    records = _records(chain(head[above:], rest), above, separator, spaced)
    line, headings = next(records)
    names = _names(line, headings, name_of)
    needed = max(index for index, name in enumerate(names) if name in ("topic", "value"))
    for line, title in enumerate(head[:above], 1):
        cells = _split(title[:MAX_CELL], separator)
        job = {name: cell for name, cell in zip(names, cells, strict=False) if name and cell.strip()}
        if len(cells) == len(names) and re.fullmatch(r"[a-z][\w.-]*", job.get("topic", "")) and "value" in job:
            raise BadRow(line, "topic", "This looks like a job above the header. Move it down, or remove it.")
    for line, cells in records:
        if not any(map(str.strip, cells)):
            continue
        if len(cells) > 1 and [cells[0].lstrip("\ufeff"), *cells[1:]] == headings:
            continue  # Files that were joined repeat their header.
        if _TOTALS.fullmatch(cells[0].strip()) and names[0] != "value" and not _has_letters(cells[1:]):
            raise BadRow(line, names[0] or 1, "This looks like a row of totals. Remove it.")
        if len(cells) <= needed:
            raise BadRow(line, names[needed], f"The row ends before this column. The separator is {separator!r}.")
        for index, cell in enumerate(cells):
            if cell.strip() and not (index < len(headings) and headings[index].strip()):
                advice = f"Name the column, or put quotes around text that contains {separator!r}."
                raise BadRow(line, index + 1, f"The header has no name for {quoted(cell, 60)}. {advice}")
        named = zip(names, cells, strict=False)
        yield line, {name: cell if name == "value" else _unquoted(cell) for name, cell in named if name}


def _unquoted(cell: str) -> str:
    """Remove the quotes that the CSV reader has kept because a space stands before them."""
    found = re.fullmatch(r'\s+"([^"]*(?:""[^"]*)*)"\s*', cell)
    return found[1].replace('""', '"') if found else cell


def _has_letters(cells: list[str]) -> bool:
    return any(map(str.isalpha, "".join(cells)))


def _find_header(head: list[str]) -> tuple[int, str] | None:
    """Return the number of lines above the header, and the separator. A title may mention one column."""
    for wanted in ({"topic", "value"}, {"topic"}, {"value"}):
        for index, line in enumerate(head):
            for separator in _SEPARATORS:
                if wanted <= {cell.strip().lower() for cell in _split(line[:10_000], separator)}:
                    return index, separator
    return None


def _split(line: str, separator: str) -> list[str]:
    return next(csv.reader([line.replace("\0", "")], delimiter=separator, skipinitialspace=True), [])


def _records(lines: Iterator[str], before: int, separator: str, spaced: bool) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line number and the cells of each record, which may span lines."""
    taken: list[str] = []

    def take() -> Iterator[str]:
        for line in lines:
            taken.append(line)
            yield line

    try:
        for cells in csv.reader(take(), delimiter=separator, skipinitialspace=spaced, strict=True):
            yield before + 1, cells
            before += len(taken)
            taken.clear()
    except csv.Error as error:
        if "field limit" in str(error):
            advice = " Or add the closing quote, if it is missing." if len(taken) > 1 else ""
            raise BadRow(before + 1, None, _TOO_LONG + advice) from None
        text, column, end = "".join(taken), 1, 0
        cell = re.compile(rf'(?: *"[^"]*(?:""[^"]*)*"|(?! *")[^{separator}]*)[{separator}]')
        while found := cell.match(text, end):
            column, end = column + 1, found.end()
        raise BadRow(before + 1, column, f'The quotes do not match ({error}). Inside quotes, write " as "".') from None
