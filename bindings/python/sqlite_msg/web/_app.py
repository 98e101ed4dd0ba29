"""Assembling the WSGI application, for create_app() and for the command."""

import mimetypes
import os
from collections import deque
from functools import partial

from flask import Flask
from werkzeug.exceptions import HTTPException

from .. import _admin as admin
from . import _actions, _errors, _names, _notices, _pages, _text
from ._guards import Guards, csrf_token
from ._request import Site, close_database, here, link, resolve_aliases

_MAX_FORM_BYTES = 16 * 2**20  # An edit that is far too long still returns to its form.
_MAX_READINGS = 1000


def build_app(path: str | os.PathLike[str], target: str | None, settings: dict[str, object], guards: Guards) -> Flask:
    # The registry of Windows may call scripts text/plain, and a browser then refuses to run them.
    if "javascript" not in (mimetypes.guess_type("dashboard.js")[0] or ""):
        mimetypes.add_type("text/javascript", ".js")
    app = Flask(__package__)
    app.config.update(MAX_CONTENT_LENGTH=_MAX_FORM_BYTES, MAX_FORM_MEMORY_SIZE=_MAX_FORM_BYTES)
    app.jinja_options = {"finalize": _text.displayable, "trim_blocks": True, "lstrip_blocks": True}
    app.jinja_env.filters.update(_text.FILTERS)
    app.jinja_env.globals.update(write=guards.write, csrf_token=csrf_token, link=link, here=here, notice=_notices.take)
    app.jinja_env.globals.update(alias=_names.alias)
    opener = partial(admin.Database, path, target)
    app.extensions["sqlite_msg"] = Site(opener, settings, deque(maxlen=_MAX_READINGS))

    app.before_request(guards.check)
    app.before_request(resolve_aliases)
    app.after_request(guards.finish)
    app.after_request(_notices.remove_taken)
    app.teardown_request(close_database)
    app.register_error_handler(HTTPException, _errors.show_refusal)
    app.register_error_handler(admin.AdminError, _errors.show_failure)
    app.register_blueprint(_pages.pages)
    app.register_blueprint(_actions.actions)
    return app
