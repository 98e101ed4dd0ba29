"""Which topics a worker of tasks claims."""

import os
import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Any

from .calls import PREFIX
from .registry import Registry
from .task import Task

_MAX_PATTERN_BYTES = 512


def chosen_tasks(tasks: Registry, only: Sequence[str]) -> list[Task[..., Any]]:
    """Return the tasks whose names match one of `only`, or all tasks if that is empty."""
    patterns = [only] if isinstance(only, str) else list(only)
    names = [task.name for task in tasks._tasks.values()]
    for pattern in patterns:
        if not re.fullmatch(r"[\w.:*?-]+", pattern) or not any(fnmatchcase(name, pattern) for name in names):
            raise ValueError(
                f"The pattern {pattern!r} matches no task. Give a task's name, in which * and ? may stand "
                f"for other characters. The tasks are: {', '.join(names) or 'none'}."
            )
    return [task for task in tasks._tasks.values() if any(fnmatchcase(task.name, each) for each in patterns or ["*"])]


def pattern_of(topics: list[str]) -> tuple[str, list[str]]:
    """Return the pattern for exactly these topics, or one for their beginnings together with the list."""
    if len(topics) <= 1:
        return topics[0] if topics else PREFIX, []  # No task has an empty name.
    if len((pattern := f"/^{_any_of(topics)}$/").encode()) <= _MAX_PATTERN_BYTES:
        return pattern, []
    for length in range(max(map(len, topics)), 0, -1):
        pattern = f"/^{_any_of(sorted({topic[:length] for topic in topics}))}/"
        if len(pattern.encode()) <= _MAX_PATTERN_BYTES:
            return pattern, topics
    return "*", topics


def _any_of(texts: list[str]) -> str:
    """Write the common beginning only once, so that more names fit."""
    common = os.path.commonprefix(texts)
    rest = "|".join(text.removeprefix(common) for text in texts)
    return (f"{common}({rest})" if rest else common).replace(".", r"\.")
