"""Reading jobs and runs newest first, in pages of bounded cost that a position continues."""

import re
import time
from collections.abc import Generator
from contextlib import closing
from dataclasses import dataclass

from .._client.redaction import redacted_start
from .calls import TASK, format_call
from .database import AdminError, Database, Row
from .error_groups import error_group
from .filters import OUTCOMES, Filter, Terms, job_terms, run_terms, where

SCAN_LIMIT = 10_000  # A page ends after this many rows that do not match, unless it has a time limit instead.
SORT_LIMIT = 2000

JOB_COLUMNS = (
    'value, attempts, priority, deliver_at, owner, since, until, key, "group", part_of, wait_for, event_id, event_topic'
)
RUN_COLUMNS = (
    f"topic, outcome, value, result, error, {TASK} AS task, attempt, node, sent_at, started_at, finished_at,"
    " finished_at - started_at AS duration_ms"
)
_END = 2**62  # This comes after every seq and time.

# A scan yields a time, the position after a row, and that row if it matches. The rows that do not match
# let the reader stop in time.
Scan = Generator[tuple[int, str, Row | None]]


@dataclass(frozen=True)
class Page:
    """Rows, and the `after` of the next page or None. A short or empty page can have a next one."""

    rows: list[Row]
    next: str | None = None
    reached: int | None = None  # With a next page, this is the time of the oldest row that was read.


def scan_jobs(
    db: Database,
    which: Filter,
    after: str | None,
    columns: str = JOB_COLUMNS,
    *,
    page_size: int | None = None,
    sparse: bool = False,
) -> Scan:
    """`page_size` says how many rows the reader expects to need. For `sparse`, see _sample()."""
    match = parse_position(after, "([0-9]{1,18})-([0-9a-f]{24})")
    last = (int(match[1]), match[2]) if match else (_END, "")
    stored, scanned = job_terms(db, which)
    # The plus sign keeps the position from the store, which then sorts what its indexes find. A parameter with <=
    # would keep the LIMIT from the store.
    bound = "+seq < ?" if _are_few(db, stored) else "seq < ?"
    matches, values = where(scanned)

    def read(terms: Terms, limit: str) -> Generator[tuple[int, str, Row | None], None, int]:
        """Yield the jobs after the last one, and return how many rows the query had."""
        nonlocal last
        start, count = last, 0
        condition, parameters = where({**stored, bound: start[0] + 1, **terms})
        sql = (
            f"SELECT id, seq, topic, state, reason AS error, timestamp AS sent_at, {TASK} AS task, {columns},"
            f" {matches} AS matches FROM msg_jobs WHERE {condition} ORDER BY seq DESC {limit}"
        )
        with closing(db.stream(sql, *values, *parameters)) as rows:
            for row in rows:
                count += 1
                # On MongoDB two jobs can have the same seq, and then come in the order of their ids.
                if (row["seq"], row["id"]) < start:
                    last = row["seq"], row["id"]
                    yield row["sent_at"], f"{row['seq']}-{row['id']}", if_matching(row, which)
        return count

    # Without a LIMIT, MongoDB sends up to 16 MB at a time. The further rows are the one at the position, and the one
    # that shows whether there is a next page.
    if page_size and not db.is_local and which.search is None and which.ids is None:
        if (yield from read({}, f"LIMIT {page_size + 2}")) < page_size + 2:
            return
    yield from read(_sample(which, "seq", sparse), "")


def scan_runs(db: Database, which: Filter, after: str | None, *, sparse: bool = False) -> Scan:
    # Runs of the same millisecond have a stable order only within one outcome. A position is therefore
    # a time, and for each outcome the number of that time's runs that were read.
    match = parse_position(after, "([0-9]{1,18})" + "-([0-9]{1,9})" * len(OUTCOMES))
    at, *counts = map(int, match.groups()) if match else (_END,)
    stored, scanned = run_terms(db, which)
    stored["finished_at <= ?"] = at if which.until is None else min(at, which.until - 1)
    stored |= _sample(which, "finished_at", sparse)
    (condition, parameters), (matches, values) = where(stored), where(scanned)
    sql = f"SELECT id, {RUN_COLUMNS}, {matches} AS matches FROM msg_runs WHERE {condition} ORDER BY finished_at DESC"
    to_skip = list(counts)
    with closing(db.stream(sql, *values, *parameters)) as rows:
        for row in rows:
            if row["finished_at"] != at:
                at, counts, to_skip = row["finished_at"], [0] * len(OUTCOMES), [0] * len(OUTCOMES)
            outcome = OUTCOMES.index(row["outcome"])
            if to_skip[outcome]:
                to_skip[outcome] -= 1
                continue
            counts[outcome] += 1
            yield at, "-".join(map(str, (at, *counts))), if_matching(row, which)


def read_page(scan: Scan, limit: int, cut: int | None = None, seconds: float | None = None) -> Page:
    """Return up to `limit` rows, and close the scan. `cut` shortens values, results and errors to that length."""
    rows: list[Row] = []
    last, reached, started = None, None, 0.0
    with closing(scan):
        for read, (at, position, row) in enumerate(scan):
            started = started or time.monotonic()  # Finding the position does not count, so each page gets further.
            is_over = read - len(rows) >= SCAN_LIMIT if seconds is None else time.monotonic() - started >= seconds
            if (last and is_over) or (row and len(rows) == limit):
                return Page(rows, last, reached)
            if row:
                rows.append(shortened({**row, "call": format_call(row)} if "value" in row else row, cut))
            last, reached = position, at
    return Page(rows)


def shortened(row: Row, length: int | None) -> Row:
    """Keep one character more than is shown, so that format_value() marks a text as cut."""
    if length is None:
        return row
    short = dict(row)
    for name in "value", "call", "result", "error":
        if isinstance(row.get(name), str | bytes):
            short[name] = redacted_start(row[name], length + 1)
    return short


def parse_position(after: str | None, form: str) -> re.Match[str] | None:
    match = re.fullmatch(form, after or "")
    if after and not match:
        raise AdminError("The position in the list is not valid. Start again from the first page.")
    return match


def _sample(which: Filter, order: str, sparse: bool) -> Terms:
    """SQLite passes over rows much faster than Python, so a search gets only a fixed sample of the other rows.

    So does a `sparse` scan. Its pages can take fifty times as long, which suits a reader that goes on to the next one.
    """
    return {f"(matches OR id GLOB '*00' OR {order} % 61 = 0)": ()} if sparse or which.search is not None else {}


def if_matching(row: Row, which: Filter) -> Row | None:
    matches = row.pop("matches") and (which.error_groups is None or error_group(row) in which.error_groups)
    return row if matches else None


def _are_few(db: Database, terms: Terms) -> bool:
    """Tell whether the local indexes find so few jobs that sorting them beats reading back from the newest."""
    indexed = {term: value for term, value in terms.items() if not term.startswith("timestamp")}
    condition, parameters = where(indexed)
    if not parameters or not db.is_local:
        return False
    return db.value(f"SELECT 1 FROM msg_jobs WHERE {condition} LIMIT 1 OFFSET {SORT_LIMIT}", *parameters) is None
