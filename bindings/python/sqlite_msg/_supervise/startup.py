"""What `sqlite-msg worker` and Django's `msg_worker` share before they supervise."""

import argparse
import logging
import time
from collections.abc import Callable, Mapping
from concurrent.futures import wait
from functools import partial
from typing import Any

from .._client.background import call_in_thread
from .._client.connection import is_temporary
from .._work.base import DEFAULT_BATCH
from .child import Limits
from .signals import reap_orphans
from .supervisor import POLL_S

_log = logging.getLogger("sqlite_msg")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags that both commands have."""
    _add_count(parser, "--processes", 256, 1, "run N worker processes (default: 1)")
    _add_count(parser, "--threads", 1000, None, "run N sync tasks at a time in each process (default: 1)")
    _add_count(parser, "--concurrency", 1000, 1, "run N async tasks at a time in each process (default: 1)")
    _add_count(parser, "--batch", 1000, DEFAULT_BATCH, "claim at most N jobs for each slot (default: %(default)s)")
    _add_count(parser, "--max-tasks", 10**9, None, "replace a process after N jobs (default: never)")
    parser.add_argument("--burst", action="store_true", help="exit when no job is ready")
    parser.add_argument("--reload", action="store_true", help="restart when a Python file changes, for development")


def worker_options(flags: Mapping[str, Any]) -> dict[str, Any]:
    return {name: flags[name] for name in ("threads", "concurrency", "batch")}


def limits(flags: Mapping[str, Any]) -> Limits:
    return Limits(flags["burst"], flags["max_tasks"], max(flags["threads"] or 1, flags["concurrency"]) > 1)


def _add_count(parser: argparse.ArgumentParser, flag: str, most: int, default: int | None, help: str) -> None:
    parser.add_argument(flag, type=partial(_count, most), default=default, metavar="N", help=help)


def _count(most: int, text: str) -> int:
    if not text.isdecimal() or len(text) > 18 or not 1 <= int(text) <= most:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 1 to {most:,}")
    return int(text)


def declare_when_available(declare: Callable[[], object], burst: bool) -> None:
    """Store what the workers need. Except in a burst, outlast a locked file or an unreachable server."""
    while True:
        try:
            _call_interruptibly(declare)
            return
        except Exception as error:
            if burst or not is_temporary(error):
                raise
            _log.warning("The workers cannot start yet: %s", error)
            time.sleep(1)


def _call_interruptibly(function: Callable[[], object]) -> None:
    """Keep the main thread free for signals, which Python does not handle while SQLite waits."""
    outcome = call_in_thread(function, "sqlite-msg-declare")
    while not outcome.done():
        wait([outcome], POLL_S)
        reap_orphans()
    outcome.result()
