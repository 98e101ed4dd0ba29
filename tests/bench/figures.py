"""What peers.c gives to a benchmark in Python, and what it reads from one."""

import sys
from pathlib import Path

FOLDER = Path(sys.argv[2]).absolute()


def report(figure: str, ours: float, baseline: float, unit: str) -> None:
    print(figure, ours, baseline, unit, sep="\t", flush=True)
