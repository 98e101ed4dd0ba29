"""What an action has done. A cookie carries that to the next page, which shows it once."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from typing import Literal

from flask import Response, g, request

from ._request import set_cookie

Tone = Literal["ok", "waiting", "warning"]

_COOKIE = "sqlite_msg_notice"
_MAX_BYTES = 2800  # A browser drops a cookie of more than 4 KB.


def leave(response: Response, tone: Tone, text: str) -> None:
    value = urlsafe_b64encode(f"{tone} {text}".encode(errors="replace")[:_MAX_BYTES]).decode()
    set_cookie(response, _COOKIE, value, max_age=60)


def take() -> tuple[str, str] | None:
    """Return the tone and the text of the notice. The live update of another tab leaves it to the page that is due."""
    if _COOKIE in request.cookies and "X-Live-Update" not in request.headers:
        g.notice_was_taken = True
        with suppress(ValueError):
            tone, text = urlsafe_b64decode(request.cookies[_COOKIE]).decode(errors="ignore").split(" ", 1)
            return tone, text
    return None


def remove_taken(response: Response) -> Response:
    if "notice_was_taken" in g and response.status_code != 401:  # The browser asks again, with the password.
        set_cookie(response, _COOKIE, "", max_age=0)
    return response
