"""The dashboard, as a WSGI application. It needs the extra sqlite-msg[web]."""

import mimetypes
import os
import sqlite3
from collections import deque
from collections.abc import Iterable
from functools import partial

from flask import Flask, Response, make_response, render_template, request
from werkzeug.exceptions import BadRequest, HTTPException, ServiceUnavailable

from .. import _admin as admin
from . import _actions, _pages, _text
from ._guards import Guards, csrf_token
from ._request import Site, close_database, here, link

__all__ = ["create_app"]

_MAX_FORM_BYTES = 24 * _actions.QUICK_COUNT + 16_384  # A confirmation carries the ids of its jobs.
_MAX_READINGS = 1000
_USER_MISTAKES = ("msg: INVALID", "msg: TOOBIG", "string or blob too big", "LIKE or GLOB pattern too complex")


def create_app(
    path: str | os.PathLike[str],
    target: str | None = None,
    *,
    write: bool = False,
    password: str | None = None,
    hosts: Iterable[str] = (),
    **settings: object,
) -> Flask:
    """Return the dashboard of the queue in the file `path`. The target and the settings are those of load().

    write: allow retrying, editing, cancelling, pausing and running a schedule now.
    password: require it by HTTP Basic authentication, with any user name.
    hosts: the site's names besides localhost. Without a password, your own login must guard such a site.
    """
    # The registry of Windows may call scripts text/plain, and a browser then refuses to run them.
    if "javascript" not in (mimetypes.guess_type("dashboard.js")[0] or ""):
        mimetypes.add_type("text/javascript", ".js")
    app = Flask(__name__)
    app.config["MAX_CONTENT_LENGTH"] = _MAX_FORM_BYTES
    app.jinja_options = {"finalize": _text.displayable, "trim_blocks": True, "lstrip_blocks": True}
    app.jinja_env.filters.update(_text.FILTERS)
    app.jinja_env.globals.update(write=write, csrf_token=csrf_token, link=link, here=here)
    opener = partial(admin.Database, path, target)
    app.extensions["sqlite_msg"] = Site(opener, settings, deque(maxlen=_MAX_READINGS))

    guards = Guards(write, password, hosts)
    app.before_request(guards.check)
    app.after_request(guards.finish)
    app.teardown_request(close_database)
    app.register_error_handler(HTTPException, _show_refusal)
    app.register_error_handler(admin.AdminError, _show_failure)
    app.register_blueprint(_pages.pages)
    app.register_blueprint(_actions.actions)
    return app


def _show_refusal(error: HTTPException) -> Response:
    if request.endpoint == "pages.metrics":
        return Response(f"{error.description}\n", error.code, error.get_headers(), mimetype="text/plain")
    return make_response(render_template("error.html", error=error), error.code or 500, error.get_headers())


def _show_failure(error: admin.AdminError) -> Response:
    cause = error.__context__
    is_outage = isinstance(cause, sqlite3.Error) and not str(cause).startswith(_USER_MISTAKES)
    return _show_refusal((ServiceUnavailable if is_outage else BadRequest)(str(error)))
