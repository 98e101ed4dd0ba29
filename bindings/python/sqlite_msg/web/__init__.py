"""The dashboard, as a WSGI application. It needs the extra sqlite-msg[web]."""

import os
from collections.abc import Iterable

from flask import Flask

from ._app import build_app
from ._guards import Guards

__all__ = ["create_app"]


def create_app(
    path: str | os.PathLike[str],
    target: str | None = None,
    *,
    write: bool = False,
    password: str | None = None,
    behind_login: bool = False,
    hosts: Iterable[str] = (),
    **settings: object,
) -> Flask:
    """Return the dashboard of the queue in the file `path`. The target and the settings are those of load().

    write: allow retrying, editing, cancelling, pausing and running a schedule now.
    password: require it by HTTP Basic authentication, with any user name.
    behind_login: declare that your application's own login guards the dashboard. Without that, it needs a password.
    hosts: the site's names besides localhost and IP addresses.
    """
    if password is None and behind_login is not True:
        raise ValueError(
            "The dashboard shows every payload, so it needs a login. Pass password=..., or behind_login=True if your"
            " application's own login guards all of its addresses."
        )
    return build_app(path, target, settings, Guards(write, password, hosts))
