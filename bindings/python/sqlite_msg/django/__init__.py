"""A backend for Django's tasks. Add `sqlite_msg.django` to INSTALLED_APPS; see docs/python/django.md."""

from ._backend import Backend
from ._task import Task, task
from ._worker import current_job, drain

__all__ = ["Backend", "Task", "current_job", "drain", "task"]
