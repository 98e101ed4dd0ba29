"""Draws the output of the benchmark mongo_ramp: plot_ramp.py < bench.txt > ramp.svg"""

import math
import sys

PANELS = ["Answers per second", "p50 latency, ms", "p95 latency, ms", "p99 latency, ms"]
STYLES = {"standard": ("#0072b2", "none"), "dual": ("#d55e00", "7 3"), "multi": ("#009e73", "2 3")}
WIDTH, HEIGHT = 300, 170
Series = dict[str, list[list[float]]]


def text(x: float, y: float, label: str, anchor: str = "middle") -> None:
    print(f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{label}</text>')


def line(points: list[tuple[float, float]], color: str, dashes: str, width: int = 2) -> None:
    path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    style = f'stroke="{color}" stroke-width="{width}" stroke-dasharray="{dashes}"'
    print(f'<polyline points="{path}" fill="none" {style}/>')


def panel(series: Series, number: int) -> None:
    """Throughput has a linear axis. The latencies share a logarithmic one."""
    rows = [row for steps in series.values() for row in steps]
    rates = sorted({row[0] for row in rows})
    if number == 0:
        step = math.ceil(max(row[1] for row in rows) / 400) * 100
        ticks = [step * i for i in range(5)]
    else:
        ticks = [10**i for i in range(math.ceil(math.log10(max(row[4] for row in rows))) + 1)]
    left, bottom = 60 + number % 2 * 390, 230 + number // 2 * 250

    def x(rate: float) -> float:
        return left + WIDTH * rates.index(rate) / (len(rates) - 1)

    def y(value: float) -> float:
        share = math.log(max(value, 1), ticks[-1]) if number else value / ticks[-1]
        return bottom - HEIGHT * share

    text(left, bottom - HEIGHT - 12, PANELS[number], "start")
    text(left + WIDTH / 2, bottom + 36, "requests offered per second")
    for tick in ticks:
        line([(left, y(tick)), (left + WIDTH, y(tick))], "#ddd", "none", 1)
        text(left - 6, y(tick) + 4, f"{tick:,}", "end")
    for rate in rates:
        text(x(rate), bottom + 18, f"{rate:,.0f}")
    for layout, steps in series.items():
        line([(x(row[0]), y(row[number + 1])) for row in steps], *STYLES[layout])


def main() -> None:
    series: Series = {}
    for row in sys.stdin:
        if row.startswith("ramp "):
            _, layout, *numbers = row.split()
            series.setdefault(layout, []).append([float(number) for number in numbers])
    if not series:
        sys.exit("The input has no ramp. Give it the output of: make bench MSG_BENCH=mongo_ramp")
    print('<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 790 530"')
    print(' font-family="sans-serif" font-size="12"><rect width="790" height="530" fill="white"/>')
    for i, layout in enumerate(series):
        line([(240 + 120 * i, 16), (270 + 120 * i, 16)], *STYLES[layout])
        text(276 + 120 * i, 20, layout, "start")
    for number in range(len(PANELS)):
        panel(series, number)
    print("</svg>")


if __name__ == "__main__":
    main()
