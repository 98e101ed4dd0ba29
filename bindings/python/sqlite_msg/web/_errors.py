"""How the dashboard answers when a request fails."""

from flask import Response, make_response, render_template, request
from werkzeug.exceptions import BadRequest, HTTPException, ServiceUnavailable

from .. import _admin as admin
from ._request import describe_outage, filter_arguments, is_outage

_PAGES_WITH_FILTER = ("pages.jobs", "pages.runs", "pages.dead")


def show_refusal(error: HTTPException) -> Response:
    if error.code == 413:
        limit = f"{(request.max_content_length or 0) // 2**20} MB"
        error.description = f"The form has more than {limit}, so nothing was changed. Go back and shorten its text."
    if request.endpoint == "pages.metrics":
        return Response(f"{error.description}\n", error.code, error.get_headers(), mimetype="text/plain")
    return make_response(render_template("error.html", error=error), error.code or 500, error.get_headers())


def show_failure(error: admin.AdminError) -> Response:
    if is_outage(error):
        return show_refusal(ServiceUnavailable(describe_outage(error)))
    if request.endpoint in _PAGES_WITH_FILTER:
        return make_response(render_template("bad_filter.html", problem=str(error), arguments=filter_arguments()), 400)
    return show_refusal(BadRequest(str(error)))
