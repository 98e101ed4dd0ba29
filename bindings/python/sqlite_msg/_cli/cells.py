"""Numbers and dates as people and spreadsheets write them, in the forms that the extension reads."""

import calendar
import json
import re
from datetime import UTC, datetime, tzinfo

from .._admin import quoted

_NUMBER = re.compile(r"[-+]?[0-9.,]+(e[-+]?[0-9]+)?", re.IGNORECASE)
_TIME = re.compile(
    r"(?P<date>.+?)(?:(?:T|,? +)(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?"
    r" *(?P<half>[AP]M)? *(?P<zone>Z|UTC|GMT|[-+]\d\d(?::?\d\d)?)?)?",
    re.IGNORECASE,
)
# With the day or the month first, the century would stand in the month's place, so no such date is misread.
_COMPACT = re.compile(r"(20\d\d)(\d\d)(\d\d)(?:[T ]?(\d\d)(\d\d)(\d\d)?(Z|[-+][\d:]+)?)?", re.IGNORECASE)
_MONTHS = {
    name.lower(): number
    for names in (calendar.month_name, calendar.month_abbr)
    for number, name in enumerate(names)
    if name
}


def number(text: str) -> str:
    """Remove thousands separators from a whole number or a duration, and read a decimal comma."""
    if re.fullmatch(r"-?[1-9]\d{0,2}[.,]\d{3}", text):
        raise ValueError(f"{text!r} is ambiguous. Write the number without a thousands separator or decimals.")
    if grouped := re.fullmatch(r"(-?[1-9]\d{0,2}([.,'’\s])\d{3}(?:\2\d{3})*)(?:(?!\2)[.,]0+)?", text):
        return grouped[1].replace(grouped[2], "")
    return re.sub(r"^(-?\d+),(\d\d?)(?!\d)", r"\1.\2", text)


def moment(text: str, zone: tzinfo | None, day_first: bool | None = None) -> int:
    """Return a date or time as milliseconds since 1970. `zone`, or local time, applies if the text has no offset."""
    if len(text) >= 100:
        raise ValueError(f"{quoted(text, 60)} is too long for a date. Write it as 2030-01-31 or 2030-01-31 08:00.")
    if re.fullmatch("0|[1-9][0-9]{12}", text):  # With fewer digits, milliseconds are before September 2001.
        return int(text)
    spelled = " ".join(text.split())
    if compact := _COMPACT.fullmatch(spelled):
        spelled = "{}-{}-{} {}:{}:{}".format(*compact.groups("00")) + (compact[7] or "")
    elif _NUMBER.fullmatch(text) and text.count(".") < 2:
        raise ValueError(
            f"{text!r} is ambiguous: it may be a spreadsheet's date number, a compact date, seconds, or rounded. "
            "Write a time such as 2030-01-31 08:00, or all 13 digits of the milliseconds since 1970."
        )
    found = _TIME.fullmatch(spelled)
    date = found and _date(found["date"], day_first)
    if not found or not date:
        raise ValueError(f"{text!r} is not a date. Write it as 2030-01-31 or 2030-01-31 08:00.")
    hour, minute, second = (int(found[name] or 0) for name in ("hour", "minute", "second"))
    if found["half"] and hour <= 12:
        hour = hour % 12 + (12 if found["half"].upper() == "PM" else 0)
    try:
        if offset := found["zone"]:
            digits = "Z" if offset.isalpha() else offset.replace(":", "").ljust(5, "0")
            zone = datetime.strptime(digits, "%z").tzinfo or zone
        time = datetime(*date, hour, minute, second, tzinfo=zone)
        seconds, repeated = time.timestamp(), time.replace(fold=1).timestamp()
    except (ValueError, OSError) as error:  # Windows has no local times before 1970.
        raise ValueError(f"{text!r} is not a valid time: {error}.") from None
    if seconds != repeated:
        raise ValueError(f"{text!r} is ambiguous, because the clocks change then. Add an offset such as +01:00.")
    return int(seconds) * 1000 + int((found["fraction"] or "").ljust(3, "0")[:3])


def imported_moment(text: str, zone: tzinfo | None, day_first: bool | None) -> int:
    """Do what moment() does. A file may come from any machine, so without `zone`, local time and UTC must agree."""
    time = moment(text, zone or UTC, day_first)
    if zone is None and time != moment(text, None, day_first):
        raise ValueError(
            f"{text!r} has no offset, so it may be local time or UTC. Say which with --timezone, as in"
            " --timezone UTC or --timezone America/New_York."
        )
    return time


def check_options(text: str, zone: tzinfo | None) -> None:
    """Refuse a time in the JSON options of a send if the extension would not read it as a time in `zone`."""
    try:
        time = str(json.loads(text)["deliver_at"]).strip()
    except (ValueError, LookupError, TypeError, RecursionError):
        return  # The extension explains what is wrong with other options.
    is_compact = re.fullmatch(r"(\d{12}|\d{14})(\.0)?", time)  # The extension would take it for milliseconds.
    if is_compact or (re.match(r"\d{4}-", time) and moment(time, UTC) != moment(time, zone)):
        raise ValueError(f'deliver_at {time} is ambiguous in options. Write a time such as "2030-01-31T08:00Z".')


def _date(text: str, day_first: bool | None) -> tuple[int, int, int] | None:
    """Return the year, the month and the day, or None if the text is no date."""
    parts = re.split(r"[-/., ]+", text.lower().rstrip("."))
    numbers = [part for part in parts if part.isdecimal()]
    if len(parts) != 3 or len(numbers) < 2:
        return None
    if len(numbers[0]) != 4 and len(numbers[-1]) != 4:
        raise ValueError(f"{text!r} is ambiguous. Write the year with four digits, as in 2030-01-31.")
    year_first = len(numbers[0]) == 4
    year = int(numbers.pop(0 if year_first else -1))
    if len(numbers) == 1:
        month = next((_MONTHS[part] for part in parts if part in _MONTHS), None)
        return (year, month, int(numbers[0])) if month else None
    first, second = map(int, numbers)
    if year_first:
        return year, first, second
    if day_first is None:
        # Those who write dates with points put the day first.
        if "." not in text and first != second and max(first, second) <= 12:
            raise ValueError(f"{text!r} is ambiguous. Write it as year-month-day, or use --day-first or --month-first.")
        day_first = "." in text or second <= 12
    return (year, second, first) if day_first else (year, first, second)
