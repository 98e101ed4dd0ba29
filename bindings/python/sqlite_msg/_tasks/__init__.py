"""Registered functions whose calls are jobs."""

from .task import Call, Task
from .task_job import TaskJob
from .tasks import Tasks

__all__ = ["Call", "Task", "TaskJob", "Tasks"]  # The pickles of earlier versions look for them here.
