"""Who may see the dashboard, and which requests may change the queue."""

import hmac
import ipaddress
import re
import secrets
from collections.abc import Iterable
from urllib.parse import quote, urlencode

from flask import Response, abort, g, make_response, redirect, request
from werkzeug.datastructures import WWWAuthenticate
from werkzeug.exceptions import Unauthorized

from ._request import set_cookie

_COOKIE = "sqlite_msg_csrf"
_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
}


class Guards:
    """Checks each request before any page runs, and adds the security headers to each response.

    Without a password, the application's own login guards the dashboard. With the name of a `token_cookie`, the
    password is a generated token, which a browser gets from an address and then keeps in that cookie.
    """

    def __init__(self, write: bool, password: str | None, hosts: Iterable[str], token_cookie: str = "") -> None:
        if password == "":
            raise ValueError("The dashboard's password must not be empty.")
        if isinstance(hosts, str):
            raise TypeError(f"hosts must be a list of names, such as [{hosts!r}].")
        self.write = write
        self.password = password
        self.token_cookie = token_cookie
        self.hosts = {_host_name(host) or host.lower() for host in hosts}

    def check(self) -> Response | None:
        self._check_host()
        if self.password is not None:
            if self.token_cookie and request.method == "GET" and _same(request.args.get("token", ""), self.password):
                return self._sign_in(self.password)
            self._check_login(self.password)
        if request.method not in ("GET", "HEAD", "OPTIONS"):
            self._check_change()
        return None

    def finish(self, response: Response) -> Response:
        response.headers.update(_HEADERS)
        response.headers.setdefault("Cache-Control", "no-store")
        if response.location:  # Flask's own redirects name a scheme and a host, which a proxy may have changed.
            response.location = re.sub(r"^https?://[^/]*/+", "/", response.location)
        if "csrf_token" in g and g.csrf_token != request.cookies.get(_COOKIE):
            set_cookie(response, _COOKIE, g.csrf_token)
        return response

    def _check_host(self) -> None:
        """Refuse unknown names, because any web site can point its own name at this server's address."""
        name = _host_name(request.host)
        if name == "localhost" or name in self.hosts or _is_ip_address(name):
            return
        abort(400, "The dashboard does not answer to this host name. Add it with --allow-host, or to hosts=[...].")

    def _sign_in(self, token: str) -> Response:
        """Move the token from the address into the cookie, so that no link or bookmark contains it."""
        query = urlencode([pair for pair in request.args.items(multi=True) if pair[0] != "token"])
        response = make_response(redirect(quote(request.script_root + request.path) + (query and f"?{query}"), 303))
        set_cookie(response, self.token_cookie, token)
        return response

    def _check_login(self, password: str) -> None:
        cookie = request.cookies.get(self.token_cookie) if self.token_cookie else None
        basic = request.authorization.password if request.authorization else None
        if _same(cookie or "", password) or _same(basic or "", password):
            return
        if cookie:  # A challenge would make each live update of an open page ask for a password.
            abort(401, "The dashboard has been restarted. Open the address with the new token that it has printed.")
        advice = "Sign in with any user name and the password."
        if self.token_cookie:
            advice = "Open the address that sqlite-msg web has printed, or give its token as the password."
        challenge = WWWAuthenticate("basic", {"realm": "sqlite-msg", "charset": "UTF-8"})
        raise Unauthorized(advice, www_authenticate=challenge)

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


def _is_ip_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def _host_name(host: str) -> str:
    """Return the name in a Host header without its port, or "" if the header is malformed."""
    found = re.fullmatch(r"(?:([\w.-]+)|\[([0-9a-f:.]+)\])(?::\d+)?", host.lower())
    return (found[1] or found[2]) if found else ""


def _same(given: str, expected: str) -> bool:
    return hmac.compare_digest(given.encode(errors="surrogateescape"), expected.encode(errors="surrogateescape"))
