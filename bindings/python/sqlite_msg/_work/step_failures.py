"""The record of a step whose error the handler has caught, and the error that later runs get in its place."""

import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from types import BuiltinFunctionType
from typing import Any, NoReturn, cast

from .reasons import members_of, storable_text, text_of

FAILED = "failed:"  # The record is the step with this prefix before the name of the failed one.


class StepFailed(Exception):
    """A step has failed in an earlier run, whose handler has gone on. If this escapes, the job is a dead letter.

    `name`, `message` and `code` are those of the original error. This also derives from that error's class.
    """

    # These hide the properties of the same names that the original class may have.
    step = name = message = ""
    code: str | int | None = None

    def __str__(self) -> str:
        return self.message

    def __repr__(self) -> str:
        return f"<StepFailed {self.step!r}: {self.name}: {self.message}>"

    def __getattr__(self, attribute: str) -> NoReturn:
        raise AttributeError(
            f"The recorded failure of the step {self.step!r} has no attribute {attribute!r}. Use its name, message "
            "and code, or catch the error in the step's function and return what the handler needs."
        )


def record_of(error: BaseException) -> dict[str, object]:
    """Return the JSON that stands for `error`. Node.js stores `name`, `message` and `code` too."""
    record: dict[str, object] = {"name": type(error).__name__, "message": text_of(error)}
    for attribute in "code", "errno":
        with suppress(Exception):  # The attribute may be missing, or a property that fails.
            if isinstance(value := getattr(error, attribute), int | str):
                record[attribute] = storable_text(value) if isinstance(value, str) else value
    record["classes"] = [_path_of(kind) for kind in type(error).__mro__ if _may_be_base(kind)]
    if members := {type(member): member for member in members_of(error)}:  # One of each class satisfies `except*`.
        record["exceptions"] = [record_of(member) for member in members.values()]
    return record


def failure_of(step: str, record: object) -> StepFailed:
    """Return the error for a stored record. SQL may have stored any value under that name."""
    members: Mapping[str, Any] = record if isinstance(record, dict) else {"message": record}
    message = str(members.get("message", ""))
    grouped = [failure_of(step, each) for each in members.get("exceptions") or []]
    error = _new_error(_loaded_classes(members.get("classes") or []), *((message, grouped) if grouped else ()))
    vars(error).update(step=step, name=str(members.get("name", "Exception")), message=message, code=members.get("code"))
    with suppress(AttributeError):  # The original class may have read-only properties of these names.
        error.args = (message,)
        if "errno" in members:
            error.errno = members["errno"]  # type: ignore[attr-defined]
    return error


def explained(escaped: StepFailed) -> StepFailed:
    """Return the error that becomes the dead letter's reason."""
    message = (
        f"The step {escaped.step!r} failed in an earlier run, whose handler went on. To run it again, delete "
        f"{FAILED + escaped.step!r} and the steps that followed it from msg_steps, and then retry the job. "
        f"Its error was {escaped.name}: {escaped.message}"
    )
    error = failure_of(escaped.step, {"name": escaped.name, "message": message, "code": escaped.code})
    error.__cause__ = escaped
    return error


def _may_be_base(kind: type) -> bool:
    return issubclass(kind, Exception) and kind is not Exception and not issubclass(kind, StepFailed)


def _path_of(kind: type) -> str:
    return storable_text(f"{kind.__module__}.{kind.__qualname__}")


def _loaded_classes(paths: list[str]) -> tuple[type, ...]:
    """Look only among the classes that exist, because stored data must not cause an import.

    If a class was defined several times, for example inside the handler, the last one counts.
    """
    classes: list[type] = [Exception]
    for kind in classes:
        classes += type.__subclasses__(kind)
    by_path = {_path_of(kind): kind for kind in classes if _may_be_base(kind)}
    return tuple(by_path[path] for path in paths if path in by_path)


def _new_error(bases: tuple[type, ...], *of_group: object) -> StepFailed:
    """Skip the constructors in Python, whose arguments are unknown, and any class that allows no such subclass."""
    for first in range(len(bases)):
        with suppress(Exception):
            kind = _derived(bases[first:])
            native = next(each.__new__ for each in kind.__mro__ if isinstance(each.__new__, BuiltinFunctionType))
            return cast(StepFailed, native(kind, *(("", []) if _is_of_pydantic(bases[first:]) else of_group)))
    return StepFailed()


@lru_cache
def _derived(bases: tuple[type, ...]) -> type[StepFailed]:
    # These members would describe an empty list of errors. A property without a getter leads to __getattr__().
    hidden = ("errors", "error_count", "json", "title") if _is_of_pydantic(bases) else ()
    return type("StepFailed", (StepFailed, *bases), {"__module__": __name__} | dict.fromkeys(hidden, property()))


def _is_of_pydantic(bases: tuple[type, ...]) -> bool:
    """A ValidationError is native, and cannot be created without a title and a list of errors."""
    return getattr(sys.modules.get("pydantic_core"), "ValidationError", None) in bases
