"""Converting times and durations by what their option means. The extension checks the rest."""

import json
import math
import sqlite3
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from numbers import Real

Duration = int | float | str | timedelta

MAX_DURATION_MS = 100 * 365 * 86_400_000


def milliseconds(name: str, value: object) -> object:
    """Return the value of the option or argument `name` in a form that the extension reads."""
    if isinstance(value, date):
        moment = value if isinstance(value, datetime) else datetime(*value.timetuple()[:3])
        if name == "delay_ms":
            return max(0, math.ceil((moment.timestamp() - time.time()) * 1000))
        if name.endswith("_at") or name in ("key", "group"):
            return round(moment.timestamp() * 1000)
        advice = "a timedelta or milliseconds" if name.endswith("_ms") else "a number or text"
        raise TypeError(f"{name} is not a point in time, so it cannot be {value!r}. Give it {advice}.")
    if isinstance(value, timedelta):
        if name.endswith("_at"):
            return round((time.time() + value.total_seconds()) * 1000)
        if not name.endswith("_ms") and name not in ("key", "group"):
            raise TypeError(f"{name} is not a duration, so it cannot be {value!r}.")
        return _whole(value.total_seconds() * 1000)
    if name.endswith(("_ms", "_at")) and isinstance(value, Real | Decimal) and not isinstance(value, bool):
        if isinstance(value, int):
            return value
        if not math.isfinite(value):
            raise ValueError(f"{name} must be a finite number of milliseconds, not {value!r}.")
        return _whole(float(value))
    return value


def duration_ms(name: str, value: object, least: int = 0) -> int:
    """Return a duration that the package itself measures, such as '30s', as a number."""
    number = milliseconds(name, value)
    if isinstance(number, str):
        with suppress(sqlite3.OperationalError, UnicodeError):
            number = _parse_duration(number)
    if not isinstance(number, int) or isinstance(number, bool) or number < least:
        raise ValueError(
            f"{name} must be an integer of at least {least}, a timedelta or a duration such as "
            f"'30s', not {value!r}."
        )
    return min(number, MAX_DURATION_MS)


def checked_duration(name: str, value: object, least: int = 0) -> int | str:
    """Do what duration_ms() does, but keep text as it is in a Python that cannot load the extension.

    Such a Python may still define tasks and call them directly.
    """
    try:
        return duration_ms(name, value, least)
    except sqlite3.NotSupportedError:
        return str(value)


def require_unit[T](call: str, duration: T, **named_ms: T) -> T:
    """Return the duration that `call` was given, either as `duration` or by its one keyword that ends in _ms.

    Python counts in seconds and the engine in milliseconds, so only that keyword may have a number other than 0.
    """
    keyword, ms = next(iter(named_ms.items()), ("", None))
    if ms is not None:
        if duration is not None:
            raise TypeError(f"{call} takes either a duration or {keyword}, not both.")
        return ms
    if _is_bare_number(duration):
        number = str(duration).strip()
        forms = f"'{number}s', '{number}ms'" + (f", {keyword}={number}" if keyword else "")
        raise ValueError(f"The duration {duration!r} of {call} has no unit. Write {forms} or a timedelta.")
    return duration


def encode_options(options: Mapping[str, object]) -> str:
    """Return options or settings as the JSON that the extension reads."""
    converted = {name: milliseconds(name, value) for name, value in options.items()}
    if isinstance(options.get("delay_ms"), date | timedelta):
        converted["delay_ms"] = f"{converted['delay_ms']}ms"  # A long delay without a unit is refused.
    return json.dumps(converted, allow_nan=False)


@lru_cache
def _parse_duration(text: str) -> object:
    from .connection import ask_engine  # That module imports this one.

    return ask_engine("SELECT msg_duration_ms(?)", text)


def _is_bare_number(value: object) -> bool:
    with suppress(ValueError):
        value = float(value) if isinstance(value, str) else value
    return isinstance(value, Real | Decimal) and value != 0


def _whole(ms: float) -> int:
    """Round, but not down to 0, which many options read as "never" or "at once"."""
    return max(1, round(ms)) if ms > 0 else round(ms)
