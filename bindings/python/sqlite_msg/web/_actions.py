"""The changes. Each is a POST that has passed the guards, and returns to its page with a notice."""

import re
from dataclasses import replace
from datetime import UTC, datetime

from flask import Blueprint, abort, make_response, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from markupsafe import escape
from werkzeug.exceptions import ServiceUnavailable

from .. import _admin as admin
from . import _errors, _notices, _pages
from ._request import PREVIEW, chosen, database, describe_outage, exactly, filter_arguments, is_outage, link
from ._text import Address, block

actions = Blueprint("actions", __name__)

QUICK_COUNT = 20_000  # A million jobs take seconds to count, so the page goes beyond this only on request.
_LISTED = 10
_LISTED_STEPS = 200
_VERBS = {"retry": "queued to run again", "cancel": "cancelled"}
_SIGNAL_NOTICES = {
    "sent": "The signal was sent.",
    "repeated": "The job had this signal already, with the same value.",
    "replaced": "The signal was replaced. Retry the job to run it with the new value.",
}


@actions.get("/confirm/retry", endpoint="confirm_retry", defaults={"action": "retry"})
@actions.get("/confirm/cancel", endpoint="confirm_cancel", defaults={"action": "cancel"})
def confirm(action: admin.Action) -> str:
    """Show what an action would change. The form carries the ids, or for very many jobs the time and the count."""
    db, which = database(), chosen()
    if which.ids is None:
        newest = [job["sent_at"] for job in admin.jobs(db, limit=1, cut=1).rows]  # Its clock may be ahead.
        now = max([admin.now_ms(), *newest]) + 1
        which = replace(which, until=now if which.until is None else min(which.until, now))
    limit = None if "exact" in request.args else QUICK_COUNT + 1
    dead, unclaimed = (set(request.args.getlist(name)) for name in ("dead", "unclaimed"))
    selection = admin.select(db, action, which, limit=limit, shown_dead=dead, shown_unclaimed=unclaimed)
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
        dead=[job.id for job in selection.jobs[:QUICK_COUNT] if job.state == "dead"],
        unclaimed=[job.id for job in selection.jobs[:QUICK_COUNT] if job.state not in ("dead", "claimed")],
        groups=admin.dead_letters(db, which).groups if which.error_groups else [],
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
    confirmed = _ids_in_form("confirmed") if "confirmed" in request.form else None
    if confirmed is None and which.ids is not None:
        confirmed = set(map(admin.job_id, which.ids))
    dead, unclaimed = _ids_in_form("dead"), _ids_in_form("unclaimed")
    selection = admin.select(db, action, which, confirmed=confirmed, shown_dead=dead, shown_unclaimed=unclaimed)
    found, counted = len(selection.jobs), request.form.get("count", type=int)
    if counted is not None and found > counted:
        again = link(f"actions.confirm_{action}", **filter_arguments(), exact=1, back=_back())
        text = f"Nothing was changed, because {found:,} jobs matched instead of the {counted:,} that you confirmed."
        return _done("warning", text, to=again)
    return _jobs_done(action, *admin.apply_with_notes(db, selection))


def _ids_in_form(name: str) -> set[str]:
    return set(re.findall(".{24}", request.form.get(name, "")))


def _jobs_done(action: admin.Action, count: int, notes: dict[str, int]) -> ResponseReturnValue:
    jobs = {0: "No job was", 1: "1 job was"}.get(count, f"{count:,} jobs were")
    said = admin.sentences(notes)
    return _done("ok" if count and not said else "waiting", f"{jobs} {_VERBS[action]}.", *said)


@actions.get("/edit")
def editor() -> str:
    letter = admin.editable(database(), _required("id"))
    text, indented = letter["value"], block(letter["value"])
    # The white space of a plain text is part of the value, whereas json() removes it again.
    if letter["is_json"] and database().value("SELECT json(?) WHERE json_valid(?)", indented, indented) == text:
        text = indented
    return _editor(text, letter["digest"], None, admin.step_names(database(), _required("id")))


@actions.post("/edit")
def edit() -> ResponseReturnValue:
    text, digest = request.form["value"].replace("\r\n", "\n"), request.form["digest"]  # Browsers send CRLF.
    steps: list[str] = []
    try:
        steps = admin.step_names(database(), _required("id"))
        notes = admin.edit_and_retry(database(), _required("id"), digest, text)
    except admin.AdminError as error:
        if is_outage(error):
            return _editor(text, digest, describe_outage(error), steps), 503
        return _editor(text, digest, str(error), steps), 400
    except ServiceUnavailable as error:
        return _editor(text, digest, error.description, steps), 503
    return _jobs_done("retry", 1 - notes["died"], notes)


def _editor(text: str, digest: str, problem: str | None, steps: list[str]) -> str:
    """The text is escaped here, because the template would otherwise alter some of what the operator has typed."""
    shown = {"steps": [{"name": name} for name in steps[::-1][:_LISTED_STEPS]], "step_count": len(steps)}
    arguments = {"id": admin.job_id(_required("id")), "back": _back()}
    return render_template("edit.html", text=escape(text), digest=digest, problem=problem, **shown, **arguments)


@actions.post("/jobs/<string(length=24):id>")
def signal(id: str) -> ResponseReturnValue:
    """The form has the address of the job's page, so that this page can show a refused value in it again."""
    name, value = _required("name"), request.form.get("value", "true")
    shown = request.form.get("sent_at", type=int)
    try:
        outcome = admin.signal(database(), id, name, value, may_replace=lambda sent_at: sent_at == shown)
    except admin.AdminError as error:
        if is_outage(error):
            raise
        return _pages.job(id, name=name, value=escape(value), problem=str(error))[0], 400
    return _done("waiting" if outcome == "repeated" else "ok", _SIGNAL_NOTICES[outcome], to=url_for("pages.job", id=id))


@actions.post("/pause")
def pause() -> ResponseReturnValue:
    topic = _required("topic")
    if admin.pause(database(), exactly(topic)):
        return _done("ok", f"The topic {admin.quoted(topic)} was paused.")
    return _done("waiting", f"The topic {admin.quoted(topic)} had been paused already.")


@actions.post("/resume")
def resume() -> ResponseReturnValue:
    name = request.args.get("pattern") or exactly(_required("topic"))
    ended = admin.resume(database(), name)
    said = [f"The pause of {admin.quoted(name)} {'ended' if ended else 'had ended already'}."]
    with database().if_unavailable(said[0]):
        left = admin.overlapping_pauses(database(), name)
    if left:
        names = [*map(admin.quoted, left[:_LISTED]), *([f"and {len(left) - _LISTED} more"] if left[_LISTED:] else [])]
        said.append(f"These pauses remained: {', '.join(names)}.")
    return _done("ok" if ended and not left else "waiting", *said)


@actions.post("/run")
def run() -> ResponseReturnValue:
    name = _required("name")
    schedule, was_enqueued = admin.run_schedule(database(), name)
    if not was_enqueued:
        return _done("waiting", f"No job of {admin.quoted(name)} was enqueued, because an earlier job had its key.")
    said = ["The schedule remained paused."] if schedule["paused"] else []
    said += admin.sentences({"paused": schedule["topic_is_paused"]})
    return _done("waiting" if said else "ok", f"A job of {admin.quoted(name)} was enqueued.", *said)


@actions.post("/pause_schedule", endpoint="pause_schedule", defaults={"paused": True})
@actions.post("/resume_schedule", endpoint="resume_schedule", defaults={"paused": False})
def pause_schedule(paused: bool) -> ResponseReturnValue:
    name, past = _required("name"), "paused" if paused else "resumed"
    if admin.pause_schedule(database(), name, paused):
        return _done("ok", f"The schedule {admin.quoted(name)} was {past}.")
    return _done("waiting", f"The schedule {admin.quoted(name)} had been {past} already.")


@actions.errorhandler(admin.AdminError)
def _show_failure(error: admin.AdminError) -> ResponseReturnValue:
    """A refused change returns to the page with its button."""
    if request.method == "POST" and not is_outage(error):
        return _done("warning", str(error))
    return _errors.show_failure(error)


def _required(name: str) -> str:
    return request.args.get(name) or abort(400, f"The address has no {name}.")


def _fixed(ms: int | None) -> str | None:
    return None if ms is None else datetime.fromtimestamp(max(ms, 0) / 1000, UTC).isoformat()


def _back() -> str:
    """Return the page on which the action began. The address is never one outside the dashboard."""
    home = url_for("pages.overview")
    back = request.args.get("back", "")
    return Address(back) if re.fullmatch(re.escape(home) + r"(\w+(/\w+)?)?(\?[\w%&=+.~-]*)?", back, re.ASCII) else home


def _done(tone: _notices.Tone, *sentences: str, to: str | None = None) -> ResponseReturnValue:
    response = make_response(redirect(to or _back(), 303))
    _notices.leave(response, tone, " ".join(sentences))
    return response
