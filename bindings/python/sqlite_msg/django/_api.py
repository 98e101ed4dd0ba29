"""Django's task API. It is part of Django 6, and the package django-tasks provides it for Django 5.2."""

from importlib.util import find_spec

if find_spec("django.tasks"):
    from django.tasks import task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
    from django.tasks.signals import task_enqueued, task_finished, task_started
elif find_spec("django_tasks"):
    import django_tasks.checks  # noqa: F401 (This registers the checks, so INSTALLED_APPS need not list the package.)
    from django_tasks import exceptions, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django_tasks.exceptions import TaskResultDoesNotExist
    from django_tasks.signals import task_enqueued, task_finished, task_started

    InvalidTask = getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError  # It is being renamed.
else:
    raise ImportError(
        "sqlite_msg.django needs Django 6, or Django 5.2 with the package django-tasks. "
        'Install them with: pip install "django>=5.2" "django-tasks>=0.12"'
    )

__all__ = [
    "BaseTaskBackend",
    "InvalidTask",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "task_backends",
    "task_enqueued",
    "task_finished",
    "task_started",
]
