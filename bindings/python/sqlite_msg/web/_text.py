"""How the templates show values. Jinja escapes whatever these functions return."""

import json
from collections.abc import Callable

from markupsafe import Markup

from .. import _admin as admin

_MAX_SHOWN = 50_000


class Address(str):
    """The address of a page. Its names are aliases already, and hiding a part of a search would select other jobs."""


def displayable(value: object) -> object:
    """Prepare each expression of a template, so that no page can show a password or a control character."""
    if isinstance(value, str) and not isinstance(value, Markup | Address):
        return admin.format_value(value, multiline=True)
    return "" if value is None else value


def number(value: float | None) -> str:
    if value is None:
        return "–"
    return f"{value:,.0f}" if value >= 100 else f"{round(value, 2 if value < 1 else 1):g}"


def block(value: object) -> str:
    """Return a payload or traceback for a block of its own, with JSON indented if that changes nothing else."""
    if isinstance(value, dict | list):
        value = json.dumps(value, indent=2, ensure_ascii=False)
    elif isinstance(value, str) and value[:1] in ("{", "[") and len(value) <= _MAX_SHOWN:
        try:
            indented = json.dumps(json.loads(value), indent=2, ensure_ascii=False)
        except (ValueError, RecursionError):
            indented = value
        if "".join(indented.split()) == "".join(value.split()):
            value = indented
    if not isinstance(value, str):
        return admin.format_value(value, _MAX_SHOWN)
    text, half = admin.redact(value), _MAX_SHOWN // 2  # The second half of a URL would not be hidden.
    if len(text) > _MAX_SHOWN:  # A traceback has its error at the end.
        text = f"{text[:half]}\n[{len(text) - _MAX_SHOWN:,} characters are left out]\n{text[-half:]}"
    return admin.printable(text, multiline=True)


def sql_text(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


FILTERS: dict[str, Callable[..., object]] = {
    "ago": admin.format_ago,
    "block": block,
    "due": admin.due_time,
    "duration": admin.format_duration,
    "line": admin.format_value,
    "number": number,
    "sql": sql_text,
    "time": admin.format_time,
}
