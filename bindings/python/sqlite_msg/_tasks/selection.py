"""Which topics a worker of tasks claims."""

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Any

from .calls import PREFIX
from .receivers import Receiver
from .registry import Registry
from .task import Task

_MAX_PATTERN_BYTES = 512
_AS_REGEX = str.maketrans({".": r"\.", "*": ".*", "?": "."})


def chosen_tasks(tasks: Registry, only: Sequence[str]) -> list[Task[..., Any]]:
    patterns = [only] if isinstance(only, str) else only or ["*"]
    return [task for task in tasks._tasks.values() if any(fnmatchcase(task.name, each) for each in patterns)]


def topics_of(tasks: Registry, only: Sequence[str]) -> tuple[str, list[str]]:
    """Return the pattern for the tasks whose names match one of `only`.

    If a pattern cannot hold all their names, it matches more, and the list has the topics that a claim may take.
    """
    patterns = [only] if isinstance(only, str) else list(only)
    names = [task.name for task in tasks._tasks.values()]
    for pattern in patterns:
        if not re.fullmatch(r"[\w.:*?-]+", pattern) or not any(fnmatchcase(name, pattern) for name in names):
            raise ValueError(
                f"The pattern {pattern!r} matches no task. Give a task's name, in which * and ? may stand "
                f"for other characters. The tasks are: {', '.join(names) or 'none'}."
            )
    patterns = patterns or ["*"]
    chosen = chosen_tasks(tasks, only)
    exact = [task.topic for task in chosen if isinstance(task, Receiver)]
    ordinary = [task.name for task in chosen if not isinstance(task, Receiver)]
    # A service without ordinary tasks must leave those of the queue's other programs alone.
    globs = [each for each in patterns if not exact or any(fnmatchcase(name, each) for name in ordinary)]
    if len(exact) + len(globs) == 1:
        return exact[0] if exact else PREFIX + globs[0], []
    of_tasks = [f"{PREFIX.translate(_AS_REGEX)}({'|'.join(globs).translate(_AS_REGEX)})"] if globs else []
    choices = "|".join([*of_tasks, *(topic.translate(_AS_REGEX) for topic in exact)])
    if len((pattern := f"/^({choices})$/" if exact else f"/^{choices}$/").encode()) <= _MAX_PATTERN_BYTES:
        return pattern, []
    return pattern_of([task.topic for task in chosen])


def pattern_of(topics: list[str]) -> tuple[str, list[str]]:
    """Return the pattern for exactly these topics, or one for their beginnings together with the list."""
    if len((pattern := f"/^({'|'.join(topics).translate(_AS_REGEX)})$/").encode()) <= _MAX_PATTERN_BYTES:
        return pattern, []
    for length in range(max(map(len, topics)), 0, -1):
        pattern = f"/^({'|'.join(sorted({topic[:length] for topic in topics})).translate(_AS_REGEX)})/"
        if len(pattern.encode()) <= _MAX_PATTERN_BYTES:
            return pattern, topics
    return "*", topics
