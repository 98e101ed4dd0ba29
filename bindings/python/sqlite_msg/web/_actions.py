"""The changes. Each is a POST that has passed the guards, and returns to its page with a notice."""

import re
from dataclasses import replace

from flask import Blueprint, abort, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue

from .. import _admin as admin
from ._request import chosen, database, exactly

actions = Blueprint("actions", __name__)

QUICK_COUNT = 20_000  # A million jobs take seconds to count, so the page goes beyond this only on request.


@actions.get("/confirm/retry", endpoint="confirm_retry", defaults={"action": "retry"})
@actions.get("/confirm/cancel", endpoint="confirm_cancel", defaults={"action": "cancel"})
def confirm(action: str) -> str:
    """Show how many jobs an action would change. Jobs that are sent after this count are left alone."""
    which = chosen()
    if which.ids is None:
        newest = [job["sent_at"] for job in admin.jobs(database(), limit=1, cut=1).rows]  # Its clock may be ahead.
        which = replace(which, until=max([admin.now_ms(), *newest]) + 1)
    limit = None if "exact" in request.args else QUICK_COUNT + 1
    count = (admin.count_retry if action == "retry" else admin.count_cancel)(database(), which, limit=limit)
    return render_template(
        "confirm.html",
        action=action,
        count=QUICK_COUNT if count == limit else count,
        more=count == limit,
        which=which,
        arguments={**request.args.to_dict(), "until": which.until},
        back=_back(),
    )


@actions.post("/retry")
def retry() -> ResponseReturnValue:
    return _done("retry", admin.retry(database(), _confirmed()))


@actions.post("/cancel")
def cancel() -> ResponseReturnValue:
    return _done("cancel", admin.cancel(database(), _confirmed()))


@actions.post("/pause")
def pause() -> ResponseReturnValue:
    admin.pause(database(), exactly(_required("topic")))
    return _done("pause")


@actions.post("/resume")
def resume() -> ResponseReturnValue:
    admin.resume(database(), request.args.get("pattern") or exactly(_required("topic")))
    return _done("resume")


@actions.post("/run")
def run() -> ResponseReturnValue:
    admin.run_schedule(database(), _required("name"))
    return _done("run")


def _required(name: str) -> str:
    return request.args.get(name) or abort(400, f"The address has no {name}.")


def _confirmed() -> admin.Filter:
    which = chosen()
    if which.ids is None and which.until is None:
        abort(400, "A change of many jobs starts on the page that counts them. Nothing was changed.")
    return which


def _back() -> str:
    """Return the page on which the action began. The address is never one outside the dashboard."""
    home = url_for("pages.overview")
    back = request.args.get("back", "")
    return back if re.fullmatch(re.escape(home) + r"(\w+(/\w+)?)?(\?[\w%&=+.~-]*)?", back, re.ASCII) else home


def _done(action: str, count: int = 1) -> ResponseReturnValue:
    back = _back()
    return redirect(f"{back}{'&' if '?' in back else '?'}did={action}&count={count}", 303)
