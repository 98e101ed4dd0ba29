"""The changes. Each is a POST that has passed the guards, and returns to its page with a notice."""

import re
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import urlencode

from flask import Blueprint, abort, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from markupsafe import escape
from werkzeug.exceptions import ServiceUnavailable

from .. import _admin as admin
from ._request import PREVIEW, chosen, database, exactly, filter_arguments
from ._text import block

actions = Blueprint("actions", __name__)

QUICK_COUNT = 20_000  # A million jobs take seconds to count, so the page goes beyond this only on request.
_LISTED = 10
# Each action has a notice for when it has changed something, and one for when it has not.
_NOTICES = {
    "retry": ("{jobs} queued to run again.", "No job was queued to run again."),
    "cancel": ("{jobs} cancelled.", "No job was cancelled."),
    "signal": ("The signal was sent.", "The job has this signal already, with the same value."),
    "replace": ("The signal was replaced. Retry the job to run it with the new value.", ""),
    "pause": ("The topic is paused. Running jobs finish, and new ones wait.", "The topic was already paused."),
    "resume": ("The pause has ended.", "The topic was not paused."),
    "run": ("The schedule is due. Its job is enqueued when any worker next looks for work.", ""),
    "pause_schedule": ("The schedule is paused. The jobs that it has enqueued still run.", ""),
    "resume_schedule": ("The schedule goes on with its next regular tick.", ""),
}


@actions.get("/confirm/retry", endpoint="confirm_retry", defaults={"action": "retry"})
@actions.get("/confirm/cancel", endpoint="confirm_cancel", defaults={"action": "cancel"})
def confirm(action: admin.Action) -> str:
    """Show what an action would change. The form carries the ids, or for very many jobs only the time."""
    db, which = database(), chosen()
    if which.ids is None:
        newest = [job["sent_at"] for job in admin.jobs(db, limit=1, cut=1).rows]  # Its clock may be ahead.
        now = max([admin.now_ms(), *newest]) + 1
        which = replace(which, until=now if which.until is None else min(which.until, now))
    limit = None if "exact" in request.args else QUICK_COUNT + 1
    selection = admin.select(db, action, which, limit=limit)
    ids = [job.id for job in selection.jobs]
    more = len(ids) == limit
    # A time such as "1h" must not move on while the operator reads the page.
    times = {"until": which.until, "since": _fixed(which.since), "failed_since": _fixed(which.failed_since)}
    notes = {} if more else admin.notes_before(db, selection)
    return render_template(
        "confirm.html",
        action=action,
        count=QUICK_COUNT if more else len(ids),
        more=more,
        which=which,
        states=selection.states,
        confirmed="".join(ids) if len(ids) <= QUICK_COUNT else None,
        examples=admin.jobs(db, admin.Filter(ids=ids[:_LISTED]), cut=PREVIEW).rows,
        started=admin.jobs_started(db, selection),
        why_empty=None if ids else admin.why_empty(db, replace(selection.which, until=chosen().until)),
        notes=admin.sentences(notes),
        has_backoff=notes.get("backoff"),
        arguments={**filter_arguments(), **times, "back": _back()},
        back=_back(),
    )


@actions.post("/retry", endpoint="retry", defaults={"action": "retry"})
@actions.post("/cancel", endpoint="cancel", defaults={"action": "cancel"})
def change_jobs(action: admin.Action) -> ResponseReturnValue:
    db, which = database(), chosen()
    if which.ids is None and which.until is None:
        abort(400, "A change of many jobs starts on the page that counts them. Nothing was changed.")
    ids = re.findall(".{24}", request.form["confirmed"]) if "confirmed" in request.form else which.ids
    selection = admin.select(db, action, which, confirmed=None if ids is None else set(map(admin.job_id, ids)))
    done, notes = admin.apply_with_notes(db, selection)
    return _done(action, done, **notes)


@actions.get("/edit")
def editor() -> str:
    letter = admin.editable(database(), _required("id"))
    text, indented = letter["value"], block(letter["value"])
    # The white space of a plain text is part of the value, whereas json() removes it again.
    if letter["is_json"] and database().value("SELECT json(?) WHERE json_valid(?)", indented, indented) == text:
        text = indented
    return _editor(text, letter["digest"])


@actions.post("/edit")
def edit() -> ResponseReturnValue:
    text, digest = request.form["value"].replace("\r\n", "\n"), request.form["digest"]  # Browsers send CRLF.
    try:
        notes = admin.edit_and_retry(database(), _required("id"), digest, text)
    except admin.AdminError as error:
        return _editor(text, digest, str(error)), 400
    except ServiceUnavailable as error:
        return _editor(text, digest, error.description), 503
    return _done("retry", 1 - notes["died"], **notes)


def _editor(text: str, digest: str, problem: str | None = None) -> str:
    """The text is escaped here, because the template would otherwise alter some of what the operator has typed."""
    arguments = {"id": _required("id"), "back": _back()}
    return render_template("edit.html", text=escape(text), digest=digest, problem=problem, **arguments)


@actions.post("/signal")
def signal() -> ResponseReturnValue:
    outcome = admin.signal(database(), _required("id"), _required("name"), request.form.get("value", "true"))
    return _done("replace") if outcome == "replaced" else _done("signal", int(outcome == "sent"))


@actions.post("/pause")
def pause() -> ResponseReturnValue:
    return _done("pause", len(admin.pause(database(), exactly(_required("topic")))))


@actions.post("/resume")
def resume() -> ResponseReturnValue:
    return _done("resume", len(admin.resume(database(), request.args.get("pattern") or exactly(_required("topic")))))


@actions.post("/run")
def run() -> ResponseReturnValue:
    admin.run_schedule(database(), _required("name"))
    return _done("run")


@actions.post("/pause_schedule", endpoint="pause_schedule", defaults={"paused": True})
@actions.post("/resume_schedule", endpoint="resume_schedule", defaults={"paused": False})
def pause_schedule(paused: bool) -> ResponseReturnValue:
    admin.pause_schedule(database(), _required("name"), paused)
    return _done("pause_schedule" if paused else "resume_schedule")


@actions.app_template_global()
def notice() -> tuple[str, str] | None:
    """Return the tone and the text for the action that _done() has put into the address."""
    if (texts := _NOTICES.get(request.args.get("did", ""))) is None:
        return None
    count = request.args.get("count", 0, type=int)
    notes = admin.sentences({name: request.args.get(name, 0, type=int) for name in admin.NOTES})
    text = texts[count <= 0].format(jobs="1 job was" if count == 1 else f"{count:,} jobs were")
    return "ok" if count > 0 and not notes else "waiting", " ".join([text, *notes])


def _required(name: str) -> str:
    return request.args.get(name) or abort(400, f"The address has no {name}.")


def _fixed(ms: int | None) -> str | None:
    return None if ms is None else datetime.fromtimestamp(max(ms, 0) / 1000, UTC).isoformat()


def _back() -> str:
    """Return the page on which the action began. The address is never one outside the dashboard."""
    home = url_for("pages.overview")
    back = request.args.get("back", "")
    return back if re.fullmatch(re.escape(home) + r"(\w+(/\w+)?)?(\?[\w%&=+.~-]*)?", back, re.ASCII) else home


def _done(action: str, count: int = 1, **notes: int) -> ResponseReturnValue:
    back = _back()
    query = urlencode({"did": action, "count": count, **{name: jobs for name, jobs in notes.items() if jobs}})
    return redirect(f"{back}{'&' if '?' in back else '?'}{query}", 303)
