"""Who may see the dashboard, and which requests may change the queue."""

import hmac
import ipaddress
import re
import secrets
from collections.abc import Iterable

from flask import Response, abort, g, request
from werkzeug.datastructures import WWWAuthenticate
from werkzeug.exceptions import Unauthorized

_COOKIE = "sqlite_msg_csrf"
_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
}


class Guards:
    """Checks each request before any page runs, and adds the security headers to each response."""

    def __init__(self, write: bool, password: str | None, hosts: Iterable[str]) -> None:
        if password == "":
            raise ValueError("The dashboard's password must not be empty.")
        if isinstance(hosts, str):
            raise TypeError(f"hosts must be a list of names, such as [{hosts!r}].")
        self.write = write
        self.password = password
        self.hosts = {_host_name(host) or host.lower() for host in hosts}

    def check(self) -> None:
        self._check_host()
        self._check_client()
        if request.method not in ("GET", "HEAD", "OPTIONS"):
            self._check_change()

    def finish(self, response: Response) -> Response:
        response.headers.update(_HEADERS)
        response.headers.setdefault("Cache-Control", "no-store")
        if response.location:  # Flask's own redirects name a scheme and a host, which a proxy may have changed.
            response.location = re.sub(r"^https?://[^/]*/+", "/", response.location)
        if "csrf_token" in g and g.csrf_token != request.cookies.get(_COOKIE):
            path = request.script_root or "/"
            response.set_cookie(
                _COOKIE, g.csrf_token, path=path, secure=request.is_secure, httponly=True, samesite="Lax"
            )
        return response

    def _check_host(self) -> None:
        """Refuse unknown names, because any web site can point its own name at this server's address."""
        name = _host_name(request.host)
        if is_loopback(name) or name in self.hosts or (self.password and _ip_address(name)):
            return
        abort(400, "The dashboard does not answer to this host name. Add it with --allow-host, or to hosts=[...].")

    def _check_client(self) -> None:
        if self.password is not None:
            given = request.authorization.password if request.authorization else None
            if not _same(given or "", self.password):
                challenge = WWWAuthenticate("basic", {"realm": "sqlite-msg", "charset": "UTF-8"})
                raise Unauthorized("Sign in with any user name and the password.", www_authenticate=challenge)
        elif not self.hosts and request.remote_addr and not is_loopback(request.remote_addr):
            abort(403, "Other machines need a password. Behind your own login, name your site in hosts=[...].")

    def _check_change(self) -> None:
        if not self.write:
            abort(403, "This dashboard is read-only. Start it with --write, or pass write=True, to change the queue.")
        if not self._is_same_origin():
            abort(403, "The request came from another site, so nothing was changed.")
        if not _same(request.form.get("csrf_token", ""), csrf_token()):
            abort(403, "The form's CSRF token is missing or wrong. Allow cookies, reload the page and try again.")

    def _is_same_origin(self) -> bool:
        """Ask the browser. The token alone is not enough, because other ports and subdomains can set cookies."""
        if "Sec-Fetch-Site" in request.headers:
            return request.headers["Sec-Fetch-Site"] in ("same-origin", "none")
        if request.origin is None:
            return True
        origin = request.origin.partition("://")[2].lower()
        return origin == request.host.lower() or origin in self.hosts


def csrf_token() -> str:
    """Return this browser's token. It lives in a cookie, so server processes need no shared secret."""
    if "csrf_token" not in g:
        cookie = request.cookies.get(_COOKIE, "")
        g.csrf_token = cookie if re.fullmatch("[0-9a-f]{64}", cookie) else secrets.token_hex(32)
    return str(g.csrf_token)


def is_loopback(name: str) -> bool:
    address = _ip_address(name)
    return address.is_loopback if address else name == "localhost"


def _ip_address(name: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(name.removeprefix("::ffff:"))
    except ValueError:
        return None


def _host_name(host: str) -> str:
    """Return the name in a Host header without its port, or "" if the header is malformed."""
    found = re.fullmatch(r"(?:([\w.-]+)|\[([0-9a-f:.]+)\])(?::\d+)?", host.lower())
    return (found[1] or found[2]) if found else ""


def _same(given: str, expected: str) -> bool:
    return hmac.compare_digest(given.encode(errors="surrogateescape"), expected.encode(errors="surrogateescape"))
