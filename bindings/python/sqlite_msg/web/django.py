"""Mounts the dashboard in a Django project, behind the project's own login."""

import io
from collections.abc import Callable

from django.db import connections, transaction
from django.http import HttpRequest, HttpResponse
from django.views.decorators.csrf import csrf_exempt
from flask import Flask
from werkzeug.test import run_wsgi_app


def as_view(dashboard: Flask) -> Callable[[HttpRequest, str], HttpResponse]:
    """Return a view for a URL pattern whose last group, named `path`, takes the rest of the address."""

    def view(request: HttpRequest, path: str) -> HttpResponse:
        environ = {
            **request.META,
            # WSGI passes the bytes of a path as Latin-1.
            "SCRIPT_NAME": request.path.removesuffix(path).rstrip("/").encode().decode("latin-1"),
            "PATH_INFO": "/" + path.encode().decode("latin-1"),
            "HTTP_HOST": request.get_host(),
            "wsgi.url_scheme": request.scheme,
            "wsgi.input": io.BytesIO(request.body),
        }
        body, status, headers = run_wsgi_app(dashboard, environ, buffered=True)
        cookies = headers.getlist("Set-Cookie")
        headers.remove("Set-Cookie")
        response = HttpResponse(body, status=int(status.split()[0]), headers=dict(headers))
        for cookie in cookies:
            response.cookies.load(cookie)
        return response

    exempt: Callable[[HttpRequest, str], HttpResponse] = csrf_exempt(view)  # The dashboard checks its own token.
    # A transaction of ATOMIC_REQUESTS could lock the file against the dashboard's own connection.
    for alias in connections:
        exempt = transaction.non_atomic_requests(alias)(exempt)
    return exempt
