"""What messages and jobs carry besides their value. Java programs often use only `msg` and `map`."""

import json
from contextlib import suppress
from typing import Any

# The order is that of Content._set_content().
CONTENT_COLUMNS = "map, msg, additional, timestamp, extra"

_NO_EXTRAS = (None, None, None, None)


class Content:
    """The slots keep these properties out of a dataclass's fields, its equality and vars()."""

    __slots__ = ("_extras", "_map")
    _map: str | None
    _extras: tuple[str | None, str | None, int | None, str | None]

    @property
    def msg(self) -> str | None:
        """The text that was sent with the option `msg`, or None."""
        return getattr(self, "_extras", _NO_EXTRAS)[0]

    @property
    def map(self) -> dict[str, Any]:
        """The message's map, which has the headers of the sender's hooks. It is empty if none was sent."""
        with suppress(AttributeError, TypeError, ValueError, RecursionError):
            return dict(json.loads(self._map or "{}"))
        return {}

    @property
    def additional(self) -> list[Any]:
        """The list that was sent with the option `additional`. It is empty if none was sent."""
        with suppress(AttributeError, ValueError, RecursionError):
            if isinstance(items := json.loads(self._extras[1] or "[]"), list):
                return items
        return []

    @property
    def extra(self) -> dict[str, Any]:
        """The class_name and the fields of a Java subclass, and BSON types. It is empty for a plain message."""
        return dict(json.loads(getattr(self, "_extras", _NO_EXTRAS)[3] or "{}"))

    @property
    def timestamp(self) -> int | None:
        """When the message was sent, in milliseconds since 1970. It is None for an object that you have constructed."""
        return getattr(self, "_extras", _NO_EXTRAS)[2]

    def _set_content(self, columns: tuple[Any, ...]) -> None:
        object.__setattr__(self, "_map", columns[0])
        object.__setattr__(self, "_extras", columns[1:5])

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {name: getattr(self, name) for name in Content.__slots__ if hasattr(self, name)}

    def __setstate__(self, state: dict[str, Any]) -> None:
        for name, value in state.items():
            object.__setattr__(self, name, value)
