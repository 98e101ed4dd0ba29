"""How a file with the column `value_type` spells the values that JSON cannot hold as they are."""

import base64
import json
import math
from contextlib import suppress

from .. import _admin as admin
from .job_file import UNDECODABLE, Json

_TYPES = ("null", "integer", "real", "text", "json", "blob")


def encode(value: object) -> object:
    """A blob, or a text that is not UTF-8, becomes {"$binary": base64}. An infinity becomes "inf" or "-inf"."""
    if isinstance(value, list):
        return [{name: encode(cell) for name, cell in step.items()} for step in value]
    if isinstance(value, str) and UNDECODABLE.search(value):
        value = value.encode(errors="surrogateescape")
    return admin.json_value(value)


def unwrapped(cell: object) -> object:
    """Return the bytes of {"$binary": base64}, and any other cell as it is."""
    if isinstance(cell, Json):
        with suppress(ValueError, TypeError, AttributeError):
            [(key, text)] = json.loads(cell).items()
            return base64.b64decode(text, validate=True) if key == "$binary" else cell
    return cell


def decode(cell: object, value_type: object) -> object:
    """Return the value to bind. It is bytes for a text that is not UTF-8. Every cell of a CSV file is a text."""
    if value_type not in _TYPES:
        raise ValueError(f"Its value_type must be one of {', '.join(_TYPES)}.")
    value = unwrapped(Json(cell) if value_type == "blob" and isinstance(cell, str) else cell)
    with suppress(ValueError, OverflowError):
        if value_type == "null" and value in (None, ""):
            return None
        if value_type == "integer" and isinstance(value, int | str) and -(2**63) <= int(value) < 2**63:
            return int(value)
        if value_type == "real" and isinstance(value, int | float | str) and not math.isnan(float(value)):
            return float(value)
    if value_type in ("text", "json", "blob") and isinstance(value, bytes):
        return value
    if value_type == "text" and type(value) is str:
        return value
    if value_type == "json" and isinstance(value, str) and "\0" not in value:  # json() stops reading at a NUL.
        return value
    raise ValueError(f"The value does not fit the value_type {value_type}. Correct one of them.")
