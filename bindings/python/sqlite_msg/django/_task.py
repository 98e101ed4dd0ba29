"""Django's Task, with a timeout, a schedule and the options of a send."""

import sys
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from importlib import import_module
from typing import TYPE_CHECKING, Any, Concatenate, Literal, overload

from django.tasks import Task as DjangoTask

from .._client.options import checked_duration
from .._tasks.calls import refuse_unknown

if TYPE_CHECKING:
    class _Base[**P, R](DjangoTask[P, R]): ...
else:
    class _Base[**P, R](DjangoTask):
        """Django's class has type parameters only in django-stubs."""

PREFIX = "django."

_DJANGO_OPTIONS = ("priority", "queue_name", "run_after", "backend")

# These are the tasks that have a schedule, by their module path.
scheduled: dict[str, Task] = {}


@dataclass(frozen=True, kw_only=True)
class Task[**P = ..., R = Any](_Base[P, R]):
    """A task whose `options` are timeout_ms and the options of a send. Other backends ignore them."""

    options: dict[str, Any] = field(default_factory=dict, compare=False)
    schedule: str | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.options.get("timeout_ms") is not None:
            checked_duration("timeout_ms", self.options["timeout_ms"], 1)

    def using(self, **options: Any) -> Task[P, R]:
        """Return this task with other options, which may be Django's or ours."""
        task: Any = super().using(**{name: options.pop(name, None) for name in _DJANGO_OPTIONS})
        changed: Task[P, R] = replace(task, options=self.options | options)
        return changed


@overload
def task[**P, R](
    function: Callable[P, R],
    *,
    priority: int = ...,
    queue_name: str = ...,
    backend: str = ...,
    takes_context: Literal[False] = ...,
    schedule: str | None = ...,
    **options: object,
) -> Task[P, R]: ...


@overload
def task[**P, R](
    function: Callable[Concatenate[Any, P], R],
    *,
    priority: int = ...,
    queue_name: str = ...,
    backend: str = ...,
    takes_context: Literal[True],
    schedule: str | None = ...,
    **options: object,
) -> Task[P, R]: ...


@overload
def task[**P, R](
    function: None = None,
    *,
    priority: int = ...,
    queue_name: str = ...,
    backend: str = ...,
    takes_context: Literal[False] = ...,
    schedule: str | None = ...,
    **options: object,
) -> Callable[[Callable[P, R]], Task[P, R]]: ...


@overload
def task[**P, R](
    function: None = None,
    *,
    priority: int = ...,
    queue_name: str = ...,
    backend: str = ...,
    takes_context: Literal[True],
    schedule: str | None = ...,
    **options: object,
) -> Callable[[Callable[Concatenate[Any, P], R]], Task[P, R]]: ...


def task(
    function: Callable[..., Any] | None = None,
    *,
    priority: int = 0,
    queue_name: str = "default",
    backend: str = "default",
    takes_context: bool = False,
    schedule: str | None = None,
    **options: object,
) -> Any:
    """Do what Django's decorator `task` does, and take more arguments.

    schedule: a cron expression in TIME_ZONE. Workers call the function without arguments at each tick.
    options: timeout_ms, and the options of a send. All tasks of a queue share a topic, whose policy has the backoff.
    """
    if "run_after" in options:
        raise TypeError("A task cannot be defined with run_after. Give it to using() instead.")
    refuse_unknown((name for name in options if name != "timeout_ms"), PREFIX + queue_name, "timeout_ms and schedule")

    def define(function: Callable[..., Any]) -> Task:
        defined: Task = Task(
            func=function,
            priority=priority,
            queue_name=queue_name,
            backend=backend,
            takes_context=takes_context,
            options=options,
            schedule=schedule,
        )
        if schedule is not None:
            scheduled[defined.module_path] = defined
        return defined

    return define if function is None else define(function)


def find_task(path: str) -> DjangoTask:
    """Return the Task at a module path. Raise LookupError for anything else, without calling it."""
    module_name, _, name = path.rpartition(".")
    # Importing a package's __main__ would run it as a program.
    if not module_name or ("__main__" in module_name.split(".") and module_name not in sys.modules):
        raise LookupError(f"{path!r} is not the module path of a task.")
    try:
        found = getattr(import_module(module_name), name, None)
    except ImportError as error:
        raise LookupError(f"The module of the task {path!r} cannot be imported.") from error
    if not isinstance(found, DjangoTask):
        raise LookupError(f"{path!r} is not a Task. Decorate a function of that name with @task.")
    return found
