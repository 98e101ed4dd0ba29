"""What peers.c gives to a benchmark in Python, and what it reads from one."""

import os
import sys
from pathlib import Path

FOLDER = Path(sys.argv[2]).absolute()
VARIANTS = os.environ.get("BENCH_VARIANTS") != "0"  # This is bench_variants of bench.h.


def report(figure: str, ours: float, baseline: float, unit: str) -> None:
    print(figure, ours, baseline, unit, sep="\t", flush=True)
