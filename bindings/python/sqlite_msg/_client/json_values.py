"""Refusing values that JSON cannot hold, or would change."""

import json
import math
from collections.abc import Iterable

_SEQUENCES = (list, tuple)


def json_copy[T](value: T, what: str, advice: str = "") -> T:
    """Return `value` as a worker would read it. Refuse what check_json() refuses."""
    check_json(value, what, advice)
    try:
        copy: T = json.loads(json.dumps(value))
    except (ValueError, RecursionError) as error:  # Python limits the digits of an integer.
        raise _not_json(what, error) from None
    return copy


def bind_exactly(value: object) -> tuple[str, object]:
    """Return an SQL placeholder and a parameter that keep the type of bytes or of a checked JSON value."""
    if isinstance(value, bool | dict | list | tuple) or (isinstance(value, int) and value.bit_length() > 63):
        return "json(?)", json.dumps(value, ensure_ascii=False)
    return "?", value


def check_json(value: object, what: str, advice: str = "") -> None:
    """Raise TypeError for what JSON cannot hold or would change. This encodes nothing."""
    try:
        _check_items((value,))
    except (TypeError, ValueError, RecursionError) as error:
        raise _not_json(what, error, advice) from None


def _check_items(items: Iterable[object]) -> None:
    for item in items:
        if isinstance(item, str):
            if not item.isascii():
                item.encode()  # This refuses a lone surrogate.
        elif isinstance(item, int) or item is None:
            continue
        elif isinstance(item, dict):
            for key in item:
                if not isinstance(key, str):
                    raise TypeError(f"the key {key!r} would arrive as a string")
            _check_items((*item, *item.values()))
        elif isinstance(item, _SEQUENCES):
            _check_items(item)
        elif not isinstance(item, float):
            raise TypeError(f"Object of type {type(item).__name__} is not JSON serializable")
        elif not math.isfinite(item):
            raise ValueError(f"{item} is not a finite number")


def _not_json(what: str, error: Exception, advice: str = "") -> TypeError:
    reason = "it contains itself, or is nested too deeply" if isinstance(error, RecursionError) else error
    return TypeError(
        f"JSON cannot hold {what}: {reason}. Use strings, finite numbers, booleans, None, "
        f"lists, and dicts with string keys. {advice}".rstrip()
    )
