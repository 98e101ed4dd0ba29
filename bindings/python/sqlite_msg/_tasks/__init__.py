"""Registered functions whose calls are jobs."""

from .tasks import Call, Task, TaskJob, Tasks

__all__ = ["Call", "Task", "TaskJob", "Tasks"]  # The pickles of earlier versions look for them here.
