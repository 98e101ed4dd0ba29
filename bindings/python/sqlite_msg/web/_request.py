"""What the pages and the actions share: a request's connection, its filter, cookies and links."""

import glob
import re
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import urlencode

from flask import Response, abort, current_app, g, request, url_for
from werkzeug.datastructures import ImmutableMultiDict

from .. import _admin as admin
from . import _names
from ._text import Address

PREVIEW = 200  # A list shows this many characters of a value.
# An error with one of these codes comes from a store that works, and so concerns only the request.
_REFUSALS = (None, *"AUTH BACKEND ERROR EXISTS FULL INVALID LOCKED MISUSE READONLY TOOBIG UNSUPPORTED".split())
_FILTER_ARGUMENTS = """id topic pattern task state search since until failed_since include_backoff
    error error_of error_group part_of wait_for""".split()


@dataclass
class Site:
    """What outlasts a request. The pages remember three things that the store does not record."""

    open: Callable[..., admin.Database]
    settings: dict[str, object]
    readings: deque[admin.Row]  # The depths that were shown last, for charts without samples.
    set_sizes: dict[str, int] = field(default_factory=dict)  # The most members that each listed set has had.


def site() -> Site:
    found: Site = current_app.extensions["sqlite_msg"]
    return found


def database(**settings: object) -> admin.Database:
    """Return this request's connection. Only a POST that has passed the guards can write on it."""
    if "db" not in g:
        try:
            g.db = site().open({**site().settings, **settings}, write=request.method == "POST")
        except admin.AdminError as error:
            error.outcome = "Nothing was changed." if request.method == "POST" else ""
            abort(503, describe_outage(error))
    db: admin.Database = g.db
    return db


def close_database(_: BaseException | None) -> None:
    if "db" in g:
        g.pop("db").close()


def is_outage(error: admin.AdminError) -> bool:
    return error.code not in _REFUSALS


def describe_outage(error: admin.AdminError) -> str:
    """The text of MongoDB's driver is long and names the servers, so it is left to the command line."""
    problem = error.problem.removesuffix(".") + "."
    if error.code == "UNAVAILABLE":
        problem = "Its server does not answer, and sqlite-msg doctor says why."
    return f"The queue cannot be reached. {problem} {error.outcome}".rstrip()


def set_cookie(response: Response, name: str, value: str, max_age: int | None = None) -> None:
    path = request.script_root or "/"
    response.set_cookie(name, value, max_age, path=path, secure=request.is_secure, httponly=True, samesite="Lax")


def resolve_aliases() -> None:
    """Put the real names into the request's arguments, so that no page has to know about aliases."""

    def real(argument: str, value: str) -> str:
        if not _names.is_alias(argument, value):
            return value
        names = _names.resolve(database(), argument, value, (request.view_args or {}).get("id"))
        if len(names) > 1:
            abort(409, "Several names differ only in their password. Give the whole name to the command sqlite-msg.")
        return names.pop() if names else abort(404, "The topic, set, schedule or signal of this link no longer exists.")

    request.args = ImmutableMultiDict([(name, real(name, value)) for name, value in request.args.items(multi=True)])


def chosen() -> admin.Filter:
    """Return the filter in the address. `topic` is an exact name, and `error_of` a job with the wanted error."""
    given = {name: text for name, text in request.args.items() if text}
    error = request.args.get("error")
    if "error_of" in given:
        example = admin.job(database(), given["error_of"])
        if not example or example["error"] is None:
            abort(404, "The job that stood for this error is gone. Choose the error again under Dead letters.")
        error = example["error"]
    if not re.fullmatch("[0-9]{0,18}", given.get("until", "")):
        abort(400, "The argument until must be a time in milliseconds since 1970.")
    return admin.Filter(
        ids=_selected("id"),
        error_groups=_selected("error_group"),
        task=given.get("task"),
        search=given.get("search", "").strip() or None,
        failed_since=admin.parse_time(given["failed_since"]) if "failed_since" in given else None,
        include_backoff=given.get("include_backoff") == "1",
        topic=exactly(given["topic"]) if "topic" in given else given.get("pattern"),
        state=given.get("state"),
        since=admin.parse_time(given["since"]) if "since" in given else None,
        until=request.args.get("until", type=int),
        error=error,
        part_of=given.get("part_of"),
        wait_for=given.get("wait_for"),
    )


def _selected(name: str) -> list[str] | None:
    """A form with check boxes also sends an empty value, so that no checked row means no job instead of all."""
    return [value for value in request.args.getlist(name) if value] if name in request.args else None


def filter_arguments() -> dict[str, list[str]]:
    """Return the arguments that chosen() reads, so that a link or a form can pass all of them on."""
    return {name: values for name, values in request.args.lists() if name in _FILTER_ARGUMENTS}


def exactly(topic: str) -> str:
    """Return a name or pattern that matches only this topic, even if that looks like a pattern."""
    return re.sub("(?s)^/(?=.+/$)", "[/]", glob.escape(topic))


def link(endpoint: str, **arguments: object) -> Address:
    """Return the address of a page. Names go into the query, where slashes and dots have no meaning."""
    return Address(url_for(endpoint) + _query(arguments))


def here(**changes: object) -> Address:
    """Return this page's address with changed arguments."""
    arguments = {**request.args.to_dict(flat=False), **changes}
    return Address(url_for(request.endpoint or "", **request.view_args or {}) + _query(arguments))


def _query(arguments: dict[str, object]) -> str:
    lists = {name: value if isinstance(value, list) else [value] for name, value in arguments.items()}
    pairs = [(name, _names.alias(name, each)) for name, values in lists.items() for each in values if each is not None]
    return "?" + urlencode(pairs, errors="surrogateescape") if pairs else ""
