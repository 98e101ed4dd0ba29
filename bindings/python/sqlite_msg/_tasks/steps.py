"""The steps of a task, which converts their results and may run on the application's event loop."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from .._work.attempt import Attempt
from .._work.steps import OpenCompletion, Steps
from .task import Task


class TaskSteps(Steps):
    _json_advice = "Or annotate the return value of the step's function, and give Tasks() or this task pydantic=True."

    def __init__(self, attempt: Attempt, new_completion: OpenCompletion, task: Task[..., Any] | None) -> None:
        super().__init__(attempt, new_completion)
        self._task = task

    def _dump(self, name: str, function: Callable[[], object], result: object) -> object:
        if self._task and self._task._conversion:
            return self._task._conversion.result_of(function).dump(result, f"the result of the step {name!r}")
        return result

    def _load(self, name: str, function: Callable[[], object], stored: Any) -> Any:
        if self._task and self._task._conversion:
            return self._task._conversion.result_of(function).load(stored, f"the stored result of the step {name!r}")
        return stored

    def _progress_connection(self) -> None:
        """A task has no transaction on the worker's connection."""

    def _in_thread[T](self, function: Callable[[], T]) -> Awaitable[T]:
        """A wait for the write lock must not block the loop, because a task on it may hold that lock."""
        return asyncio.to_thread(function)
