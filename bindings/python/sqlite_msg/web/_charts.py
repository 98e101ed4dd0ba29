"""The geometry of the charts. Positions are percentages, so a chart fits any width."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .. import _admin as admin
from ._text import number

# These are the half heights that a time axis may have, in milliseconds, from 1 ms to 12 hours.
_TIME_STEPS = [1, 5, 10, 25, 50, 100, 250, 500, *(1000 * s for s in (1, 2, 5, 10, 20, 30))]
_TIME_STEPS += [60_000 * m for m in (1, 2, 5, 10, 20, 30, 60, 120, 360, 720)]
_HOUR_MS = 3_600_000


@dataclass(frozen=True)
class Series:
    column: str
    label: str
    tone: str  # The CSS class that gives the line its colour.
    is_upper_bound: bool = False


@dataclass(frozen=True)
class Line:
    series: Series
    latest: str
    stroke: str
    area: str
    end: tuple[float, float]  # The newest point, which gets a dot.


@dataclass(frozen=True)
class Chart:
    title: str
    lines: list[Line]
    y_labels: list[str]  # Top, middle and bottom.
    x_labels: list[str]  # Left, middle and right.
    tips: list[tuple[float, float, str]]  # The left edge, width and text of each point's tooltip.


def charts(points: Sequence[admin.Row], span_ms: int, now: int, current: admin.Row) -> list[Chart]:
    """Return the charts of depth, rates and waiting time. A short history fills the width.

    Points from different sources may alternate, so a line skips those that lack its column. A point holds the
    peak of its interval, so the legend takes a column from `current` if that has it.
    """
    age_ms = now - points[0]["time"]
    span_ms = min(span_ms, 2 * _time_step(max(age_ms, 60_000) / 2))
    depth = [Series("depth", "Unfinished", "ready"), Series("dead", "Dead", "dead")]
    rates = [
        Series("sent_per_s", "Sent", "sent"),
        Series("acked_per_s", "Done", "done"),
        Series("failed_per_s", "Failed", "failed"),
        Series("dead_lettered_per_s", "Dead", "dead"),
    ]
    # The percentiles cover only the jobs that were claimed, so alone they would hide those that still wait.
    waits = [
        Series("oldest_age_ms", "Oldest waiting", "slowest"),
        Series("wait_p50_ms", "Median", "median", is_upper_bound=True),
        Series("wait_p99_ms", "p99", "claimed", is_upper_bound=True),
    ]
    points = [{**point, "oldest_age_ms": 0} if point.get("oldest_age_ms", 0) is None else point for point in points]
    x_labels = [f"{admin.format_duration(span_ms)} ago", admin.format_duration(span_ms / 2), "now"]
    xs = [round(min(100, max(0, 100 - 100 * (now - point["time"]) / span_ms)), 2) for point in points]

    def chart(title: str, series: list[Series], text: Callable[[float], str], step: Callable[[float], float]) -> Chart:
        series = [each for each in series if any(point.get(each.column) is not None for point in points)]
        half = step(max((point.get(each.column) or 0 for point in points for each in series), default=0) / 2)
        shown = [(x, point) for x, point in zip(xs, points, strict=True) if any(s.column in point for s in series)]

        def spell(each: Series, value: float | None) -> str:
            if value is None:
                return "–"
            return f"≤ {admin.format_duration(value, math.ceil)}" if each.is_upper_bound else text(value)

        tips: list[tuple[float, float, str]] = []
        for i, (x, point) in enumerate(shown):
            left = shown[i - 1][0] if i else max(0, x - 1)
            values = [f"{s.label}: {spell(s, point[s.column])}" for s in series if point.get(s.column) is not None]
            tips.append((left, round(max(0, x - left), 2), "\n".join([admin.format_time(point["time"]), *values])))
        latest = {each: current.get(each.column, _newest(points, each.column, now)) for each in series}
        lines = [_line(each, points, xs, 2 * half, spell(each, latest[each])) for each in series]
        return Chart(title, lines, [text(2 * half), text(half), "0"], x_labels, tips)

    return [
        chart("Depth", depth, _short, lambda least: math.ceil(_round_step(max(least, 1)))),
        chart("Jobs per second", rates, _short, _round_step),
        chart("Waiting time", waits, admin.format_duration, _time_step),
    ]


def is_current(point: admin.Row, now: int) -> bool:
    """A monitor that samples less than once a minute is not late before two of its intervals have passed."""
    return bool(now - point["time"] <= max(60_000, 2 * (point["interval_ms"] or 0)))


def _newest(points: Sequence[admin.Row], column: str, now: int) -> float | None:
    last = next(point for point in reversed(points) if column in point)
    return last[column] if is_current(last, now) else None


def _line(series: Series, points: Sequence[admin.Row], xs: list[float], top: float, latest: str) -> Line:
    """The line breaks where a value is missing, and where nothing was recorded for a while."""
    segments: list[list[tuple[float, float]]] = []
    previous = None
    own = [(x, point) for x, point in zip(xs, points, strict=True) if series.column in point]
    for x, point in own:
        value = point[series.column]
        if value is not None:
            if previous is None or point["time"] - previous > 2 * (point["interval_ms"] or 0):
                segments.append([])
            segments[-1].append((x, round(100 - 100 * value / top, 1)))
        previous = None if value is None else point["time"]
    stroke = area = ""
    for segment in segments:
        path = " ".join(f"{x},{y}" for x, y in segment)
        stroke += f"M{path}h0"  # The empty step makes a single point visible.
        area += f"M{path}V100H{segment[0][0]}Z"
    return Line(series, latest, stroke, area, segments[-1][-1])


def _round_step(least: float) -> float:
    least = max(least, 0.05)
    power = 10.0 ** math.floor(math.log10(least))
    return next(factor * power for factor in (1, 2, 3, 4, 5, 10) if factor * power >= least)


def _time_step(least: float) -> int:
    return next((step for step in _TIME_STEPS if step >= least), 24 * _HOUR_MS * math.ceil(least / (24 * _HOUR_MS)))


def _short(value: float) -> str:
    if value >= 1_000_000:
        return f"{number(value / 1_000_000)}M"
    return f"{number(value / 1000)}k" if value >= 10_000 else number(value)
