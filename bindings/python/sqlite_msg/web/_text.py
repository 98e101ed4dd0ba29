"""How the templates show values. Jinja escapes whatever these functions return."""

import json
from collections.abc import Callable

from markupsafe import Markup

from .. import _admin as admin

_MAX_SHOWN = 50_000
_MAX_IN_ADDRESS = 200


def displayable(value: object) -> object:
    """Prepare each expression of a template, so that no page can show a connection string or a control character."""
    if isinstance(value, str) and not isinstance(value, Markup):
        return admin.printable(admin.redact(value), multiline=True)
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
    return admin.format_value(value, _MAX_SHOWN, multiline=True)


def group_arguments(group: admin.Row) -> dict[str, str]:
    """Return the arguments that select a group of dead letters. A job stands for an error that suits no address."""
    error = group["error"]
    suits = len(error) <= _MAX_IN_ADDRESS and displayable(error) == error
    return {"topic": group["topic"], "state": "dead", **({"error": error} if suits else {"error_of": group["id"]})}


FILTERS: dict[str, Callable[..., object]] = {
    "ago": admin.format_ago,
    "block": block,
    "duration": admin.format_duration,
    "group_arguments": group_arguments,
    "line": admin.format_value,
    "number": number,
    "time": admin.format_time,
}
