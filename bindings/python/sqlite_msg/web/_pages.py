"""The pages, which only read. Each query has ended before a template renders."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from flask import Blueprint, Response, abort, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue

from .. import _admin as admin
from . import _notices
from ._charts import charts, is_current
from ._request import PREVIEW, chosen, database, describe_outage, filter_arguments, here, site

pages = Blueprint("pages", __name__)

PAGE_SIZE = 50
SPANS = {"5m": 300_000, "1h": 3_600_000, "1d": 86_400_000}
_CHART_POINTS = 100
_READING_INTERVAL_MS = 20_000  # A line joins two readings that are at most twice this far apart.
_MAX_PAGE = 100_000


@dataclass(frozen=True)
class Listing:
    """One page of a list, with the addresses of its neighbours."""

    rows: list[admin.Row]
    first: str | None = None
    previous: str | None = None
    next: str | None = None


@pages.get("/")
def overview() -> str:
    topics = admin.topics(database())
    totals = {name: sum(topic[name] for topic in topics) for name in ("depth", *admin.STATES)}
    totals["oldest_age_ms"] = max((topic["oldest_age_ms"] or 0 for topic in topics), default=0)
    paused = {policy["topic"] for policy in admin.policies(database()) if policy["paused"]}
    patterns = sorted(paused - {topic["topic"] for topic in topics})
    listing = _numbered(lambda _: topics)
    return render_template("overview.html", topics=listing, paused_patterns=patterns, **_summary(None, totals))


@pages.get("/topic")
def topic() -> str:
    name = request.args.get("topic") or abort(400, "The address names no topic.")
    [row] = admin.topics(database(), name)
    return render_template("topic.html", topic=row, **_summary(name, row), **_filtered(admin.jobs))


@pages.get("/jobs")
def jobs() -> ResponseReturnValue:
    return _search() or render_template("jobs.html", **_filtered(admin.jobs))


@pages.get("/runs")
def runs() -> ResponseReturnValue:
    return _search() or render_template("runs.html", **_filtered(admin.runs))


def _search() -> ResponseReturnValue | None:
    """Answer a search for an id, or one of jobs and runs together. The argument `pattern` takes an id too."""
    which, pattern = chosen(), request.args.get("pattern", "")
    id = admin.id_part(which.search or pattern)
    if id and len(id) == 24 and admin.job(database(), id):
        return redirect(url_for(".job", id=id))
    if id and not which.search and admin.unknown_topic(database(), pattern):
        return redirect(here(pattern=None, search=id))
    return render_template("search.html", **_filtered(admin.search)) if admin.searches_both(which) else None


@pages.get("/jobs/<string(length=24):id>")
def job(id: str, **refused_signal: str) -> tuple[str, int]:
    found = admin.job(database(), id)
    attempts = _numbered(lambda _: found["runs"][::-1] if found else [])
    history_is_on = admin.history_is_on(database())
    signals = _numbered(lambda _: admin.signals(database(), id, cut=PREVIEW)[::-1], "page3")
    parts = {"runs": attempts, "signals": signals, "refused_signal": refused_signal, **_steps(id)}
    why_not = admin.why_not_editable(database(), found["value"]) if found and found["state"] == "dead" else None
    page = render_template("job.html", id=id, job=found, history_is_on=history_is_on, why_not_editable=why_not, **parts)
    return page, 200 if found or _notices.take() else 404  # An action may just have removed the job.


@pages.get("/dead")
def dead() -> str:
    which = chosen()
    letters = admin.dead_letters(database(), which)
    groups, arguments = _numbered(lambda _: letters.groups), {**filter_arguments(), "state": ["dead"]}
    gap = admin.history_gap(database(), which)
    return render_template("dead.html", letters=letters, groups=groups, which=which, arguments=arguments, gap=gap)


@pages.get("/sets")
def sets() -> str:
    page = admin.sets(database(), after=request.args.get("after"), limit=PAGE_SIZE)
    seen = site().set_sizes
    sizes = {row["name"]: max(seen.get(row["name"], 0), row["unfinished"] + row["dead"]) for row in page.rows}
    site().set_sizes = sizes
    return render_template("sets.html", sets=_continued(page), sizes=sizes)


@pages.get("/schedules")
def schedules() -> str:
    return render_template("schedules.html", schedules=_numbered(lambda _: admin.schedules(database())))


@pages.get("/subscriptions")
def subscriptions() -> str:
    return render_template("subscriptions.html", subscriptions=_numbered(lambda _: admin.subscriptions(database())))


@pages.get("/workers")
def workers() -> str:
    return render_template("workers.html", workers=_table(admin.workers), listeners=_table(admin.listeners, "page2"))


@pages.get("/locks")
def locks() -> str:
    return render_template("locks.html", named=_table(admin.named_locks), claims=_table(admin.locks, "page2"))


@pages.get("/lanes")
def lanes() -> str:
    return render_template("lanes.html", lanes=_table(admin.lanes))


@pages.get("/outbox")
def outbox() -> str:
    db, outage = database(offline=True), None  # This page matters most while the server is down.
    try:
        db.value("SELECT msg_ping()")
    except admin.AdminError as error:
        outage = describe_outage(error)
    return render_template("outbox.html", entries=_table(admin.outbox), outage=outage)


@pages.get("/doctor")
def doctor() -> str:
    return render_template("doctor.html", findings=admin.doctor(database()))


@pages.get("/metrics")
def metrics() -> Response:
    offline = request.args.get("offline") == "1"  # Only such a scrape succeeds in an outage.
    text = admin.metrics(database(offline=True) if offline else database()).encode(errors="replace")
    is_down = any(line.startswith(b"msg_store_up{") and line.endswith(b" 0") for line in text.splitlines())
    status = 503 if is_down and not offline else 200
    return Response(text, status, content_type="text/plain; version=0.0.4; charset=utf-8")


def _summary(topic: str | None, counts: admin.Row) -> dict[str, Any]:
    """Return the counts and charts. Where the samples end, the runs and the counts shown so far continue them."""
    span = request.args.get("span", "1h")
    if span not in SPANS:
        abort(400, f"The span must be one of {', '.join(SPANS)}.")
    now = admin.now_ms()
    points = admin.samples(database(), topic, span_ms=SPANS[span], points=_CHART_POINTS)
    if len(points) < _CHART_POINTS // 2 and points:  # A short history fills the chart, and so needs finer points.
        age_ms = now - points[0]["time"] + SPANS[span] // _CHART_POINTS
        points = admin.samples(database(), topic, span_ms=min(age_ms, SPANS[span]), points=_CHART_POINTS)
    last = points[-1]["time"] if points else None
    sampling = bool(points) and is_current(points[-1], now)
    rates = [] if sampling else admin.rates(database(), topic, span_ms=now - last if last else SPANS[span])
    reading = {name: counts[name] or 0 for name in ("depth", "dead", "oldest_age_ms")}
    if not sampling or len(points) == 1:
        site().readings.append({**reading, "topic": topic, "time": now, "interval_ms": _READING_INTERVAL_MS})
        start = last or now - SPANS[span]
        readings = [each for each in site().readings.copy() if each["topic"] == topic and each["time"] > start]
        points += readings[:: -(len(readings) // _CHART_POINTS + 1)][::-1]
    return {
        "counts": counts,
        "charts": charts(sorted(points + rates, key=lambda point: point["time"]), SPANS[span], now, reading),
        "spans": SPANS,
        "span": span,
        "sampling": sampling,
        "last_sample": last,
        "rates_since": rates[0]["time"] - rates[0]["interval_ms"] if rates else None,
    }


def _steps(id: str) -> dict[str, Any]:
    """Return one page of a job's steps, newest first. Only the results on that page are read."""
    names = admin.step_names(database(), id)
    listing = _numbered(lambda _: [{"name": name} for name in reversed(names)], "page2")
    rows = admin.steps(database(), id, [row["name"] for row in listing.rows], cut=PREVIEW)
    is_cut = any(len(admin.format_value(row["result"], PREVIEW + 1)) > PREVIEW for row in rows)
    return {"steps": replace(listing, rows=rows), "step_count": len(names), "results_are_cut": is_cut}


def _filtered(read: Callable[..., admin.Page]) -> dict[str, Any]:
    which = chosen()
    page = read(database(), which, after=request.args.get("after"), limit=PAGE_SIZE, cut=PREVIEW)
    return {
        "listing": _continued(page),
        "reached": page.reached,
        "gap": admin.history_gap(database(), which) if read is admin.jobs else None,
        "which": which,
        "arguments": filter_arguments(),
        "history_is_on": admin.history_is_on(database()),
        "still": which.search is not None,  # A search is too costly to repeat for live updates.
    }


def _continued(page: admin.Page) -> Listing:
    first = here(after=None) if request.args.get("after") else None
    return Listing(page.rows, first=first, next=page.next and here(after=page.next))


def _table(read: Callable[..., list[admin.Row]], argument: str = "page") -> Listing:
    return _numbered(lambda limit: read(database(), limit=limit), argument)


def _numbered(read: Callable[[int], list[admin.Row]], argument: str = "page") -> Listing:
    """Return the page whose number is in the address. `read(n)` returns at least the first n rows, if they exist."""
    page = min(max(1, request.args.get(argument, 1, type=int)), _MAX_PAGE)
    end = page * PAGE_SIZE
    rows = read(end + 1)
    return Listing(
        rows[end - PAGE_SIZE : end],
        first=here(**{argument: None}) if page > 2 else None,
        previous=here(**{argument: page - 1}) if page > 1 else None,
        next=here(**{argument: page + 1}) if len(rows) > end else None,
    )
