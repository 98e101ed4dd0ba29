"""What peers.c gives to a benchmark in Python, and what it reads from one."""

import sys
from pathlib import Path

FOLDER = Path(sys.argv[2]).absolute()


def report(figure: str, ours: float, baseline: float, unit: str, aim: str) -> None:
    """`aim` is a sign, a number and the word `x` for a ratio or `absolute`."""
    print(figure, ours, baseline, unit, aim, sep="\t", flush=True)
