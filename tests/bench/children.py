"""The processes that work beside a benchmark in Python."""

import multiprocessing
import sys
from contextlib import contextmanager


@contextmanager
def processes(count, target):
    """Runs `target(ready)` in new processes, and begins the block when all have called ready()."""
    barrier = multiprocessing.Barrier(count + 1)
    children = [multiprocessing.Process(target=target, args=(barrier.wait,)) for _ in range(count)]
    try:
        for child in children:
            child.start()
        barrier.wait(120)
        yield children
        if not all(child.is_alive() for child in children):
            sys.exit("A worker ended before the measurement did.")
    finally:
        for child in children:
            if child.pid:
                child.kill()
                child.join()
