"""The texts that the store keeps about a failed attempt."""

import traceback
from contextlib import suppress

_REASON_LENGTH = 2000
_TEXT_LENGTH = 10_000
_DETAIL_LENGTH = 30_000


def timeout_reason(timeout_ms: int | None) -> str:
    """Return the `reason` of an attempt that timed out."""
    return reason_of(timeout_error(timeout_ms))


def timeout_error(timeout_ms: int | None) -> TimeoutError:
    return TimeoutError(f"The handler exceeded its timeout of {timeout_ms} ms.")


def reason_of(error: BaseException) -> str:
    reason = type(error).__name__
    with suppress(BaseException):  # The error's __str__ may fail.
        reason += f": {error}"
    return storable_text(reason[:_REASON_LENGTH])


def text_of(error: BaseException) -> str:
    with suppress(Exception):  # The error's __str__ may fail.
        return storable_text(str(error)[:_TEXT_LENGTH])
    return ""


def members_of(error: BaseException) -> tuple[BaseException, ...]:
    return error.exceptions if isinstance(error, BaseExceptionGroup) else ()


def detail_of(error: BaseException) -> str | None:
    """Return the traceback with its causes. A long one keeps the first cause and the last error."""
    try:
        parts = traceback.format_exception(error)
    except BaseException:  # Formatting reads attributes of the error, which may fail.
        return None
    if sum(map(len, parts)) > _DETAIL_LENGTH:  # A long message must not displace the error's name and frames.
        parts = [_cut_middle(part, _DETAIL_LENGTH // 4) for part in parts]
    return storable_text(_cut_middle("".join(parts), _DETAIL_LENGTH))


def _cut_middle(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length // 2]}\n[cut]\n{text[-length // 2 :]}"


def storable_text(text: str) -> str:
    return text.replace("\0", "?").encode(errors="replace").decode()
