"""Times, durations and values as an operator reads and types them."""

import base64
import math
import re
import sys
import time
from collections.abc import Callable
from datetime import datetime
from typing import Any

from .._client.options import duration_ms
from .._client.redaction import redact, redacted_start
from .database import AdminError

_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000))
_PRECISIONS = ((1000, 1), (10_000, 100), (3_600_000, 1000), (86_400_000, 60_000), (math.inf, 3_600_000))
# These are the control characters, line separators, overrides of the text's direction, and undecoded bytes.
_UNPRINTABLE = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_ESCAPES = {"\n": r"\n", "\r": r"\r", "\t": r"\t"}


def now_ms() -> int:
    return round(time.time() * 1000)


def format_time(ms: float | None) -> str:
    """Return the local time, such as '2030-01-31 09:00:00', or '' for None."""
    if ms is None:
        return ""
    try:
        return datetime.fromtimestamp(ms / 1000).isoformat(" ", "seconds")
    except (OverflowError, OSError, ValueError):
        return str(ms)


def format_duration(ms: float | None, rounded: Callable[[float], int] = math.floor) -> str:
    """Return the two largest units, such as '250ms', '1.5s', '3m 20s' or '2d', or '' for None."""
    if ms is None:
        return ""
    precision = next(size for below, size in _PRECISIONS if ms < below)
    ms = rounded(ms / precision) * precision
    if ms < 1000:
        return f"{ms}ms"
    if ms < 60_000:
        return f"{ms / 1000:g}s"
    i = next(i for i, (_, size) in enumerate(_UNITS) if ms >= size)
    (unit, size), (small_unit, small_size) = _UNITS[i : i + 2]
    rest = ms % size // small_size
    return f"{ms // size}{unit}" + (f" {rest}{small_unit}" if rest else "")


def format_ago(ms: float | None) -> str:
    """Return a time relative to now, such as '3m 20s ago' or 'in 2h', or '' for None."""
    if ms is None:
        return ""
    age = now_ms() - ms
    if abs(age) < 1000:
        return "now"
    return f"{format_duration(age)} ago" if age > 0 else f"in {format_duration(-age)}"


def printable(text: str, *, multiline: bool = False) -> str:
    """Show control characters and bytes that are not UTF-8 as escapes. `multiline` keeps newlines and tabs."""

    def escape(match: re.Match[str]) -> str:
        character, code = match[0], ord(match[0])
        if multiline and character in "\n\t":
            return character
        if code < 0x100 or 0xDC80 <= code <= 0xDCFF:
            return _ESCAPES.get(character, f"\\x{code & 0xFF:02x}")
        return f"\\u{code:04x}"

    return _UNPRINTABLE.sub(escape, text.replace("\r\n", "\n") if multiline else text)


def format_value(value: object, limit: int | None = None, *, multiline: bool = False) -> str:
    """Return any SQL value as printable text without passwords, cut to `limit` characters. HTML must escape it."""
    if value is None:
        return ""
    if isinstance(value, bytes):
        text = f"x'{redacted_start(value, limit or sys.maxsize).hex()}'"
    else:
        text = redact(str(value)) if limit is None else redacted_start(str(value), limit + 1)
        text = printable(text, multiline=multiline)
    return text if limit is None or len(text) <= limit else text[: limit - 1] + "…"


def quoted(text: str, limit: int = 80) -> str:
    """Return the start of a user's text in quotes, as a message repeats it."""
    start = redacted_start(text, limit + 1)
    return repr(start if len(start) <= limit else start[:limit] + "…")


def json_value(value: object) -> Any:
    """Return rows or a value in a form that is valid JSON. A blob becomes {"$binary": base64}, as in SQL."""
    if isinstance(value, dict):
        return {name: json_value(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [json_value(each) for each in value]
    if isinstance(value, bytes):
        return {"$binary": base64.b64encode(value).decode()}
    if isinstance(value, str):
        return re.sub("[\ud800-\udfff]", "\ufffd", value)
    return str(value) if isinstance(value, float) and not math.isfinite(value) else value


def parse_duration(text: str) -> int:
    """Return the milliseconds of a duration with units, such as '90s' or '1d'."""
    try:
        if re.search("[a-z]", text):  # A number needs a unit.
            return duration_ms("duration", text)
    except ValueError:
        pass
    raise AdminError(f"{quoted(text)} is not a duration. Give one such as 30s, 15m, 2h or 1d.")


def parse_time(text: str) -> int:
    """Return the time that is a duration such as '1d' ago, or that of an ISO date, in local time by default."""
    try:
        if re.match(r"\s*\d{4}-", text):
            return round(datetime.fromisoformat(re.sub("z$", "Z", text.strip())).timestamp() * 1000)
        return now_ms() - parse_duration(text)
    except (AdminError, ValueError, OverflowError, OSError):
        raise AdminError(
            f"{quoted(text)} is not a time. Give a duration such as 15m or 1d, or a date such as 2030-01-31 09:00."
        ) from None
